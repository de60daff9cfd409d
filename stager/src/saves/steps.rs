//! Judges the plain files that have a step's number in their paths. Only the last step can be unfinished.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::{Defect, Flaw, Tree, Verdict};
use crate::core::Occasion;

/// The words before the number of a plain program's step.
const STEP_WORDS: [&str; 6] = ["step", "epoch", "iter", "iteration", "checkpoint", "ckpt"];

/// The files of one step, by what their paths have around its number.
type Parts<'a> = BTreeMap<(&'a str, &'a str), (usize, &'a str)>;

/// The names of the files that each step is likely to have.
fn names_of<'a>(parts: &Parts<'a>) -> BTreeSet<(&'a str, &'a str)> {
    parts.keys().copied().filter(|(start, end)| !start.contains("best") && !end.contains("best")).collect()
}

impl Tree<'_> {
    /// Judges plain files as numbered steps. Returns false if they are not several of those.
    pub(super) fn steps(&self, files: &[usize], verdict: &mut Verdict) -> bool {
        let (entries, occasion) = (self.entries, self.context.occasion);
        let mut found: Vec<_> = files.iter().filter_map(|&at| Some((at, Step::of(&entries[at].path)?))).collect();
        // Files that are written again are the parts of one save, whatever their names.
        if found.iter().all(|(_, step)| step.number == found[0].1.number)
            || found.iter().any(|(at, _)| entries[*at].is_rewritten)
        {
            return false;
        }
        found.sort_by_key(|(at, step)| (entries[*at].mtime, step.number));
        let (mut steps, mut names, mut tops) = (BTreeMap::<u64, Parts<'_>>::new(), HashSet::new(), HashSet::new());
        for (at, step) in &found {
            // A program that starts its numbers again under a new name, as for the next fold, has finished the old ones.
            let is_new = [names.insert(step.around), tops.insert(step.top)] == [true; 2];
            if is_new && steps.keys().next_back().is_some_and(|highest| step.number < *highest) {
                steps.clear();
            }
            steps.entry(step.number).or_default().insert(step.around, (*at, step.top));
        }
        let mut whole: Vec<usize> = found.iter().map(|(at, _)| *at).collect();
        if let Some((number, last)) = steps.pop_last() {
            let before = steps.values().next_back();
            let can_go_back = before.is_some_and(|before| names_of(&last).is_subset(&names_of(before)));
            let mut of_all = self.lack(&last, &steps).map(|it| (it, format!("step {number} may lack a file")));
            for (name, (at, top)) in &last {
                let earlier = before.and_then(|before| before.get(name)).map(|(at, _)| entries[*at].size_bytes);
                match self.evidence(&entries[*at], earlier) {
                    // Only the step before shows that the others need this file, and can take their place.
                    Some(defect) if (earlier.is_none() || !can_go_back) && occasion != Occasion::Periodic => {
                        self.withhold(top, defect, &mut whole, verdict);
                    }
                    Some(defect) => of_all = Some(defect),
                    None => {}
                }
            }
            if let Some(defect) = of_all {
                last.values().for_each(|(_, top)| self.withhold(top, defect.clone(), &mut whole, verdict));
            }
        }
        for (at, step) in &found {
            if let Some(reason) = entries[*at].flawed() {
                self.withhold(step.top, (Defect::Doubtful, reason), &mut whole, verdict);
            }
        }
        for &at in files.iter().filter(|at| Step::of(&entries[**at].path).is_none()) {
            let it = &entries[at];
            match (it.flawed(), occasion) {
                (None, Occasion::Periodic) => {}
                (None, _) => whole.push(at),
                (Some(_), Occasion::Ended) if self.is_kept_open(it, files) => whole.push(at),
                (Some(reason), Occasion::Ended) => {
                    verdict.refuse(
                        it,
                        if it.flaw == Some(Flaw::Short) { Defect::Cut } else { Defect::Interrupted },
                        reason,
                    );
                }
                // It may be a log, which blocks nothing.
                (Some(_), Occasion::Periodic) => verdict.flawed.push(it.path.clone()),
                (Some(reason), _) => self.withhold(&it.path, (Defect::Unproven, reason), &mut vec![at], verdict),
            }
        }
        verdict.whole = whole;
        true
    }

    /// Compares the names of the last step with those of the earlier ones.
    fn lack<'a>(&self, last: &Parts<'a>, earlier: &BTreeMap<u64, Parts<'a>>) -> Option<Defect> {
        let names = names_of(last);
        match self.context.occasion {
            Occasion::Periodic => {
                // With a score in them, each step has names of its own.
                let has_all = |before: BTreeSet<_>| {
                    names.is_superset(&before) || (names.is_disjoint(&before) && names.len() >= before.len())
                };
                (!earlier.values().next_back().map(names_of).is_some_and(has_all)).then_some(Defect::Unproven)
            }
            Occasion::Ended => {
                let usual = earlier.values().map(names_of).reduce(|all, next| &all & &next)?;
                (names.is_subset(&usual) && names != usual).then_some(Defect::Doubtful)
            }
            Occasion::Asked | Occasion::Success => None,
        }
    }
}

/// The number of a step in a path.
pub(super) struct Step<'a> {
    pub number: u64,
    /// The path before and after it.
    around: (&'a str, &'a str),
    /// The path up to the end of the name that has it.
    pub top: &'a str,
}

impl<'a> Step<'a> {
    pub fn of(path: &'a str) -> Option<Self> {
        Self::after(path, &STEP_WORDS)
    }

    fn after(path: &'a str, words: &[&str]) -> Option<Self> {
        path.match_indices(|c: char| c.is_ascii_digit()).find_map(|(at, _)| {
            let word = path[..at].trim_end_matches(['-', '_', '=', '.']).to_ascii_lowercase();
            let after = path[at..].trim_start_matches(|c: char| c.is_ascii_digit());
            // An epoch has many saves if the path also has a step.
            if word.ends_with("epoch") && Step::after(after, &["step", "iter", "iteration"]).is_some() {
                return None;
            }
            let end = path.len() - after.len();
            let number = path[at..end].parse().ok().filter(|_| words.iter().any(|it| word.ends_with(it)))?;
            Some(Self {
                number,
                around: (&path[..at], after),
                top: &path[..end + after.find('/').unwrap_or(after.len())],
            })
        })
    }
}
