//! Inline deduplication: the index of blocks, and the pins that keep a found block's stripes until it is committed.
//!
//! `docs/internals/dedup.md` has the design.

use forebay_types::{Extent, Geometry, StripeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The size of a block, and the alignment of its offset in a file.
pub const BLOCK_BYTES: u64 = 1 << 20;
/// The most hashes or hints in one message.
pub const BLOCKS_PER_MESSAGE: usize = 256;
/// The most extents of one hint.
pub const EXTENTS_PER_HINT: usize = 8;
/// The most stripes that one message pins or unpins.
pub const PINS_PER_MESSAGE: usize = BLOCKS_PER_MESSAGE * EXTENTS_PER_HINT;

/// Which writes of a filesystem share equal blocks.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DedupMode {
    /// None.
    #[default]
    Off,
    /// Those of one user.
    User,
    /// All.
    Filesystem,
}

impl std::fmt::Display for DedupMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::User => "user",
            Self::Filesystem => "filesystem",
        })
    }
}

impl std::str::FromStr for DedupMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        let found = [Self::Off, Self::User, Self::Filesystem].into_iter().find(named);
        found.ok_or_else(|| format!("there is no deduplication mode '{text}': write off, user or filesystem"))
    }
}

/// The keyed hash of a block's data.
pub type BlockHash = [u8; 32];

/// Where a block was once stored. It holds no reference, so its stripes may be dead.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Hint {
    pub hash: BlockHash,
    /// Its parts in order, with offsets from its start.
    pub extents: Vec<Extent>,
    /// A keyed hash of the other fields, by which a client detects a damaged hint.
    pub checksum: [u8; 16],
}

impl Hint {
    /// The stripes that hold the block.
    pub fn stripes(&self) -> impl Iterator<Item = StripeShape> {
        let places = self.extents.iter().filter_map(|extent| extent.location.stripe());
        places.map(|at| StripeShape { stripe: at.stripe, geometry: at.geometry, chunk_bytes: at.chunk_bytes })
    }
}

/// A stripe, as an extent describes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct StripeShape {
    pub stripe: StripeId,
    /// Its erasure code.
    pub geometry: Geometry,
    /// Bytes in each of its chunks.
    pub chunk_bytes: u32,
}

/// A read of a shard's part of the index. It needs no session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DedupRead {
    /// Look up at most [`BLOCKS_PER_MESSAGE`] blocks. Returns [`DedupReply::Found`].
    Find(Vec<BlockHash>),
    /// Returns [`DedupReply::Totals`].
    Totals,
}

/// A change of a shard's pins, or of its part of the index.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DedupOp {
    /// Keep stripes of any shard alive for the session, and let it commit references to them in this shard. Dead and
    /// degraded stripes are left out. Returns [`DedupReply::Pinned`].
    Pin {
        /// Tells this request's pins from the session's others.
        number: u64,
        /// At most [`PINS_PER_MESSAGE`].
        stripes: Vec<StripeShape>,
    },
    /// Drop pins of the session. Those that do not exist are skipped.
    Unpin {
        /// Each stripe with the number of its pin; at most [`PINS_PER_MESSAGE`].
        pins: Vec<(StripeId, u64)>,
        /// Bytes that the session has committed without writing them.
        saved_bytes: u64,
    },
    /// Store at most [`BLOCKS_PER_MESSAGE`] hints. Each replaces an earlier one of its block.
    Publish(Vec<Hint>),
    /// Delete hints, each given by its hash and its checksum, unless they have been replaced. Only hosts send it.
    Forget(Vec<(BlockHash, [u8; 16])>),
}

/// A reply about deduplication.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DedupReply {
    /// The hints that the shard has for the blocks.
    Found(Vec<Hint>),
    /// The stripes that were pinned or lent, in order.
    Pinned(Vec<StripeId>),
    /// The shard's totals for the filesystem.
    Totals(DedupTotals),
    /// Who references each of the requested stripes; `None` for one that is not live.
    Users(Vec<Option<StripeUsers>>),
}

/// What deduplication has done in a filesystem.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DedupTotals {
    /// Bytes that were not written. Deleting a file does not lower it.
    pub saved_bytes: u64,
    /// Hints in the index.
    pub hints: u64,
}

/// The references to a live stripe, as the shard that allocated it knows them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct StripeUsers {
    /// Bytes that its own extents and pins reference.
    pub live_bytes: u64,
    /// Other shards that have borrowed it.
    pub borrowers: u16,
}
