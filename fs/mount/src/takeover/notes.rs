//! The mount's own records in the [journal](crate::journal): what the kernel or a job relies on, and the cluster cannot tell.
//!
//! Each table keeps the [`Record`] of an item beside it, and adds it before the reply that makes the kernel rely on it. A new
//! record is added before the one that it replaces is dropped, and the later of two counts.

use std::collections::BTreeMap;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{Filesystem, Notes};
use forebay_control::node::IoLimit;
use forebay_direct::{Record, monotonic_ns};
use forebay_fuse::abi::NodeId;
use forebay_types::{Cred, Errno, InodeId};
use serde::{Deserialize, Serialize};

use crate::restart::state::{SavedDetach, SavedJob, SavedPlace, SavedSnapshotNode, SavedWriter};

static NOTES: OnceLock<Notes> = OnceLock::new();
static ARE_KEPT: AtomicBool = AtomicBool::new(false);

#[derive(Serialize, Deserialize)]
pub(crate) enum Note {
    /// The daemon has not begun to end the mount.
    Serving,
    /// The guard needs this one without a takeover too.
    Open(InodeId, u64, OpenHandle),
    Listing {
        is_snapshot: bool,
        handle: u64,
        cred: Cred,
    },
    /// The record's data is the copy of a page, or empty for zeros.
    Page {
        ino: InodeId,
        offset: u64,
    },
    HandleError {
        handle: u64,
        errno: Errno,
    },
    InodeError {
        ino: InodeId,
        errno: Errno,
    },
    UnreportedLoss,
    /// A checkpoint's writer has died, and its file is not marked yet.
    DeadWriter(SavedWriter),
    SnapshotNode(SavedSnapshotNode),
    Place {
        is_read_only: bool,
        place: SavedPlace,
    },
    /// A copy for passthrough.
    Copy {
        ino: InodeId,
        bytes: u64,
        backing: u32,
    },
    Job(SavedJob),
    JobError {
        job: u32,
        is_loss: bool,
        text: String,
    },
    Flushing(SavedDetach),
    Limit(IoLimit),
    /// The requests that earlier daemons have run, and that the kernel may still resend.
    Completed(Vec<(u64, Option<InodeId>)>),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OpenHandle {
    pub access: i32,
    pub appends: bool,
    /// Whether it writes with direct I/O.
    pub is_direct: bool,
    /// Whether it uses passthrough.
    pub by_copy: bool,
}

/// Starts keeping notes in the journal of `fs`. Without `for_takeover`, only those of open files are kept.
pub(crate) fn start(fs: &Filesystem, for_takeover: bool) {
    NOTES.get_or_init(|| fs.notes());
    ARE_KEPT.store(for_takeover, Relaxed);
}

/// Call it if the kernel turns out not to resend requests.
pub(crate) fn stop() {
    ARE_KEPT.store(false, Relaxed);
}

/// Whether a successor can take this process's mount over.
pub(crate) fn are_kept() -> bool {
    ARE_KEPT.load(Relaxed)
}

/// Adds a note, which stays until the result is dropped.
pub(crate) fn keep(note: impl FnOnce() -> Note) -> Option<Record> {
    keep_with(note, &mut Bytes::new())
}

/// Also replaces `data` with the journal's copy.
pub(crate) fn keep_with(note: impl FnOnce() -> Note, data: &mut Bytes) -> Option<Record> {
    are_kept().then(|| NOTES.get()?.add(forebay_wire::encode(&note()).into(), data)).flatten()
}

pub(crate) fn keep_open(ino: InodeId, handle: u64, open: OpenHandle) -> Option<Record> {
    let notes = NOTES.get().filter(|_| are_kept() || open.writes())?;
    notes.add(forebay_wire::encode(&Note::Open(ino, handle, open)).into(), &mut Bytes::new())
}

/// Records a timeout that is about to be sent to the kernel: that of a node's attributes, or without `node` that of a dentry.
pub(crate) fn timeout_sent(node: Option<NodeId>, timeout: Duration) -> Duration {
    if let Some(journal) = crate::journal::get().filter(|_| are_kept() && !timeout.is_zero()) {
        let until_ns = monotonic_ns() + timeout.as_nanos() as u64;
        match node {
            Some(node) => journal.deadlines().add_with_key(node.0, until_ns),
            None => journal.deadlines().add(until_ns),
        }
    }
    timeout
}

impl OpenHandle {
    pub fn writes(self) -> bool {
        self.access != nix::libc::O_RDONLY
    }
}

/// The notes of a killed daemon. An array has one item for the live or outer mount, and one for the other.
#[derive(Default)]
pub(crate) struct Noted {
    pub(super) is_serving: bool,
    pub(super) has_unreported_loss: bool,
    pub(super) files: BTreeMap<InodeId, BTreeMap<u64, OpenHandle>>,
    pub(super) listings: [BTreeMap<u64, Cred>; 2],
    pub(super) pages: BTreeMap<InodeId, BTreeMap<u64, Bytes>>,
    pub(super) handle_errors: BTreeMap<u64, Errno>,
    pub(super) inode_errors: BTreeMap<InodeId, Errno>,
    pub(super) dead_writers: BTreeMap<u64, SavedWriter>,
    pub(super) snapshot_nodes: BTreeMap<u64, SavedSnapshotNode>,
    pub(super) places: [BTreeMap<u64, SavedPlace>; 2],
    pub(super) copies: Vec<(InodeId, u64, u32)>,
    pub(super) jobs: BTreeMap<u32, SavedJob>,
    pub(super) job_errors: BTreeMap<(u32, bool), String>,
    pub(super) flushing: Vec<SavedDetach>,
    pub(super) limits: Vec<IoLimit>,
    pub(super) completed: Vec<(u64, Option<InodeId>)>,
}

impl Noted {
    pub fn read(notes: &[(Bytes, Bytes)]) -> io::Result<Self> {
        let mut all = Self::default();
        for (head, data) in notes {
            all.add(forebay_wire::decode(head).map_err(io::Error::other)?, data);
        }
        Ok(all)
    }

    fn add(&mut self, note: Note, data: &Bytes) {
        match note {
            Note::Serving => self.is_serving = true,
            Note::Open(ino, handle, open) => drop(self.files.entry(ino).or_default().insert(handle, open)),
            Note::Listing { is_snapshot, handle, cred } => {
                drop(self.listings[usize::from(is_snapshot)].insert(handle, cred))
            }
            Note::Page { ino, offset } => drop(self.pages.entry(ino).or_default().insert(offset, data.clone())),
            Note::HandleError { handle, errno } => drop(self.handle_errors.insert(handle, errno)),
            Note::InodeError { ino, errno } => drop(self.inode_errors.insert(ino, errno)),
            Note::UnreportedLoss => self.has_unreported_loss = true,
            Note::DeadWriter(writer) => drop(self.dead_writers.insert(writer.handle, writer)),
            Note::SnapshotNode(node) => drop(self.snapshot_nodes.insert(node.node, node)),
            Note::Place { is_read_only, place } => {
                drop(self.places[usize::from(is_read_only)].insert(place.node, place))
            }
            Note::Copy { ino, bytes, backing } => self.copies.push((ino, bytes, backing)),
            Note::Job(job) => drop(self.jobs.insert(job.job, job)),
            Note::JobError { job, is_loss, text } => drop(self.job_errors.insert((job, is_loss), text)),
            Note::Flushing(detach) => self.flushing.push(detach),
            Note::Limit(limit) => self.limits.push(limit),
            Note::Completed(requests) => self.completed.extend(requests),
        }
    }

    /// The file of each open handle, and whether that can write.
    pub fn opens(&self) -> impl Iterator<Item = (InodeId, bool)> {
        self.files.iter().flat_map(|(ino, handles)| handles.values().map(|open| (*ino, open.writes())))
    }

    /// The files that programs were writing, except to append.
    pub fn unfinished_files(&self) -> impl Iterator<Item = InodeId> {
        let is_unfinished = |handles: &BTreeMap<_, OpenHandle>| handles.values().any(|it| it.writes() && !it.appends);
        self.files.iter().filter(move |(_, handles)| is_unfinished(handles)).map(|(ino, _)| *ino)
    }
}
