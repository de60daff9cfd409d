//! Finds the saves in a checkpoint's directory, and judges each of them.
//!
//! A save is found by the user's `marker=`, or else by [`FORMATS`]. The files of any other program are *plain*. Logs belong
//! to no save. Plain files are never worse off than in a directory that is not judged:
//!
//! * One is deleted only if it is itself known to be cut. Its name or its size at most moves it aside.
//! * Once the job has ended, they are published unless there is evidence against them.
//! * While it runs, they need evidence for them, because a pause between two files looks like the end of a save.
//! * A generation is *proven* only by a marker, a format or the job's word. No other displaces a proven one.

mod steps;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::LazyLock;

use forebay_tier::export::Doubt;
use forebay_tier::name;
use forebay_tier::whole::Shown;
use forebay_types::Timestamp;
use forebay_types::glob::Glob;
use serde::{Deserialize, Serialize};

use self::steps::Step;
use crate::core::Occasion;

/// What a trainer writes last.
#[derive(Clone, Copy)]
enum Last {
    /// This file in the save's directory.
    Inside(&'static str),
    /// The same, but the program may also keep a directory without that file on purpose.
    Usually(&'static str),
    /// This file beside the save's directory.
    Beside(&'static str),
    /// Nothing that shows: the save is whole once its files are closed.
    Nothing,
    /// It renames the save, so one with this name is unfinished.
    Rename,
}

/// The pattern of a save's name, that of a file which it has early, and what is written last. The first match counts.
const FORMATS: [(&str, Option<&str>, Last); 7] = [
    // Orbax
    ("*.orbax-checkpoint-tmp*", None, Last::Rename),
    ("*", Some("_CHECKPOINT_METADATA"), Last::Nothing),
    // Hugging Face's Trainer
    ("checkpoint-[0-9]*", Some("trainer_state.json"), Last::Inside("trainer_state.json")),
    ("checkpoint-[0-9]*", Some("training_args.bin"), Last::Usually("trainer_state.json")),
    // torch.distributed.checkpoint
    ("*", Some("*.distcp"), Last::Inside(".metadata")),
    // DeepSpeed
    ("*", Some("*mp_rank_*_states.pt"), Last::Beside("latest")),
    // Lightning
    ("*.ckpt", None, Last::Nothing),
];

const LOGS: &str = "*.log,*.log.*,log,log.txt,*[-_]log.txt,*.out,*.err,stdout,stderr,metrics.*,*[-_]metrics.*,eval*.json,\
                    *.tfevents.*,hparams.yaml,**/wandb/";
/// These are logs if the program only appends to them.
const TEXTS: &str = "*.txt,*.csv,*.tsv,*.jsonl";
/// The names under which programs write a file before they rename it.
pub(crate) const DRAFTS: &str = "*.tmp,*.part,*.partial,.tmp*,tmp";
/// A program that leaves a file alone for this long is not in a save, nor dying of one.
const SETTLED_S: i64 = 60;

/// A list of patterns, as in `exclude=`.
struct Patterns(Vec<Glob>);

impl Patterns {
    fn of(list: &str) -> Self {
        Self(forebay_directive::pattern_list(list).iter().filter_map(|pattern| Glob::parse(pattern)).collect())
    }

    fn has(&self, entry: &Entry) -> bool {
        // A pattern cannot match the empty path of the top.
        self.0.iter().any(|glob| glob.matches(if entry.path.is_empty() { "top" } else { &entry.path }))
    }
}

/// Why a file may lack some of its contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// A node has it open for writing.
    Open,
    /// Its writer has died with it open.
    Abandoned,
    /// It is known to end too early.
    Short,
}

/// A directory, a regular file, or a link that is a marker. The top comes first, and each entry after its directory.
#[derive(Clone, Default, Debug)]
pub struct Entry {
    /// Its path below the top.
    pub path: String,
    /// The index of its directory.
    pub parent: usize,
    /// Whether it is a directory.
    pub is_directory: bool,
    /// When it was created.
    pub btime: Timestamp,
    /// When it was written.
    pub mtime: Timestamp,
    /// When it was written, renamed or changed otherwise.
    pub ctime: Timestamp,
    /// Whether it has been truncated.
    pub is_rewritten: bool,
    pub is_rewritten_twice: bool,
    pub size_bytes: u64,
    /// What its format shows.
    pub shown: Shown,
    /// How its writer has ended right after closing it.
    pub doubt: Option<Doubt>,
    /// What is wrong with it.
    pub flaw: Option<Flaw>,
}

impl Entry {
    fn name(&self) -> &str {
        name::split(&self.path).1
    }

    /// Whether its name has a number, so that the next save probably gets another name.
    fn is_numbered(&self) -> bool {
        self.name().contains(|c: char| c.is_ascii_digit())
    }

    /// Its path without the numbers of its name.
    fn shape(&self) -> (usize, Vec<&str>) {
        (self.parent, self.name().split(|c: char| c.is_ascii_digit()).filter(|part| !part.is_empty()).collect())
    }

    /// Whether its format shows it whole, and its writer has not ended in a way that casts doubt on that.
    fn is_verified(&self) -> bool {
        self.shown == Shown::End || (self.shown == Shown::Likely && self.doubt.is_none())
    }

    fn flawed(&self) -> Option<String> {
        let path = &self.path;
        Some(match self.flaw? {
            Flaw::Open => format!("{path} is open for writing"),
            Flaw::Abandoned => format!("the writer of {path} has died with it open (if it is whole, 'touch' it)"),
            Flaw::Short => format!("{path} is cut short"),
        })
    }
}

/// The only file of a plain program. It may be the first half of the first save, until another one has taken its place.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OnlyFile {
    /// Its path without digits.
    shape: String,
    btime: Timestamp,
    /// The time of the newest save, and its size unless it is in doubt.
    newest: (Timestamp, Option<u64>),
    /// The last such size before that save.
    before_bytes: Option<u64>,
}

/// What the judgement depends on beside the files.
#[derive(Clone, Copy, Default, Debug)]
pub struct Context<'a> {
    /// Why it is made.
    pub occasion: Occasion,
    /// `marker=`.
    pub marker: Option<&'a str>,
    /// The time by the filesystem's clock.
    pub now: Timestamp,
    /// When the job last asked for a generation. It then relies on getting that one back after half a save.
    pub asked_at: Option<Timestamp>,
    /// Whether there is a generation to go back to.
    pub has_generation: bool,
    /// [`Verdict::only_file`] of the judgement before.
    pub only_file: Option<&'a OnlyFile>,
}

/// The ways in which a save can fall short, from the mildest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Defect {
    /// Its writer may not have finished it. It is not published, and stays with a warning.
    Interrupted,
    /// Nothing shows that it is whole. It is not published, and stays.
    Unproven,
    /// It is probably cut. A requeue sets it aside, and puts a generation's copy in its place if it needs one.
    Doubtful,
    /// It is deleted.
    Cut,
}

/// A save that is not whole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unfinished {
    /// Its path below the top.
    pub path: String,
    /// How sure that is.
    pub defect: Defect,
    /// The evidence, for its user.
    pub reason: String,
    /// Whether each save takes this path, so that the program needs something there to resume.
    pub is_in_place: bool,
}

/// The judgement of a directory.
#[derive(Default, Debug)]
pub struct Verdict {
    /// The indices of the files of whole saves.
    pub whole: Vec<usize>,
    /// The other saves.
    pub unfinished: Vec<Unfinished>,
    /// The numbered ones among those that lack their last file, which shows in a copy too.
    pub unmarked: Vec<Unfinished>,
    /// Files outside the saves that no generation may have.
    pub flawed: Vec<String>,
    /// Whether no marker and no format has been found.
    pub is_plain: bool,
    /// Whether a generation of the whole saves is known to have no half one.
    pub is_proven: bool,
    /// If there is one plain file: the first of its kind that was found alone.
    pub only_file: Option<OnlyFile>,
}

impl Verdict {
    /// Why no generation can be taken, although the directory has a save.
    #[must_use]
    pub fn hindrance(&self, occasion: Occasion) -> Option<&str> {
        // A job that has ended will not finish its save, and that must not cost the others.
        let hinders = |it: &&Unfinished| {
            self.whole.is_empty() || it.path.is_empty() || (it.is_in_place && occasion != Occasion::Ended)
        };
        self.unfinished.iter().find(hinders).map(|it| it.reason.as_str())
    }

    fn refuse(&mut self, save: &Entry, defect: Defect, reason: String) {
        self.unfinished.push(Unfinished { path: save.path.clone(), defect, reason, is_in_place: !save.is_numbered() });
    }
}

/// How a save was recognised.
#[derive(Clone, Copy)]
enum Found {
    /// It has the file that is written last, with this index.
    Marked(usize),
    /// It lacks that file.
    Unmarked,
    /// It is only named like a save that has such a file.
    Alike,
    /// It has no such file.
    Markless,
}

/// Judges a directory.
#[must_use]
pub fn judge(entries: &[Entry], context: Context<'_>) -> Verdict {
    let mut children = vec![Vec::new(); entries.len()];
    entries.iter().enumerate().skip(1).for_each(|(at, entry)| children[entry.parent].push(at));
    let tree = Tree { entries, children, context };
    let saves = tree.saves();
    let mut verdict = if saves.is_empty() { tree.plain() } else { tree.each_save(&saves) };
    let has_failed = |at: &usize| entries[*at].doubt == Some(Doubt::Failed) && !entries[*at].is_verified();
    verdict.is_proven |= match context.occasion {
        Occasion::Asked => true,
        // A script can exit with 0 after its program has failed in a save.
        Occasion::Success => verdict.unfinished.is_empty() && !verdict.whole.iter().any(has_failed),
        Occasion::Periodic | Occasion::Ended => false,
    };
    verdict
}

struct Tree<'a> {
    entries: &'a [Entry],
    children: Vec<Vec<usize>>,
    context: Context<'a>,
}

impl Tree<'_> {
    fn is_vouched_for(&self) -> bool {
        matches!(self.context.occasion, Occasion::Asked | Occasion::Success)
    }

    /// The files that are no logs and no drafts. A text that is as young as the `marker` may be a part of the next save.
    fn state(&self, among: impl Iterator<Item = usize>, marker: Option<usize>) -> Vec<usize> {
        static KNOWN: LazyLock<[Patterns; 3]> = LazyLock::new(|| [LOGS, DRAFTS, TEXTS].map(Patterns::of));
        let [logs, drafts, texts] = &*KNOWN;
        let is_state = |&at: &usize| {
            let it = &self.entries[at];
            let is_appended = match marker {
                Some(marker) => it.btime < self.entries[marker].ctime,
                None => Step::of(it.name()).is_none() && (it.flaw.is_some() || it.mtime.secs > it.btime.secs + 1),
            };
            let is_log = logs.has(it) || drafts.has(it) || (texts.has(it) && !it.is_rewritten && is_appended);
            !it.is_directory && (marker == Some(at) || !is_log)
        };
        among.filter(is_state).collect()
    }

    /// The newest file or empty directory in a directory that matches, preferring those without a flaw.
    fn newest(&self, directory: usize, patterns: &Patterns) -> Option<usize> {
        let files = self.children[directory].iter().copied().filter(|at| self.children[*at].is_empty());
        let matching = files.filter(|at| patterns.has(&self.entries[*at]));
        matching.max_by_key(|at| (self.entries[*at].flaw.is_none(), self.entries[*at].mtime))
    }

    fn saves(&self) -> BTreeMap<usize, Found> {
        let all = 0..self.entries.len();
        let mut saves: BTreeMap<usize, Found> = match self.context.marker.map(Patterns::of) {
            Some(marker) => all.clone().filter_map(|at| Some((at, Found::Marked(self.newest(at, &marker)?)))).collect(),
            None => all.clone().filter_map(|at| Some((at, self.by_format(at)?))).collect(),
        };
        // A kill cuts one save. A program that leaves only several without the last file is another one.
        if saves.len() > 1 && saves.values().all(|found| matches!(found, Found::Unmarked)) {
            saves.clear();
        }
        // Each file of Lightning is a whole save, so two that share a number are another program's. Its own have `=` or `-v`.
        let mut numbers = HashSet::new();
        let shares_number = |it: &Entry| {
            let number: String = it.name().matches(|c: char| c.is_ascii_digit()).collect();
            !(number.is_empty()
                || it.name().contains('=')
                || it.name().contains("-v")
                || numbers.insert((it.parent, number)))
        };
        let found = || saves.keys().map(|at| &self.entries[*at]);
        if found().all(|it| !it.is_directory) && found().any(shares_number) {
            saves.clear();
        }
        // A newer directory that is named like a marked one is the next save, unless the program says that it has finished.
        if self.context.marker.is_some() || !self.is_vouched_for() {
            let mut newest = HashMap::<_, Timestamp>::new();
            for (at, found) in saves.iter().filter(|(at, _)| self.entries[**at].is_numbered()) {
                if let Found::Marked(marker) = found {
                    let time = newest.entry(self.entries[*at].shape()).or_default();
                    *time = self.entries[*marker].mtime.max(*time);
                }
            }
            for (at, it) in self.entries.iter().enumerate() {
                // An older one may be another rank's part of the marked save.
                if it.is_directory && it.is_numbered() && newest.get(&it.shape()).is_some_and(|time| it.mtime >= *time)
                {
                    let is_sure = self.context.marker.is_some() || it.name().starts_with("checkpoint-");
                    saves.entry(at).or_insert(if is_sure { Found::Unmarked } else { Found::Alike });
                }
            }
        }
        saves
    }

    fn by_format(&self, at: usize) -> Option<Found> {
        type Compiled = (Patterns, Option<Patterns>, Last);
        static COMPILED: LazyLock<[Compiled; FORMATS.len()]> =
            LazyLock::new(|| FORMATS.map(|(name, sign, last)| (Patterns::of(name), sign.map(Patterns::of), last)));
        let entry = &self.entries[at];
        let is_of = |(name, sign, _): &&Compiled| {
            sign.as_ref().is_none_or(|sign| self.newest(at, sign).is_some()) && name.has(entry)
        };
        let named =
            |within: usize, name| self.children[within].iter().copied().find(|it| self.entries[*it].name() == name);
        match COMPILED.iter().find(is_of)?.2 {
            Last::Usually(_) if self.is_vouched_for() => None,
            Last::Inside(name) | Last::Usually(name) => Some(named(at, name).map_or(Found::Unmarked, Found::Marked)),
            // The program can be told not to write it.
            Last::Beside(name) => named(entry.parent, name).map(Found::Marked),
            Last::Nothing => Some(Found::Markless),
            Last::Rename => Some(Found::Unmarked),
        }
    }

    fn each_save(&self, saves: &BTreeMap<usize, Found>) -> Verdict {
        let (entries, mut verdict) = (self.entries, Verdict::default());
        // The innermost save around each entry.
        let (mut owners, mut members) = (Vec::<Option<usize>>::new(), BTreeMap::<usize, Vec<usize>>::new());
        for (at, entry) in entries.iter().enumerate() {
            owners.push(if saves.contains_key(&at) { Some(at) } else { owners.get(entry.parent).copied().flatten() });
            members.entry(owners[at].unwrap_or(usize::MAX)).or_default().push(at);
        }
        let mut defects = BTreeMap::<usize, (Defect, String)>::new();
        for (&save, &found) in saves.iter().rev() {
            let all = members.entry(save).or_default();
            let own = self.defect(save, found, all, &mut verdict);
            let Some(defect) = own.max(defects.remove(&save)) else { continue };
            // A part spoils the save around it, but the top only holds saves.
            if let Some(outer) = owners[entries[save].parent].filter(|outer| *outer != 0) {
                defects.insert(outer, defect.clone());
            }
            defects.insert(save, defect);
        }
        let mut is_spoilt = vec![false; entries.len()];
        for (at, entry) in entries.iter().enumerate() {
            is_spoilt[at] = is_spoilt[entry.parent];
            if let Some((defect, reason)) = defects.remove(&at).filter(|_| !is_spoilt[at]) {
                verdict.refuse(entry, defect, reason);
                if matches!(saves.get(&at), Some(Found::Unmarked)) && entry.is_numbered() {
                    verdict.unmarked.extend(verdict.unfinished.last().cloned());
                }
                is_spoilt[at] = true;
            }
        }
        let whole = saves.keys().filter(|save| !is_spoilt[**save]);
        verdict.whole = whole.flat_map(|save| &members[save]).copied().collect();
        let state: HashSet<usize> = self.state(0..entries.len(), None).into_iter().collect();
        let is_checked = |at: &usize| !saves.contains_key(at) || entries[*at].is_verified();
        verdict.is_proven = verdict.whole.iter().all(is_checked);
        // The saves that were found may be only what an unknown program has started from.
        if let Some(last) = verdict.whole.iter().map(|at| entries[*at].mtime).max()
            && self.context.occasion == Occasion::Ended
            && self.context.marker.is_none()
        {
            let is_later = |at: &usize| {
                let is_marker = || saves.values().any(|it| matches!(it, Found::Marked(marker) if marker == at));
                owners[*at].is_none() && entries[*at].flaw.is_none() && entries[*at].mtime > last && !is_marker()
            };
            verdict.is_proven &= !state.iter().any(is_later);
            verdict.whole.extend(state.iter().copied().filter(is_later));
        }
        let is_flawed = |(at, it): &(usize, &Entry)| {
            it.flaw == Some(Flaw::Short) || (it.flaw.is_some() && owners[*at].is_none() && state.contains(at))
        };
        for (at, it) in entries.iter().enumerate().filter(is_flawed) {
            // After a success it may be the result, which must not go missing in silence.
            match it.flawed().filter(|_| self.is_vouched_for() && owners[at].is_none() && state.contains(&at)) {
                Some(reason) => verdict.unfinished.push(Unfinished {
                    path: it.path.clone(),
                    defect: Defect::Unproven,
                    reason,
                    is_in_place: true,
                }),
                None => verdict.flawed.push(it.path.clone()),
            }
        }
        verdict
    }

    /// Judges one save, and leaves only its own files in `members`.
    fn defect(
        &self,
        save: usize,
        found: Found,
        members: &mut Vec<usize>,
        verdict: &mut Verdict,
    ) -> Option<(Defect, String)> {
        let (entries, top) = (self.entries, &self.entries[save]);
        let marker = match found {
            Found::Unmarked => return Some((Defect::Cut, format!("the save ./{} is unfinished", top.path))),
            Found::Alike => return Some((Defect::Doubtful, format!("the save ./{} may be unfinished", top.path))),
            Found::Markless if top.doubt.is_some() && top.flaw.is_none() => {
                let earlier = entries.iter().filter(|it| it.mtime < top.mtime && it.shape() == top.shape());
                return self.doubt(top, earlier.max_by_key(|it| it.mtime).map(|it| it.size_bytes));
            }
            Found::Markless => None,
            Found::Marked(marker) => Some(marker),
        };
        let is_users = self.context.marker.is_some();
        // In a step's own directory, numbered files are those of other ranks.
        if let Some(marker) = marker.filter(|_| is_users && !top.is_numbered() && !self.is_vouched_for()) {
            self.drop_next_save(save, &entries[marker], members, verdict);
        }
        let directories: Vec<usize> = members.iter().copied().filter(|at| entries[*at].is_directory).collect();
        *members = self.state(members.iter().copied(), marker);
        let is_marker_beside = marker.is_some_and(|marker| entries[marker].parent != save);
        // With a user's marker, the file may be a log that we do not know, and the save the only one.
        let sure = if is_users { Defect::Doubtful } else { Defect::Cut };
        let judge = |&at: &usize| {
            let it = &entries[at];
            let is_later = marker.is_some_and(|marker| it.mtime > entries[marker].mtime);
            let is_marked = marker.is_some_and(|marker| marker != at) && !is_later;
            let changed = || format!("'./{}' has changed since the marker was written", it.path);
            match it.flaw {
                Some(Flaw::Short) => Some((Defect::Cut, it.flawed()?)),
                Some(Flaw::Abandoned) if !is_marked => {
                    Some((if top.is_numbered() { Defect::Cut } else { sure }, it.flawed()?))
                }
                Some(Flaw::Open) => Some((Defect::Doubtful, it.flawed()?)),
                _ if !is_later => None,
                _ if it.is_rewritten && it.name().ends_with(".distcp") => Some((sure, changed())),
                // DeepSpeed can be told to leave `latest` alone for a save such as `best`.
                _ if is_marker_beside && !self.is_vouched_for() => {
                    Some((if top.is_numbered() { Defect::Cut } else { Defect::Doubtful }, changed()))
                }
                // Other ranks and callbacks add files to a step, and a program that has succeeded adds its results.
                _ if !it.is_rewritten && (top.is_numbered() || self.is_vouched_for()) => None,
                _ => (is_users || top.is_numbered()).then(|| (sure, changed())),
            }
        };
        let has_lost_a_file = |&&at: &&usize| {
            let (dir, below) = (&entries[at], || self.children[at].iter().map(|child| &entries[*child]));
            // Programs remove their older steps last.
            marker.is_some_and(|marker| dir.mtime > entries[marker].ctime)
                && below().all(|it| it.ctime < dir.mtime && !it.is_numbered())
        };
        let is_strict = is_users && !top.is_numbered() && !self.is_vouched_for();
        let emptied = directories.iter().find(has_lost_a_file).filter(|_| is_strict).map(|at| {
            (Defect::Unproven, format!("'./{}' has changed since the marker was written", entries[*at].path))
        });
        members.iter().filter_map(judge).max().or(emptied)
    }

    /// Refuses the numbered entries that the program has begun beside its marker, after older ones of their kind.
    fn drop_next_save(&self, save: usize, marker: &Entry, members: &mut Vec<usize>, verdict: &mut Verdict) {
        let numbered = self.children[save].iter().filter(|at| members.binary_search(at).is_ok());
        let numbered = numbered.map(|at| &self.entries[*at]).filter(|it| it.is_numbered());
        let (later, older): (Vec<_>, Vec<_>) =
            numbered.partition(|it| it.btime >= marker.mtime && it.mtime > marker.mtime);
        let shapes: HashSet<_> = older.iter().map(|it| it.shape()).collect();
        for next in later.into_iter().filter(|it| shapes.contains(&it.shape())) {
            let parts: Vec<_> =
                members.extract_if(.., |at| name::within(&next.path, &self.entries[*at].path)).collect();
            let has_died = |at: &usize| self.entries[*at].flaw.is_some_and(|flaw| flaw != Flaw::Open);
            let is_cut = self.state(parts.into_iter(), None).iter().any(has_died);
            let defect = if is_cut { Defect::Cut } else { Defect::Unproven };
            verdict.refuse(next, defect, format!("the save ./{} is unfinished", next.path));
        }
    }

    fn plain(&self) -> Verdict {
        let (entries, mut verdict) = (self.entries, Verdict { is_plain: true, ..Verdict::default() });
        let mut files = self.state(0..entries.len(), None);
        let is_dropped = |(at, it): &(usize, &Entry)| {
            let is_draft = || Patterns::of(DRAFTS).has(it);
            it.flaw.is_some() && files.binary_search(at).is_err() && (it.flaw == Some(Flaw::Short) || is_draft())
        };
        verdict.flawed = entries.iter().enumerate().filter(is_dropped).map(|(_, it)| it.path.clone()).collect();
        let flawed = files.iter().find_map(|at| entries[*at].flawed());
        // Files that are older than one which has been rewritten twice since are settings, and no parts of its save.
        let is_only_save = |&at: &usize| {
            let is_setting = |it: &Entry| it.mtime <= entries[at].btime && Step::of(&it.path).is_none();
            entries[at].is_rewritten_twice && files.iter().all(|other| *other == at || is_setting(&entries[*other]))
        };
        let only = files.iter().copied().find(is_only_save).filter(|_| !self.is_vouched_for() && files.len() > 1);
        let only = only.or_else(|| self.replaced_alone(&files, &mut verdict));
        let has_settings = only.is_some();
        files.retain(|at| only.is_none_or(|only| *at == only));
        let mut doubt = None;
        if let [only] = files[..] {
            let file @ &Entry { btime, mtime, size_bytes, .. } = &entries[only];
            let shape = file.path.replace(|c: char| c.is_ascii_digit(), "");
            let first = self.context.only_file.filter(|first| first.shape == shape).cloned();
            let first = first.unwrap_or(OnlyFile { shape, btime, newest: (mtime, None), before_bytes: None });
            let before_bytes = first.newest.1.filter(|_| first.newest.0 != mtime).or(first.before_bytes);
            let newest = (mtime, (file.flaw.is_none() && file.doubt != Some(Doubt::Failed)).then_some(size_bytes));
            // A file that is overwritten in place keeps its size anyway.
            doubt = self.doubt(file, before_bytes.filter(|_| file.is_rewritten || btime != first.btime));
            verdict.is_proven = file.is_verified() && (file.is_rewritten || btime != first.btime) && !has_settings;
            verdict.only_file = Some(OnlyFile { newest, before_bytes, ..first });
        }
        let Context { occasion, marker, asked_at, .. } = self.context;
        let is_successor = |file: &Entry| verdict.only_file.as_ref().is_some_and(|first| first.btime != file.btime);
        let is_saved_again = matches!(files[..], [only] if entries[only].is_rewritten || is_successor(&entries[only]));
        let defect = match (marker, &files[..]) {
            (_, []) => None,
            (Some(marker), _) => Some((Defect::Doubtful, format!("its marker {marker} is missing"))),
            _ if occasion != Occasion::Asked && self.steps(&files, &mut verdict) => return verdict,
            (_, [only]) if entries[*only].flaw == Some(Flaw::Short) && !has_settings => {
                flawed.map(|reason| (Defect::Cut, reason))
            }
            (_, [_, _, ..]) if occasion == Occasion::Ended && asked_at.is_none() => {
                self.as_left(&mut files, &mut verdict)
            }
            _ if flawed.is_some() => flawed.map(|reason| (Defect::Doubtful, reason)),
            _ if doubt.is_some() => doubt,
            _ if self.is_vouched_for() || self.has_outlived_a_step(&files) => None,
            (_, [_]) if is_saved_again || occasion == Occasion::Ended => None,
            (_, [_]) => Some((Defect::Unproven, "its only file may be half of its first save: give marker=".into())),
            _ => {
                let is_old = |at: &usize| asked_at.is_some_and(|asked| entries[*at].mtime <= asked);
                let is_mixed = files.iter().any(is_old) && !files.iter().all(is_old);
                let reason = "nothing shows when a save of its several files is complete: give marker=".to_owned();
                Some((if is_mixed { Defect::Doubtful } else { Defect::Unproven }, reason))
            }
        };
        match defect {
            Some((defect, reason)) => verdict.refuse(&entries[0], defect, reason),
            None => verdict.whole = files,
        }
        verdict
    }

    /// The newest of several files, if it has been replaced while no other has changed. Notes it for the next judgement.
    fn replaced_alone(&self, files: &[usize], verdict: &mut Verdict) -> Option<usize> {
        let newest = *files.iter().max_by_key(|at| self.entries[**at].mtime)?;
        let file = &self.entries[newest];
        if files.len() < 2 || self.context.occasion != Occasion::Periodic {
            return None;
        }
        let shape = file.path.replace(|c: char| c.is_ascii_digit(), "");
        let is_alone_since = |first: &&OnlyFile| {
            let is_setting =
                |it: &Entry| it.mtime <= first.btime && it.shape() != file.shape() && Step::of(&it.path).is_none();
            first.shape == shape && files.iter().all(|at| *at == newest || is_setting(&self.entries[*at]))
        };
        let first = self.context.only_file.filter(is_alone_since).cloned();
        let first =
            first.unwrap_or(OnlyFile { shape, btime: file.btime, newest: (file.mtime, None), before_bytes: None });
        (verdict.only_file.insert(first).btime != file.btime).then_some(newest)
    }

    /// Takes the files of a job that has ended as they are. A bad one with a new number costs only itself or its step's
    /// directory. Any other may have replaced a part of the only save, so it is the defect of all, if a generation is better.
    fn as_left(&self, files: &mut Vec<usize>, verdict: &mut Verdict) -> Option<(Defect, String)> {
        let bad = files.iter().map(|at| &self.entries[*at]).filter(|it| !self.is_kept_open(it, files));
        let bad = bad.filter_map(|it| Some((it, self.evidence(it, None)?)));
        // A digit alone, as in `model.h5`, makes no series.
        let is_serial =
            |it: &Entry| self.entries.iter().any(|other| other.path != it.path && other.shape() == it.shape());
        let is_new = |it: &Entry| !it.is_rewritten && (Step::of(&it.path).is_some() || is_serial(it));
        let (new, old): (Vec<_>, Vec<_>) = bad.partition(|(it, _)| is_new(it) || !self.context.has_generation);
        if !old.is_empty() {
            return old.into_iter().map(|(_, defect)| defect).max();
        }
        for (it, defect) in new {
            self.withhold(Step::of(&it.path).map_or(&it.path[..], |step| step.top), defect, files, verdict);
        }
        None
    }

    /// Whether a file is one like a database, which stays open while the program finishes others, and is never emptied.
    fn is_kept_open(&self, file: &Entry, files: &[usize]) -> bool {
        let is_later = |it: &Entry| it.flaw.is_none() && it.mtime.secs > file.btime.secs + 1;
        file.flaw == Some(Flaw::Abandoned)
            && !file.is_rewritten
            && Step::of(&file.path).is_none()
            && files.iter().any(|at| is_later(&self.entries[*at]))
    }

    /// Refuses a numbered plain file or directory, and removes it from `files`.
    fn withhold(&self, path: &str, (defect, reason): (Defect, String), files: &mut Vec<usize>, verdict: &mut Verdict) {
        let own: Vec<_> = files.extract_if(.., |at| name::within(path, &self.entries[*at].path)).collect();
        if let Some(first) = own.first().map(|at| &self.entries[*at]) {
            let defect = if first.path == path && first.flaw == Some(Flaw::Short) { Defect::Cut } else { defect };
            verdict.unfinished.push(Unfinished { path: path.to_owned(), defect, reason, is_in_place: false });
        }
    }

    /// What speaks against a plain file itself.
    fn evidence(&self, file: &Entry, before_bytes: Option<u64>) -> Option<(Defect, String)> {
        file.flawed().map(|reason| (Defect::Doubtful, reason)).or_else(|| self.doubt(file, before_bytes))
    }

    /// Judges a closed file that no marker follows. A program that dies in a save often closes its file.
    fn doubt(&self, file: &Entry, before_bytes: Option<u64>) -> Option<(Defect, String)> {
        let (Context { occasion, now, asked_at, .. }, Entry { path, size_bytes, mtime, .. }) = (self.context, file);
        let is_asked = occasion == Occasion::Asked || asked_at.is_some_and(|asked| *mtime <= asked);
        // The sizes of compressed saves vary.
        let is_small = before_bytes.is_some_and(|before| *size_bytes < before - before / 16);
        let is_as_long = before_bytes == Some(*size_bytes);
        if file.is_verified() || (file.shown == Shown::Likely && !is_small) || is_asked || is_as_long {
            return None;
        }
        let lacks_much = is_small && occasion == Occasion::Ended;
        let reason = match (file.doubt, occasion) {
            (None, _) if lacks_much && asked_at.is_some() => "it has shrunk since the job asked for a generation",
            (None, _) | (Some(Doubt::Ended), Occasion::Success) => return None,
            // Many programs save in their handler for SIGTERM, or fail right after a save.
            (_, Occasion::Ended) if !is_small && file.shown != Shown::Unended => return None,
            (Some(Doubt::Ended), Occasion::Periodic) if !is_small && now.secs - mtime.secs >= SETTLED_S => return None,
            _ if file.shown == Shown::Unended => "it lacks the end that its format has",
            _ => "its writer has ended right after it (if it is whole, 'touch' it)",
        };
        Some((
            if lacks_much { Defect::Doubtful } else { Defect::Interrupted },
            format!("{path} may be cut short: {reason}"),
        ))
    }

    /// Whether the files are one step's, and an entry beside it was removed after them. Programs remove older steps last.
    fn has_outlived_a_step(&self, files: &[usize]) -> bool {
        let (entries, removed) = (self.entries, self.entries[0].mtime);
        let number = |at: &usize| Step::of(&entries[*at].path).map(|step| step.number);
        let is_done = |at: &usize| entries[*at].mtime < removed && entries[*at].doubt.is_none();
        files.iter().all(|at| number(at).is_some() && number(at) == number(&files[0]) && is_done(at))
            && self.children[0].iter().all(|at| entries[*at].ctime < removed)
    }
}

#[cfg(test)]
#[path = "saves_tests.rs"]
mod tests;
