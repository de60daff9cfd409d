//! The state that one program of a mount hands to the next: what the kernel or a job relies on, and the cluster cannot tell.
//!
//! It is a [stored record](forebay_wire::stored), and so positional. A release that changes it raises [`VERSION`], and goes on
//! reading the version of the release before it. Descriptors are numbers in the [handover](super::exec).

use std::ffi::OsStr;
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::SavedSession;
use forebay_control::node::{IoLimit, PathBytes};
pub(super) use forebay_direct::monotonic_ns as now_ns;
use forebay_types::{Attr, Cred, Errno, FsId, InodeId};
use forebay_wire::stored::{self, Extensions, FormatError};
use serde::{Deserialize, Serialize};

use crate::checkpoints::Watched;
use crate::datasets::Place;
use crate::fuse::write_errors::Call;
use crate::takeover::Lineage;

pub(super) const VERSION: u8 = 1;

#[derive(Serialize, Deserialize)]
pub(crate) struct Saved {
    /// When the pause began and when this was saved, by [`now_ns`].
    pub paused_at_ns: u64,
    pub saved_at_ns: u64,
    pub session: SavedSession,
    pub lineage: Lineage,
    /// The directory at the top of the mount.
    pub root: InodeId,
    pub is_rule_read_only: bool,
    pub main: SavedMain,
    /// The dataset mount, or why there is none.
    pub datasets: Result<SavedDatasets, String>,
    /// The file of the read cache. Its contents are not used again.
    pub read_cache: Option<RawFd>,
    pub node: Option<(SavedListener, SavedJobs)>,
    pub restart_socket: Option<SavedListener>,
    pub io_limits: Vec<IoLimit>,
}

/// A path, which need not be UTF-8.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedPath(Bytes);

impl SavedPath {
    pub fn of(path: &Path) -> Self {
        Self(Bytes::copy_from_slice(path.as_os_str().as_bytes()))
    }

    pub fn path(&self) -> PathBuf {
        OsStr::from_bytes(&self.0).into()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedListener {
    pub descriptor: RawFd,
    pub path: SavedPath,
    pub inode: u64,
}

/// A FUSE connection: its line of the mount table, what INIT has negotiated, and its lanes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedConnection {
    pub device: String,
    pub root: SavedPath,
    pub read_only: bool,
    pub no_exec: bool,
    pub mountpoint: SavedPath,
    pub fstype: String,
    pub source: String,
    pub kernel_minor: u32,
    pub flags: u64,
    pub write_bytes: u32,
    pub expires_names: bool,
    pub can_resend: bool,
    pub lanes: Vec<RawFd>,
    /// The lane and the bytes of each request that waits for a lock.
    pub lock_waits: Vec<(u64, Bytes)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedMain {
    pub connection: SavedConnection,
    pub files: Vec<SavedFile>,
    /// The handles that write with direct I/O.
    pub appenders: Vec<(InodeId, u64)>,
    pub mapped: Vec<SavedMappedFile>,
    pub write_errors: SavedWriteErrors,
    pub writers: Vec<SavedWriter>,
    pub listings: SavedListings,
    pub directories: SavedDirectories,
    pub snapshots: SavedSnapshots,
    pub passthrough: Option<SavedPassthrough>,
    /// Whether the kernel may have stale pages of closed files, which a killed daemon has given it.
    pub has_unknown_pages: bool,
    /// The requests that a killed daemon has run, each with the inode that it has created.
    pub completed: Vec<(u64, Option<InodeId>)>,
}

/// An open file.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub ino: InodeId,
    /// Each handle and its access mode.
    pub handles: Vec<(u64, i32)>,
    /// The kernel has no page from here on.
    pub uncached_from: u64,
}

/// A file that is open for reading and writing.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedMappedFile {
    pub ino: InodeId,
    pub handles: Vec<u64>,
    /// `None` if that is not known.
    pub is_mapped: Option<bool>,
    /// The copies of the kernel's pages, by offset. An empty one is all zeros.
    pub pages: Vec<(u64, Bytes)>,
}

/// The last call that has reported a handle's error to each process.
pub(crate) type Reported = Vec<(u32, Call)>;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedWriteErrors {
    pub by_handle: Vec<(u64, Errno, Reported)>,
    pub by_inode: Vec<(InodeId, Errno)>,
}

/// A handle that may belong to a [checkpoint](crate::checkpoints).
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedWriter {
    pub handle: u64,
    pub writer: Option<(u32, u32)>,
    pub affected: Vec<Watched>,
}

/// The open directories, each with its opener's credentials.
pub(crate) type SavedListings = Vec<(u64, Cred)>;

/// The directories that the kernel has cached.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedDirectories {
    pub known: Vec<SavedDirectory>,
    /// A parent, a name and the directory there.
    pub names: Vec<(InodeId, Bytes, InodeId)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedDirectory {
    pub ino: InodeId,
    pub parent: Option<InodeId>,
    pub lookups: u64,
    pub attr: Option<Attr>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedSnapshots {
    pub last_node: u64,
    pub nodes: Vec<SavedSnapshotNode>,
    pub listings: SavedListings,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedSnapshotNode {
    pub node: u64,
    pub snapshot: FsId,
    pub ino: InodeId,
    pub lookups: u64,
    pub has_xattrs: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedPassthrough {
    /// Each copy's file, its bytes and its backing id, least recently used first.
    pub copies: Vec<(InodeId, u64, u32)>,
    /// Each open file, its number of opens, and whether they use its copy.
    pub open: Vec<(InodeId, u32, bool)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedDatasets {
    /// The outer mount, and the read-only one.
    pub mounts: [(SavedConnection, SavedPlaces); 2],
    pub created: bool,
    /// The jobs that stream a dataset, each with its user.
    pub streaming: Vec<(u32, u32)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedPlaces {
    pub allocated: u64,
    pub nodes: Vec<SavedPlace>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedPlace {
    pub node: u64,
    /// Its parent, name and inode.
    pub path: (u64, Bytes, InodeId),
    pub place: Place,
    pub lookups: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedJobs {
    /// The bytes moved since the mount began.
    pub bytes: PathBytes,
    pub attached: Vec<SavedJob>,
    pub flushing: Vec<SavedDetach>,
}

/// A job whose Epilog has not waited for its flush.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedDetach {
    pub job: u32,
    pub restart: u32,
    pub node: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SavedJob {
    pub job: u32,
    pub checkpoints: Watched,
    pub start: PathBytes,
    pub main_mount_reason: Option<String>,
    pub failed_call: Option<String>,
    pub loss: Option<String>,
}

pub(super) fn since(time_ns: u64) -> Duration {
    Duration::from_nanos(now_ns().saturating_sub(time_ns))
}

/// Fails unless [`decode`] reads this version.
pub(super) fn check_version(version: u8) -> Result<(), FormatError> {
    if version == VERSION { Ok(()) } else { Err(FormatError::Version(version)) }
}

pub(crate) fn encode(saved: &Saved) -> Vec<u8> {
    stored::encode(VERSION, saved, &Extensions::default())
}

pub(super) fn decode(bytes: &[u8]) -> Result<Saved, FormatError> {
    stored::decode(VERSION, bytes).map(|(saved, _)| saved)
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
