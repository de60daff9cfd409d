//! The *chunk* service: requests from clients, movers and metadata shards to a host's drives.
//!
//! Chunk data travels as the message's payload, in whole blocks of [`forebay_types::limits::BLOCK_BYTES`]. The body
//! carries each block's CRC32C, and the receiver verifies it in both directions. A drive returns data with its stored
//! checksums, without checking them. After a mismatch, the reader has the drive verify the data
//! ([`ChunkRequest::GetChecked`]).

use forebay_types::{DeviceTimes, DriveId, Epoch, Geometry, PgId, StripeId, limits};
use serde::{Deserialize, Serialize};

/// Most chunks in a [`ChunkRequest::PutBatch`]: as many full-size chunks as fit in one payload.
pub const CHUNKS_PER_BATCH: usize = limits::PAYLOAD_MAX_BYTES / limits::CHUNK_MAX_BYTES;
/// Most ranges in a [`ChunkRequest::GetBatch`].
pub const GETS_PER_BATCH: usize = 64;
/// Allocations of at least this many stripes are laid out for batching: each run of [`CHUNKS_PER_BATCH`] stripes shares
/// a placement group.
pub const BATCH_ALLOCATION_STRIPES: u32 = 64;

/// A request to a drive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ChunkRequest {
    /// Store a chunk, and reply once it is durable. The payload is the chunk.
    Put(PutChunk),
    /// Read blocks of a chunk.
    Get(GetChunk),
    /// Erase chunks. A missing chunk counts as erased.
    Delete {
        /// The drive.
        drive: DriveId,
        /// Stripe and chunk index, at most 4096 of them.
        chunks: Vec<(StripeId, u8)>,
    },
    /// List the drive's chunks in order, starting after `after`; for rebuild and fsck. The host keeps the listed chunks
    /// as long as the drive has their slot in the map of `epoch` or any later one.
    List {
        /// The drive.
        drive: DriveId,
        /// Map epoch the caller knows.
        epoch: Epoch,
        /// Resume after this chunk; `None` starts at the beginning.
        after: Option<(StripeId, u8)>,
        /// Most chunks in the reply.
        limit: u32,
    },
    /// Space and health of the host's drives.
    Stats,
    /// Read blocks of a chunk and verify them on the host. Corruption returns an error and triggers a repair.
    GetChecked(GetChunk),
    /// A [`Self::Put`] that may use the space reserved for rebuilds
    /// ([`spare_percent`](crate::map::Settings::spare_percent)). For rebuilds and for work that frees space.
    PutSpare(PutChunk),
    /// Store up to [`CHUNKS_PER_BATCH`] chunks, and reply when each has succeeded or failed independently. The payload
    /// is the concatenated chunks, each with one block per checksum.
    PutBatch {
        /// The chunks.
        chunks: Vec<PutChunk>,
        /// Whether each is a [`Self::PutSpare`] instead of a [`Self::Put`].
        spare: bool,
    },
    /// Up to [`GETS_PER_BATCH`] of [`Self::Get`], for any drives of the host, whose blocks fit in one payload. Each
    /// succeeds or fails independently.
    GetBatch(Vec<GetChunk>),
}

impl ChunkRequest {
    /// The ranges that it reads.
    #[must_use]
    pub fn gets(&self) -> &[GetChunk] {
        match self {
            Self::Get(get) | Self::GetChecked(get) => std::slice::from_ref(get),
            Self::GetBatch(gets) => gets,
            _ => &[],
        }
    }
}

/// A chunk to store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PutChunk {
    /// The drive.
    pub drive: DriveId,
    /// The stripe.
    pub stripe: StripeId,
    /// Chunk index in the stripe: 0..k data, k..k+m parity.
    pub index: u8,
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// Map epoch the writer knows.
    pub epoch: Epoch,
    /// CRC32C of each block of the payload.
    pub crcs: Vec<u32>,
}

/// Blocks to read.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
pub struct GetChunk {
    /// The drive.
    pub drive: DriveId,
    /// The stripe.
    pub stripe: StripeId,
    /// Chunk index in the stripe.
    pub index: u8,
    /// First block.
    pub first_block: u32,
    /// Number of blocks.
    pub blocks: u32,
}

impl GetChunk {
    /// The size of its blocks.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.blocks as usize * limits::BLOCK_BYTES
    }
}

/// A drive's reply.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ChunkReply {
    /// Stored and flushed.
    Put(Receipt),
    /// The payload holds the requested blocks.
    Got {
        /// CRC32C of each block of the payload.
        crcs: Vec<u32>,
    },
    /// Erased, durably.
    Deleted,
    /// Chunks found.
    Listed {
        /// Stripe and chunk index, in order.
        chunks: Vec<(StripeId, u8)>,
        /// Whether this is the last page.
        end: bool,
    },
    /// The host's drives.
    Stats(Vec<DriveStats>),
    /// Refused.
    Error(ChunkError),
    /// The result of each chunk of a batch, in order.
    PutBatch(Vec<Result<Receipt, ChunkError>>),
    /// The checksums or the error of each range of a batch, in order. The payload holds the blocks of those that were read.
    GotBatch(Vec<Result<Vec<u32>, ChunkError>>),
}

/// A drive's confirmation that a chunk is durable, signed with the cluster key. A shard commits no new stripe without
/// receipts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Receipt {
    /// The drive.
    pub drive: DriveId,
    /// The stripe.
    pub stripe: StripeId,
    /// Chunk index in the stripe.
    pub index: u8,
    /// Size of the chunk in bytes.
    pub chunk_bytes: u32,
    /// The signature: the first 16 bytes of a BLAKE3 hash of the fields above, with a key derived from the cluster key.
    pub seal: [u8; 16],
}

/// Why a chunk request failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum ChunkError {
    /// The chunk is not on the drive.
    #[error("{stripe} chunk {index} is not on {drive}")]
    NotFound {
        /// The drive.
        drive: DriveId,
        /// The stripe.
        stripe: StripeId,
        /// Chunk index.
        index: u8,
    },
    /// The data on the drive differs from what was written.
    #[error("{stripe} chunk {index} on {drive} is corrupt from block {block} on")]
    Corrupt {
        /// The drive.
        drive: DriveId,
        /// The stripe.
        stripe: StripeId,
        /// Chunk index.
        index: u8,
        /// First bad block.
        block: u32,
    },
    /// The drive is full.
    #[error("{drive} is full")]
    NoSpace {
        /// The drive.
        drive: DriveId,
    },
    /// The host does not have the drive.
    #[error("{drive} is not on this host")]
    NoDrive {
        /// The drive.
        drive: DriveId,
    },
    /// The drive cannot be read or written.
    #[error("{drive} failed: {reason}")]
    Failed {
        /// The drive.
        drive: DriveId,
        /// The operating system's error message.
        reason: String,
    },
    /// The request is malformed, which is a bug in the caller.
    #[error("bad chunk request: {reason}")]
    Invalid {
        /// What is wrong.
        reason: String,
    },
    /// The chunk's slot was reassigned to another drive; the writer's map is stale.
    #[error("{stripe} chunk {index} is no longer assigned to {drive}")]
    NotItsSlot {
        /// The drive.
        drive: DriveId,
        /// The stripe.
        stripe: StripeId,
        /// Chunk index.
        index: u8,
    },
}

/// Space and health of a drive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DriveStats {
    /// The drive.
    pub drive: DriveId,
    /// Total capacity for chunks, in bytes.
    pub capacity_bytes: u64,
    /// Bytes of live chunks.
    pub live_bytes: u64,
    /// Bytes available for new chunks, now or after cleaning; 0 if the drive has just refused a chunk.
    pub free_bytes: u64,
    /// Number of live chunks.
    pub chunks: u64,
    /// Chunks found corrupt since the host started.
    pub corrupt_chunks: u64,
    /// Corrupt chunks that are still live and not yet repaired.
    pub damaged_chunks: u64,
    /// Bytes the cleaner copied since the host started.
    pub cleaned_bytes: u64,
    /// Bytes written for chunks since the host started.
    pub written_bytes: u64,
    /// Flushes of the device since the host started.
    pub flushes: u64,
    /// Why the drive has failed; empty if it has not.
    pub failure: String,
    /// Bytes of live chunks, for each placement group that has any on this drive.
    pub groups: Vec<(PgId, u64)>,
    /// Device I/O counts and latencies since the host started.
    pub times: DeviceTimes,
}

impl DriveStats {
    /// The statistics of an empty drive.
    #[must_use]
    pub fn empty(drive: DriveId, capacity_bytes: u64) -> Self {
        Self {
            drive,
            capacity_bytes,
            live_bytes: 0,
            free_bytes: capacity_bytes,
            chunks: 0,
            corrupt_chunks: 0,
            damaged_chunks: 0,
            cleaned_bytes: 0,
            written_bytes: 0,
            flushes: 0,
            failure: String::new(),
            groups: Vec::new(),
            times: DeviceTimes::default(),
        }
    }
}
