//! The rows of the tables in [`crate::key`], and their encoding ([`forebay_wire::stored`]).
//!
//! A row is decoded by its version byte and always encoded in the current version, so old rows are converted when they
//! next change. `docs/internals/formats.md` says how to change a row type.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::{
    Acl, Attr, DriveId, Epoch, FileKind, Geometry, InodeId, LifetimeClass, Location, OpId, SessionId, ShardId, Space,
    Timestamp,
};
use forebay_wire::meta::dedup::{DedupTotals, Hint};
use forebay_wire::meta::{Loan, MetaReply, QuotaState, TxnId};
use forebay_wire::stored::{self, Extensions, FormatError, Tag};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::data::reservation::Reservation;
use crate::error::ShardError;
use crate::leader::lock::LostLockMark;
use crate::namespace::split::Names;
use crate::quota::BudgetRecord;
use crate::snapshot::SnapshotState;
use crate::txn::{Plan, Round};

/// The inode is frozen. It has no value.
const FROZEN: Tag = Tag::required(1);
/// The inode has reserved ranges. The value is a [`Reservation`].
const RESERVED: Tag = Tag::required(2);
/// The files that a session's mark of lost locks is limited to.
const DISPLACED_FROM: Tag = Tag::optional(1);

/// A type that is stored as a row. Each has golden bytes in `record_tests.rs`.
pub(crate) trait Record: Serialize + DeserializeOwned {
    /// The first byte of rows written now. All row types started at 14.
    const VERSION: u8 = 14;

    /// The extensions to write after the body.
    fn extensions(&self) -> Extensions {
        Extensions::default()
    }

    /// Takes in the extensions read after the body. A type that could not write them back refuses them.
    fn set_extensions(&mut self, extensions: Extensions) -> Result<(), FormatError> {
        if extensions == Extensions::default() {
            return Ok(());
        }
        Err(FormatError::Corrupt("bytes follow the body".into()))
    }

    /// Decodes what follows a version byte other than [`Self::VERSION`]. A type that raises its version decodes each
    /// earlier one here.
    fn decode_other(version: u8, _rest: &[u8]) -> Result<Self, FormatError> {
        Err(FormatError::Version(version))
    }
}

impl Record for BudgetRecord {}
impl Record for Bytes {}
impl Record for CookieRecord {}
impl Record for Counters {}
impl Record for DedupTotals {}
impl Record for Dentry {}
impl Record for ExtentRecord {}
impl Record for Hint {}
impl Record for Loan {}
impl Record for MetaReply {}
impl Record for MovedRecord {}
impl Record for QuotaState {}
impl Record for FragmentedRecord {}
impl Record for ReplyRecord {}
impl Record for SlotRecord {}
impl Record for SnapshotState {}
impl Record for Space {}
impl Record for StripeRecord {}
impl Record for TxnId {}
impl Record for TxnRecord {}

impl Record for SessionRecord {
    fn extensions(&self) -> Extensions {
        let mut extensions = self.unknown_extensions.clone();
        if !self.displaced_from.is_empty() {
            extensions.set(DISPLACED_FROM, forebay_wire::encode(&self.displaced_from).into());
        }
        extensions
    }

    fn set_extensions(&mut self, mut extensions: Extensions) -> Result<(), FormatError> {
        if let Some(value) = extensions.take(DISPLACED_FROM) {
            self.displaced_from =
                forebay_wire::decode(&value).map_err(|error| FormatError::Corrupt(error.to_string()))?;
        }
        self.unknown_extensions = extensions.into_unknown()?;
        Ok(())
    }
}

impl Record for Inode {
    fn extensions(&self) -> Extensions {
        let mut extensions = self.unknown_extensions.clone();
        if self.frozen {
            extensions.set(FROZEN, Bytes::new());
        }
        if !self.reservation.is_empty() {
            extensions.set(RESERVED, forebay_wire::encode(&self.reservation).into());
        }
        extensions
    }

    fn set_extensions(&mut self, mut extensions: Extensions) -> Result<(), FormatError> {
        self.frozen = extensions.take(FROZEN).is_some();
        if let Some(value) = extensions.take(RESERVED) {
            self.reservation = forebay_wire::decode(&value).map_err(|error| FormatError::Corrupt(error.to_string()))?;
        }
        self.unknown_extensions = extensions.into_unknown()?;
        Ok(())
    }
}

pub(crate) fn encode<T: Record>(value: &T) -> Vec<u8> {
    stored::encode(T::VERSION, value, &value.extensions())
}

pub(crate) fn decode<T: Record>(what: &'static str, bytes: &[u8]) -> Result<T, ShardError> {
    let decoded = stored::split_version(bytes).and_then(|(version, rest)| {
        if version != T::VERSION {
            return T::decode_other(version, rest);
        }
        let (mut value, extensions) = stored::decode_body::<T>(rest)?;
        value.set_extensions(extensions).map(|()| value)
    });
    decoded.map_err(|error| ShardError::unreadable(what, error))
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Inode {
    pub attr: Attr,
    pub class: LifetimeClass,
    /// For a directory, its parent (itself for a root). For other inodes, the directory they were created in.
    pub parent: InodeId,
    /// Directories: the cookie of the next name.
    pub next_cookie: u64,
    /// Directories: the transaction that is removing it.
    pub dying: Option<TxnId>,
    /// Symlinks: the target.
    pub target: Bytes,
    /// The ACL, if the mode alone cannot express it. Its owner, mask and other bits equal the mode's.
    pub acl: Option<Box<Acl>>,
    /// Directories: the default ACL, which new inodes in them inherit.
    pub default_acl: Option<Box<Acl>>,
    /// Whether the inode may be linked although it has no name, as for `O_TMPFILE`.
    pub linkable: bool,
    /// The directory whose quota the inode counts against. It equals the parent's, except in the quota directory
    /// itself.
    pub quota_dir: Option<InodeId>,
    /// Directories: whether it is unsplit, split, or a partition.
    pub names: Names,
    /// The number of extents.
    pub extents: u64,
    /// Whether its only extent is known to be inline and at offset 0, so that it can be deleted without being read.
    pub inline: bool,
    /// Whether it is listed as [fragmented](crate::data::ragged).
    pub ragged: bool,
    /// The size of its `listxattr` result, in which each name ends in a NUL.
    pub xattr_list_bytes: u32,
    /// Whether it belongs to a frozen dataset. Stored as the extension [`FROZEN`].
    #[serde(skip)]
    pub frozen: bool,
    /// What `fallocate` has reserved. Stored as the extension [`RESERVED`].
    #[serde(skip)]
    pub reservation: Reservation,
    /// Optional extensions that a later version has written; they are written back unchanged.
    #[serde(skip)]
    pub unknown_extensions: Extensions,
}

impl Inode {
    pub fn is_dir(&self) -> bool {
        self.attr.kind == FileKind::Directory
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Dentry {
    pub ino: InodeId,
    pub kind: FileKind,
    pub cookie: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct CookieRecord {
    pub name: Bytes,
    pub ino: InodeId,
    pub kind: FileKind,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct ExtentRecord {
    pub len: u64,
    pub location: Location,
}

/// A file that is listed as [fragmented](crate::data::ragged).
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct FragmentedRecord {
    /// Its extent count after the last defragmentation; 0 if none has been tried.
    pub packed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Counters {
    /// The counter of the next inode number. Counter 1 is reserved for roots.
    pub inode: u64,
    pub stripe: u64,
    pub txn: u64,
    /// No transaction below this number is running.
    pub oldest_txn: u64,
    /// The number of running transactions.
    pub active_txns: u32,
}

impl Default for Counters {
    fn default() -> Self {
        Self { inode: 2, stripe: 1, txn: 1, oldest_txn: 1, active_txns: 0 }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum StripeState {
    /// Allocated, not committed.
    Allocated,
    /// Durable, and referenced by at least one extent or by another shard.
    Live,
    /// Unreferenced; may be erased from this time on.
    Garbage(Timestamp),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct StripeRecord {
    pub session: SessionId,
    pub geometry: Geometry,
    pub state: StripeState,
    /// Set by the first commit.
    pub chunk_bytes: u32,
    pub live_bytes: u64,
    /// One bit per chunk that is not proven to be on its slot's drive. Set by the first commit.
    pub missing: u64,
    /// The number of [cross-shard references](crate::data::loans) to it recorded here.
    pub loans: u32,
}

/// The mark of a stripe that data was [moved](crate::data::moved) out of.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct MovedRecord {
    pub shards: BTreeSet<ShardId>,
}

/// The current drive of a placement group slot that was reassigned.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct SlotRecord {
    pub drive: DriveId,
    /// The epoch in which the slot was assigned to the drive.
    pub since: Epoch,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct SessionRecord {
    pub ended: bool,
    /// Whether it may have leases.
    pub joined: bool,
    pub acknowledged_below: u64,
    /// The number of the mark saying that it may have lost locks without knowing it; 0 if there is no mark.
    pub displaced: u64,
    /// That mark's files. Stored as the extension [`DISPLACED_FROM`].
    #[serde(skip)]
    pub displaced_from: BTreeSet<InodeId>,
    #[serde(skip)]
    pub unknown_extensions: Extensions,
}

impl SessionRecord {
    pub fn mark(&self) -> LostLockMark {
        LostLockMark { number: self.displaced, files: self.displaced_from.clone() }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum ReplyRecord {
    Done(MetaReply),
    Pending(u64),
}

/// A transaction this shard drives, with the steps it waits for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct TxnRecord {
    /// The mutation that waits for it, if any.
    pub client: Option<OpId>,
    pub plan: Plan,
    pub round: Round,
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
