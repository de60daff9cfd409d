//! Identifiers. Every id is a newtype over an integer, and its bit layout is defined only here.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limits;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty), $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id!(
    /// A storage host: one `forebayd`, one failure domain.
    HostId(u32),
    "host-"
);
id!(
    /// A drive of a host, unique in the cluster and never reused.
    DriveId(u32),
    "drive-"
);
id!(
    /// A placement group: an ordered list of k+m drives in distinct failure domains.
    PgId(u32),
    "pg-"
);
id!(
    /// A metadata shard: a slice of the namespace with a log of its own. At most [`limits::MAX_SHARDS`] exist.
    ShardId(u16),
    "shard-"
);
id!(
    /// A filesystem of the cluster: a root directory and a policy. Every metadata key carries it.
    FsId(u32),
    "fs-"
);
id!(
    /// A cold tier attached to a filesystem.
    TierId(u32),
    "tier-"
);
id!(
    /// The version of the cluster map. Every request and reply carries the sender's.
    Epoch(u64),
    "epoch-"
);
id!(
    /// One client's registration with the cluster. Never reused.
    SessionId(u64),
    "session-"
);

impl SessionId {
    const NUMBER_BITS: u32 = 40;

    /// The session with this number that a credential has opened. Credential 0 is the cluster key.
    pub fn of_credential(credential: u32, number: u64) -> Self {
        Self(u64::from(credential) << Self::NUMBER_BITS | number)
    }

    /// The id of the credential that opened the session; 0 for the cluster key.
    pub fn credential(self) -> u32 {
        (self.0 >> Self::NUMBER_BITS) as u32
    }

    /// Its place in the order in which the cluster has opened sessions.
    pub fn number(self) -> u64 {
        self.0 & ((1 << Self::NUMBER_BITS) - 1)
    }
}

impl FsId {
    /// The ids above this one are those of snapshots, clones in progress and restores, drawn from one counter.
    pub const FIRST_SNAPSHOT: Self = Self(1 << 31);

    /// Whether this is the id of a snapshot.
    pub fn is_snapshot(self) -> bool {
        self.0 >> 30 == 2
    }

    /// A snapshot's id as users see it.
    pub fn snapshot_number(self) -> u32 {
        self.0 & ((1 << 30) - 1)
    }

    /// The id under which the old versions of this filesystem's extents are stored.
    #[must_use]
    pub fn history(self) -> Self {
        Self(self.0 | (3 << 30))
    }

    /// Whether this is the [`Self::history`] of a filesystem.
    pub fn is_history(self) -> bool {
        self.0 >> 30 == 3
    }
}

impl Epoch {
    /// The epoch after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A position in the log of a metadata shard.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default, Debug)]
pub struct LogPosition {
    /// Index of an entry, from 1; 0 for the position before the first.
    pub index: u64,
    /// The term the entry was proposed in.
    pub term: u64,
}

/// An inode number within a filesystem. The low [`limits::SHARD_BITS`] bits identify the metadata shard that holds the
/// inode. The rest is that shard's counter, which starts at 1, so no inode number is zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
#[serde(transparent)]
pub struct InodeId(pub u64);

impl InodeId {
    /// The inode that is the `counter`-th allocated by `shard`.
    pub fn new(shard: ShardId, counter: u64) -> Self {
        Self((counter << limits::SHARD_BITS) | u64::from(shard.0))
    }

    /// The root directory of every filesystem: the first inode of shard 0.
    pub const ROOT: Self = Self(1 << limits::SHARD_BITS);

    /// No inode has this number. A revocation of it asks a client to flush everything, for a snapshot.
    pub const FLUSH: Self = Self(0);

    /// The metadata shard that holds this inode.
    pub fn shard(self) -> ShardId {
        ShardId((self.0 & ((1 << limits::SHARD_BITS) - 1)) as u16)
    }

    /// The shard's counter value this inode was allocated with.
    pub fn counter(self) -> u64 {
        self.0 >> limits::SHARD_BITS
    }
}

impl fmt::Display for InodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ino-{}", self.0)
    }
}

impl fmt::Debug for InodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A stripe's erasure code: `data` chunks of user data and `parity` chunks. Any `data` chunks can rebuild the rest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Geometry {
    /// Number of data chunks, k, at least 1.
    pub data: u8,
    /// Number of parity chunks, m; 0 means no redundancy.
    pub parity: u8,
}

impl Geometry {
    /// k+m: chunks in a stripe, and drives in a placement group.
    pub fn width(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }

    /// Chunks that must be durable before a stripe may be committed: k+1, or k without parity.
    pub fn write_quorum(self) -> usize {
        usize::from(self.data) + usize::from(self.parity.min(1))
    }
}

impl fmt::Display for Geometry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl fmt::Debug for Geometry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Geometry {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        let bad = || format!("erasure code '{s}' is not of the form K+M, as in 4+2 (K from 1 to 32, M from 0 to 8)");
        let (k, m) = s.split_once('+').ok_or_else(bad)?;
        let data: u8 = k.trim().parse().map_err(|_| bad())?;
        let parity: u8 = m.trim().parse().map_err(|_| bad())?;
        if !(1..=32).contains(&data) || parity > 8 {
            return Err(bad());
        }
        Ok(Self { data, parity })
    }
}

/// The expected lifetime of a stripe's data. Drives fill separate segments per class, so that data that is deleted
/// together is stored together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Default)]
#[repr(u8)]
pub enum LifetimeClass {
    /// A job's scratch data, deleted when the job's references end.
    Job = 0,
    /// A dataset recalled from a cold tier, deleted when it is evicted.
    Dataset = 1,
    /// Everything else.
    #[default]
    LongLived = 2,
}

impl LifetimeClass {
    /// All classes, in numeric order.
    pub const ALL: [Self; 3] = [Self::Job, Self::Dataset, Self::LongLived];

    /// The class with this number, if any.
    pub fn from_u8(n: u8) -> Option<Self> {
        Self::ALL.get(usize::from(n)).copied()
    }
}

/// Identifies a stripe. The id encodes the stripe's location, so finding it needs no lookup table.
///
/// Bits 127..96 are the placement group, 95..80 the metadata shard that allocated it, 79..72 the lifetime class, and
/// 63..0 the shard's sequence number (starting at 1). If bit 71 is set, bits 70..48 are the [tag](Self::tag) instead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StripeId(pub u128);

impl StripeId {
    /// Packs a stripe id.
    pub fn new(pg: PgId, shard: ShardId, class: LifetimeClass, sequence: u64) -> Self {
        Self(
            (u128::from(pg.0) << 96)
                | (u128::from(shard.0) << 80)
                | (u128::from(class as u8) << 72)
                | u128::from(sequence),
        )
    }

    /// The placement group whose drives hold the stripe's chunks.
    pub fn pg(self) -> PgId {
        PgId((self.0 >> 96) as u32)
    }

    /// The metadata shard that allocated the stripe and accounts for its live bytes.
    pub fn shard(self) -> ShardId {
        ShardId((self.0 >> 80) as u16)
    }

    /// The lifetime class. An unknown class number reads as long-lived.
    pub fn class(self) -> LifetimeClass {
        LifetimeClass::from_u8((self.0 >> 72) as u8).unwrap_or_default()
    }

    /// The shard's sequence number.
    pub fn sequence(self) -> u64 {
        if self.0 & Self::HAS_TAG == 0 { self.0 as u64 } else { self.0 as u64 & ((1 << 48) - 1) }
    }

    const HAS_TAG: u128 = 1 << 71;

    /// The highest tag.
    pub const MAX_TAG: u32 = (1 << 23) - 1;

    /// The id of the filesystem that the stripe was allocated for; 0 if that was before cluster level 3.
    pub fn tag(self) -> u32 {
        if self.0 & Self::HAS_TAG == 0 { 0 } else { (self.0 >> 48) as u32 & Self::MAX_TAG }
    }

    /// This untagged id with the tag of a filesystem.
    #[must_use]
    pub fn tagged(self, fs: FsId) -> Self {
        match fs.0 & Self::MAX_TAG {
            0 => self,
            tag => Self(self.0 | Self::HAS_TAG | u128::from(tag) << 48),
        }
    }

    /// Sixteen bytes, big-endian, so that byte order is id order.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Display for StripeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stripe-{}.{}.{}", self.pg().0, self.shard().0, self.sequence())
    }
}

impl fmt::Debug for StripeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uniquely identifies a mutation. A retry carries the same id and gets the original reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct OpId {
    /// The requesting session.
    pub session: SessionId,
    /// That session's own number for the mutation, never reused within the session, starting at 1.
    pub sequence: u64,
}

/// Sixteen random bytes that identify a cluster, a drive or a transfer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    /// The all-zero id, which a drive carries before it belongs to a cluster.
    pub const NIL: Self = Self([0; 16]);
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Uuid {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, Self::Err> {
        let bad = || format!("'{s}' is not 32 hexadecimal digits");
        if s.len() != 32 || !s.is_ascii() {
            return Err(bad());
        }
        let mut out = [0; 16];
        for (i, byte) in out.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&s[2 * i..2 * i + 2], 16).map_err(|_| bad())?;
        }
        Ok(Self(out))
    }
}

/// Identifies a tier task (import, recall, evict, export). The requester chooses it, and a second request with the same
/// id joins the running task instead of starting another.
pub type TaskId = Uuid;

#[cfg(test)]
#[path = "ids_tests.rs"]
mod tests;
