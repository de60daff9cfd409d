//! Acknowledged work that a client sends after it has lost the leases for it.

use forebay_types::InodeId;
use serde::{Deserialize, Serialize};

use super::LoggedOp;

/// Operations and commits, in the order in which they ran.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Replay {
    /// From when other sessions' changes conflict. The client counts from its current registration, which needs no
    /// common clock. The leader converts that to its own monotonic clock.
    pub since_ms: i64,
    /// The operations.
    pub ops: Vec<ReplayedOp>,
}

/// An operation with what it expects to find.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReplayedOp {
    /// The operation. It commits at most one file.
    pub logged: LoggedOp,
    /// What its names referred to when it ran.
    pub named: Named,
    /// The leader's decision, which every replica follows.
    pub overlap: Overlap,
}

/// The inodes behind the names of a removal or a rename.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Named {
    /// The inode that was renamed.
    pub moved: Option<InodeId>,
    /// The inode that lost its name.
    pub victim: Option<InodeId>,
}

/// How much of an operation meets bytes or attributes that another session has changed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Overlap {
    /// Nothing.
    None,
    /// Some bytes of a commit, or permissions of a new inode, which the leader has removed. The rest is applied.
    Partial,
    /// All of it. It is not applied.
    Whole,
    /// A commit of appended data, which is applied at the file's end. The client marks every such commit, and the leader
    /// takes the mark off if the data can stay where it is.
    Appended,
}

impl ReplayedOp {
    /// An operation that no leader has checked yet.
    pub fn new(logged: LoggedOp, named: Named) -> Self {
        Self { logged, named, overlap: Overlap::None }
    }

    /// Every inode that it creates or changes.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> + use<> {
        self.logged.op.inodes().into_iter().chain(self.logged.ino).chain(self.named.moved).chain(self.named.victim)
    }
}
