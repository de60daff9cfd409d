//! What each name and file may hold at any time, by `docs/semantics.md`.
//!
//! One program changes each of them. Every value has the times at which its change began, returned and became durable. A
//! change that has failed may still take effect, so the program leaves that name or file alone from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use forebay_simulated_os::{self as os, Machine};
use forebay_types::{InodeId, SessionId};

/// A time in the order of the model's events.
type Tick = u64;
pub type FileNumber = usize;

const NEVER: Tick = Tick::MAX;
/// How long after an outage a node may still be sending what it has kept.
const RECOVERY: Duration = Duration::from_secs(45);

pub fn model() -> MutexGuard<'static, Model> {
    static MODEL: LazyLock<Mutex<Model>> = LazyLock::new(Mutex::default);
    os::lock(&MODEL)
}

struct Version<T> {
    value: T,
    begun: Tick,
    returned: Tick,
    durable: Tick,
}

struct History<T> {
    node: Machine,
    versions: Vec<Version<T>>,
}

/// The time in which a read has run, or a snapshot was taken.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    from: Tick,
    to: Tick,
    pub began: Duration,
    reader: Machine,
    /// Whether no outage came near it. Other nodes' changes then count before they are durable.
    pub is_calm: bool,
    /// Whether those that did were all one host's. No operation may then fail or wait long.
    pub is_mild: bool,
    /// Whether the drives are small, or a quota or a capacity came near it.
    pub is_limited: bool,
}

impl<T: Default> History<T> {
    fn new() -> Self {
        Self {
            node: Machine::current(),
            versions: vec![Version { value: T::default(), begun: 0, returned: 0, durable: 0 }],
        }
    }

    fn begin(&mut self, value: T, begun: Tick) {
        self.versions.push(Version { value, begun, returned: NEVER, durable: NEVER });
    }

    fn end(&mut self, outcome: Outcome, at: Tick) {
        match outcome {
            Outcome::Done => self.versions.last_mut().expect("it has begun").returned = at,
            Outcome::Refused => drop(self.versions.pop()),
            Outcome::Unknown => {}
        }
    }

    fn sync(&mut self, window: Window) {
        let covered = self.versions.iter_mut().filter(|it| self.node == window.reader && it.returned < window.from);
        covered.for_each(|it| it.durable = it.durable.min(window.to));
    }

    fn crash(&mut self, node: Machine) {
        self.versions
            .iter_mut()
            .filter(|it| self.node == node && it.durable == NEVER)
            .for_each(|it| it.returned = NEVER);
    }

    fn possible(&self, window: Window) -> impl Iterator<Item = &T> {
        let visible =
            |it: &Version<T>| if window.is_calm || window.reader == self.node { it.returned } else { it.durable };
        let oldest = self.versions.iter().rposition(|it| visible(it) < window.from).unwrap_or(0);
        self.versions[oldest..].iter().take_while(move |it| it.begun < window.to).map(|it| &it.value)
    }
}

/// One effect of an operation.
pub enum Change {
    Name(String, Option<FileNumber>),
    Contents(FileNumber, Bytes),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Refused,
    Unknown,
}

#[derive(Default)]
pub struct Model {
    tick: Tick,
    names: BTreeMap<String, History<Option<FileNumber>>>,
    files: Vec<History<Bytes>>,
    /// Faults that can make operations fail or leases expire: the host, if it strikes only one, and the end of its effects.
    outages: Vec<(Option<Machine>, Duration)>,
    counts: BTreeMap<&'static str, usize>,
    /// The end of each time in which space may be refused.
    limits: Vec<Duration>,
    /// The node that is to keep the drives full.
    pub filler: Option<Machine>,
    /// The files with which nodes have filled them.
    pub filler_files: Vec<InodeId>,
    /// Programs work without pauses around this time, at which a fault begins or ends.
    pub busy_at: Duration,
    /// The file of each node that all nodes watch.
    pub published: BTreeMap<Machine, (String, InodeId, FileNumber)>,
    /// The targets of the faults in effect that must not overlap.
    pub struck: BTreeSet<(crate::faults::Fault, Machine)>,
    pub is_ending: bool,
    pub working: BTreeSet<Machine>,
    /// The journal of each node's client, and its region of the shared file.
    pub journals: BTreeMap<Machine, forebay_direct::Journal>,
    pub regions: BTreeMap<Machine, FileNumber>,
    pub sessions: Vec<SessionId>,
    /// The values that were stored in the locked counter.
    pub counter: BTreeSet<u64>,
}

impl Model {
    pub fn tick(&mut self) -> Tick {
        self.tick += 1;
        self.tick
    }

    pub fn count(&mut self, what: &'static str) -> usize {
        *self.counts.entry(what).and_modify(|count| *count += 1).or_insert(1)
    }

    pub fn counts(&self) -> String {
        Vec::from_iter(self.counts.iter().map(|(what, count)| format!("{count} {what}"))).join(", ")
    }

    pub fn begin_outage(&mut self, host: Option<Machine>) -> usize {
        self.outages.push((host, Duration::MAX));
        self.outages.len() - 1
    }

    pub fn end_outage(&mut self, outage: usize) {
        self.outages[outage].1 = os::now() + RECOVERY;
    }

    pub fn begin_limit(&mut self) -> usize {
        self.limits.push(Duration::MAX);
        self.limits.len() - 1
    }

    pub fn end_limit(&mut self, limit: usize) {
        self.limits[limit] = os::now() + RECOVERY;
    }

    pub fn open_window(&mut self) -> Window {
        Window {
            from: self.tick(),
            to: NEVER,
            began: os::now(),
            reader: Machine::current(),
            is_calm: false,
            is_mild: false,
            is_limited: false,
        }
    }

    pub fn close_window(&mut self, window: Window) -> Window {
        let hosts =
            BTreeSet::from_iter(self.outages.iter().filter(|(_, end)| *end > window.began).map(|(host, _)| *host));
        Window {
            to: self.tick(),
            is_calm: hosts.is_empty(),
            is_mild: hosts.len() <= 1 && !hosts.contains(&None),
            is_limited: self.limits.iter().any(|end| *end > window.began),
            ..window
        }
    }

    pub fn new_file(&mut self) -> FileNumber {
        self.files.push(History::new());
        self.files.len() - 1
    }

    pub fn contents(&self, file: FileNumber) -> Bytes {
        self.files[file].versions.last().expect("it starts empty").value.clone()
    }

    pub fn paths(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    pub fn begin(&mut self, changes: &[Change]) {
        let at = self.tick();
        for change in changes {
            match change {
                Change::Name(path, file) => {
                    self.names.entry(path.clone()).or_insert_with(History::new).begin(*file, at)
                }
                Change::Contents(file, bytes) => self.files[*file].begin(bytes.clone(), at),
            }
        }
    }

    pub fn end(&mut self, changes: &[Change], outcome: Outcome) {
        let at = self.tick();
        for change in changes {
            match change {
                Change::Name(path, _) => self.names.get_mut(path).expect("it has begun").end(outcome, at),
                Change::Contents(file, _) => self.files[*file].end(outcome, at),
            }
        }
    }

    /// Records a sync of the calling node's names, and of one or all of its files.
    pub fn sync(&mut self, window: Window, file: Option<FileNumber>) {
        let window = self.close_window(window);
        self.names.values_mut().for_each(|history| history.sync(window));
        let files = file.map_or(0..self.files.len(), |file| file..file + 1);
        self.files[files].iter_mut().for_each(|history| history.sync(window));
    }

    pub fn crash(&mut self, node: Machine) {
        self.names.values_mut().for_each(|history| history.crash(node));
        self.files.iter_mut().for_each(|history| history.crash(node));
    }

    /// Records a reported loss of the calling node's unsynced writes to a file.
    pub fn lose(&mut self, file: FileNumber) {
        self.files[file].crash(Machine::current());
    }

    /// Gives the calling node a part of an existing file, with a path of its own.
    pub fn add_region(&mut self, path: String, contents: Bytes) -> FileNumber {
        let (file, mut name) = (self.new_file(), History::new());
        (self.files[file].versions[0].value, name.versions[0].value) = (contents, Some(file));
        self.names.insert(path, name);
        file
    }

    /// Fails unless a file may have had this size.
    pub fn check_size(&mut self, file: FileNumber, size: u64, window: Window) {
        let window = self.close_window(window);
        let sizes = BTreeSet::from_iter(self.files[file].possible(window).map(|bytes| bytes.len() as u64));
        assert!(
            (sizes.first()..=sizes.last()).contains(&Some(&size)),
            "file {file} has {size} bytes, and not {sizes:?}; {window:?}"
        );
    }

    /// Fails if a listing is wrong about a name that has not changed meanwhile.
    pub fn check_listing(&self, dir: &str, found: &[String], window: Window) {
        let is_in_dir =
            |path: &str| path.rsplit_once('/').is_some_and(|(parent, name)| parent == dir && !name.contains('#'));
        for (path, history) in self.names.iter().filter(|(path, _)| is_in_dir(path)) {
            if let [file] = Vec::from_iter(history.possible(window))[..] {
                let times = found.iter().filter(|listed| *listed == path).count();
                assert!(
                    times == usize::from(file.is_some()),
                    "{path} is {file:?}, and listed {times} times; {window:?}"
                );
            }
        }
    }

    /// Fails unless a path may have held what was found, or may have been missing.
    pub fn check(&mut self, path: &str, found: Option<&[u8]>, window: Window) {
        self.count("reads");
        let mut reasons = Vec::new();
        for file in self.names[path].possible(window) {
            match (file, found) {
                (None, None) => return,
                (None, Some(_)) => reasons.push("it exists".to_owned()),
                (Some(file), None) => reasons.push(format!("file {file} is missing")),
                (Some(file), Some(found)) => {
                    match difference(&Vec::from_iter(self.files[*file].possible(window)), found) {
                        Some(reason) => reasons.push(format!("file {file} {reason}")),
                        None => return,
                    }
                }
            }
        }
        panic!("{path} is wrong: {}; {window:?}", reasons.join(", or "));
    }
}

/// Neither a read nor a write-back is atomic, so each byte may come from any of the versions.
fn difference(versions: &[&Bytes], found: &[u8]) -> Option<String> {
    const BLOCK: usize = 512;
    if versions.iter().any(|version| **version == found) {
        return None;
    }
    let sizes: Vec<usize> = versions.iter().map(|version| version.len()).collect();
    if sizes.iter().all(|size| *size < found.len()) || sizes.iter().all(|size| *size > found.len()) {
        return Some(format!("has {} bytes, and not {sizes:?}", found.len()));
    }
    let blocks = (0..found.len()).step_by(BLOCK).map(|at| at..found.len().min(at + BLOCK));
    let mixed =
        blocks.filter(|block| !versions.iter().any(|version| version.get(block.clone()) == found.get(block.clone())));
    let mut wrong =
        mixed.flatten().filter(|at| !versions.iter().any(|version| *version.get(*at).unwrap_or(&0) == found[*at]));
    let first = wrong.next()?;
    Some(format!(
        "has wrong bytes from {first} ({}) to {}; its sizes are {sizes:?}",
        found[first],
        wrong.next_back().unwrap_or(first)
    ))
}
