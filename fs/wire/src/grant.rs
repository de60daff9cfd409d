//! Grants: the space that a client is promised before it acknowledges a write.
//!
//! The cluster group grants space on the drives, and each shard's leader grants its budgets of quotas and capacities.
//! Every request replaces the session's previous grant, so a repeated request is harmless.

use forebay_types::{InodeId, Owner, SessionId};
use serde::{Deserialize, Serialize};

/// What a client asks for, in bytes of file data.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Demand {
    /// Bytes that it has acknowledged under earlier grants, and has not stored yet. They stay promised.
    pub held_bytes: u64,
    /// A smaller grant is of no use.
    pub need_bytes: u64,
    /// The grant that it would like. With 0 it returns what it has.
    pub want_bytes: u64,
}

/// A request for space on the drives.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SpaceRequest {
    pub session: SessionId,
    /// What it asks for.
    pub demand: Demand,
    /// Bytes that it has stored since its last request, with or without a grant. The drives' reports may still lack them.
    pub stored_bytes: u64,
}

/// The reply to a [`SpaceRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct SpaceGrant {
    /// The granted bytes, in addition to those held.
    pub bytes: u64,
    /// All other promises, which a write without a grant must not use up.
    pub promised_bytes: u64,
    /// Whether `fallocate` has reserved space, to which the same applies.
    pub has_reservations: bool,
    /// Whether drives have yet to report, so that there may be more space shortly.
    pub is_incomplete: bool,
}

/// The owners that a file is charged to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Owners {
    pub uid: u32,
    pub gid: u32,
    /// Its quota directory, if any.
    pub quota_dir: Option<InodeId>,
}

impl Owners {
    /// Each of them, and the filesystem.
    pub fn each(self) -> impl Iterator<Item = Owner> {
        let always = [Owner::User(self.uid), Owner::Group(self.gid), Owner::FILESYSTEM];
        always.into_iter().chain(self.quota_dir.map(Owner::Directory))
    }
}

/// How a write to a file is charged.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Charge {
    /// The file's owners.
    pub owners: Owners,
    /// The directory in which the file was created. For a directory, its parent.
    pub parent: InodeId,
    /// Whether `fallocate` has reserved all the bytes.
    pub is_reserved: bool,
}

/// The quota grant of owners that have no limit on bytes.
pub const UNLIMITED: u64 = u64::MAX;
