//! Judges the plain files that have a step's number in their paths.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use forebay_tier::name;

use super::{Defect, Entry, Flaw, Tree, Unfinished, Verdict};
use crate::core::Occasion;

/// The words before the number of a plain program's step.
const STEP_WORDS: [&str; 6] = ["step", "epoch", "iter", "iteration", "checkpoint", "ckpt"];
/// The numbers in paths with these count the parts of one save.
const PART_WORDS: [&str; 4] = ["rank", "shard", "part", "-of-"];

impl Tree<'_> {
    /// Whether numbers without a word for steps count them: the files of each were begun well after those of the one before.
    fn is_serial(&self, files: &[usize]) -> bool {
        let mut times = BTreeMap::<u64, (i64, i64)>::new();
        for Entry { path, btime, mtime, .. } in files.iter().map(|at| &self.entries[*at]) {
            let Some(step) = Step::after(path, &[""]) else { continue };
            if Step::of(path).is_some() || PART_WORDS.iter().any(|word| path.contains(word)) {
                return false;
            }
            // A restored file is older than its creation.
            let begun_s = btime.secs.min(mtime.secs);
            let (first_s, last_s) = times.entry(step.number).or_insert((begun_s, mtime.secs));
            (*first_s, *last_s) = (begun_s.min(*first_s), mtime.secs.max(*last_s));
        }
        // Two may be two models. The parts of one save are written together, or one right after the other.
        times.len() > 2 && times.values().zip(times.values().skip(1)).all(|(before, next)| next.0 > before.1)
    }

    /// Judges plain files as numbered steps. Returns false if they are not several of those.
    pub(super) fn steps(&self, files: &[usize], verdict: &mut Verdict) -> bool {
        let (entries, mut steps) = (self.entries, BTreeMap::<u64, Vec<(usize, Step<'_>)>>::new());
        let (mut others, is_serial) = (Vec::new(), !self.is_vouched_for() && self.is_serial(files));
        for &at in files {
            match Step::after(&entries[at].path, if is_serial { &[""] } else { &STEP_WORDS }) {
                Some(step) => steps.entry(step.number).or_default().push((at, step)),
                None => others.push(&entries[at]),
            }
        }
        // Files that are written again are the parts of one save, whatever their names.
        if steps.len() < 2 || steps.values().flatten().any(|(at, _)| entries[*at].is_rewritten) {
            return false;
        }
        // The names of the step before, and those that all earlier steps have.
        let (mut before, mut usual) = (BTreeSet::new(), None::<BTreeSet<(&str, &str)>>);
        let (mut newest, mut sizes) = (steps.keys().next_back().copied(), HashMap::<(&str, &str), u64>::new());
        let times: Vec<_> = steps
            .iter()
            .map(|(number, parts)| (parts.iter().map(|(at, _)| entries[*at].mtime).max(), *number))
            .collect();
        // A program that starts its numbers again, as for the next fold, has finished the highest step.
        if matches!(times[..], [first, _, .., last] if first.0 > last.0) {
            newest = times.iter().max().map(|(_, number)| *number);
        }
        for (&number, parts) in &steps {
            let mut names: BTreeSet<_> = parts.iter().map(|(_, step)| step.around).collect();
            let is_part = usual.as_ref().is_some_and(|usual| names.is_subset(usual) && names != *usual);
            let lack = match self.context.occasion {
                _ if names.is_superset(&before) => None,
                // Each step has names of its own, as with a score in them.
                _ if names.is_disjoint(&before) && names.len() >= before.len() => None,
                Occasion::Ended if is_part => Some(Defect::Doubtful),
                // The last step of a run may have other names.
                Occasion::Success if !is_part => None,
                _ => Some(Defect::Unproven),
            };
            let flawed = parts.iter().map(|(at, _)| &entries[*at]).find(|it| it.flaw.is_some());
            let defect = match flawed {
                Some(it) if it.flaw == Some(Flaw::Open) => it.flawed().map(|reason| (Defect::Unproven, reason)),
                Some(it) => it.flawed().map(|reason| (Defect::Cut, reason)),
                None if Some(number) != newest => None,
                None => {
                    let lack = lack.map(|defect| (defect, format!("step {number} lacks a file of the step before it")));
                    let doubts =
                        parts.iter().map(|(at, step)| self.doubt(&entries[*at], sizes.get(&step.around).copied()));
                    doubts.fold(lack, Ord::max)
                }
            };
            sizes.extend(parts.iter().map(|(at, step)| (step.around, entries[*at].size_bytes)));
            match defect {
                None => verdict.whole.extend(parts.iter().map(|(at, _)| at)),
                Some((defect, reason)) => {
                    for top in parts.iter().map(|(_, step)| step.top).collect::<BTreeSet<_>>() {
                        let own = parts.iter().filter(|(_, step)| step.top == top).map(|(at, _)| *at);
                        // An entry without a flaw may be a whole save of another series, such as the fold before.
                        let is_sound = flawed.is_some() && own.clone().all(|at| entries[at].flaw.is_none());
                        if is_sound && steps.keys().next_back() != Some(&number) {
                            verdict.whole.extend(own);
                            continue;
                        }
                        let is_beside = flawed.is_some_and(|it| name::split(&it.path).0 == name::split(top).0);
                        let limit = if is_beside { Defect::Doubtful } else { Defect::Unproven };
                        let defect = if is_sound { defect.min(limit) } else { defect };
                        let (path, reason) = (top.to_owned(), reason.clone());
                        verdict.unfinished.push(Unfinished { path, defect, reason, is_in_place: false });
                    }
                }
            }
            names.retain(|(start, end)| !start.contains("best") && !end.contains("best"));
            usual = Some(usual.map_or_else(|| names.clone(), |usual| &usual & &names));
            before = names;
        }
        verdict.flawed.extend(others.iter().filter(|it| it.flaw.is_some()).map(|it| it.path.clone()));
        true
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
