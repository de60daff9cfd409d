//! The catalog of filesystem snapshots, which the cluster group stores, and the requests that change it.

use forebay_types::FsId;
use serde::{Deserialize, Serialize};

/// The directory in a filesystem's root under which mounts show its snapshots.
pub const DIRECTORY: &str = ".snapshots";

/// The stage of a snapshot's life.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotState {
    /// Its cut is queued or running.
    Creating,
    /// It can be read.
    Ready,
    /// The shards are freeing what it holds. Its name can be used again.
    Deleting,
}

/// A snapshot.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SnapshotEntry {
    /// The filesystem id under which shards serve it.
    pub id: FsId,
    /// The filesystem that it is of.
    pub fs: FsId,
    pub name: String,
    /// When it was requested, in seconds since 1970.
    pub time_s: i64,
    pub state: SnapshotState,
    /// The schedule that took it, if any.
    pub schedule: Option<String>,
}

/// A rule that takes snapshots at an interval and deletes the old ones.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Schedule {
    pub fs: FsId,
    /// Its name, with which the names of its snapshots begin.
    pub name: String,
    /// The interval in seconds, at least 1.
    pub every_s: u64,
    /// How many of its snapshots to keep, at least 1.
    pub keep: u32,
}

/// A running clone or restore.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct CopyJob {
    /// Its id, from the same counter as those of snapshots.
    pub id: FsId,
    /// The source.
    pub snapshot: FsId,
    /// The filesystem that it writes.
    pub into: FsId,
}

impl CopyJob {
    /// The job that a recovery adds for each filesystem. It has no source of its own, and finishes the
    /// copies that only some shards have made.
    pub fn catch_up(id: FsId, into: FsId) -> Self {
        Self { id, snapshot: FsId(0), into }
    }

    /// Whether [`Self::catch_up`] has made it.
    pub fn is_catch_up(&self) -> bool {
        self.snapshot == FsId(0)
    }
}

/// The catalog, or the part of it that concerns one filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SnapshotCatalog {
    /// The snapshots, by id.
    pub snapshots: Vec<SnapshotEntry>,
    pub schedules: Vec<Schedule>,
    /// The running clones and restores.
    pub copies: Vec<CopyJob>,
    /// Snapshots, each with a job that holds it. At most 8 jobs per snapshot are listed.
    pub holds: Vec<(FsId, u32)>,
    /// The last 16 cuts that this leader gave up, each with the reason.
    pub failures: Vec<(FsId, String)>,
}

/// An administrator's change to the catalog. The reply comes before the shards have done the work.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotAdmin {
    /// Take a snapshot.
    Create {
        fs: FsId,
        /// The snapshot's name.
        name: String,
    },
    /// Delete a snapshot.
    Delete {
        /// The snapshot.
        id: FsId,
        /// Delete it even if jobs hold it.
        force: bool,
    },
    /// Return a filesystem that no client uses to the state of one of its snapshots.
    Restore {
        /// The snapshot.
        id: FsId,
    },
    /// Create a filesystem with the contents of a snapshot.
    Clone {
        /// The snapshot.
        id: FsId,
        /// The new filesystem's name.
        name: String,
    },
    /// Add or replace a schedule.
    SetSchedule(Schedule),
    /// Remove a schedule. Its snapshots stay.
    RemoveSchedule {
        fs: FsId,
        /// The schedule's name.
        name: String,
    },
}

/// An idempotent change to the catalog. Only hosts may send those other than `Hold` and `Release`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SnapshotNote {
    /// Protect a snapshot from deletion while a job needs it. Fails with `NotFound` unless it is ready.
    Hold {
        /// The snapshot.
        id: FsId,
        /// The Slurm job.
        job: u32,
    },
    /// End a hold, if it exists.
    Release {
        /// The snapshot.
        id: FsId,
        /// The Slurm job.
        job: u32,
    },
    /// Every shard has cut and resumed.
    Taken {
        /// The snapshot.
        id: FsId,
    },
    /// The cut was given up.
    Failed {
        /// The snapshot.
        id: FsId,
        /// Why.
        reason: String,
    },
    /// Every shard has freed what the snapshot held.
    Dropped {
        /// The snapshot.
        id: FsId,
    },
    /// Every shard has finished a clone or restore, and resumed.
    Copied {
        /// The copy.
        id: FsId,
    },
}
