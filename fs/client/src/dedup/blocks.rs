//! Cuts dirty data into blocks, hashes them, and makes and checks their hints.

use forebay_cache::WriteBuffer;
use forebay_crypto::DataKey;
use forebay_types::{ByteRange, Extent, FsId, ShardId, limits};
use forebay_wire::meta::dedup::{BLOCK_BYTES, BlockHash, EXTENTS_PER_HINT, Hint};

/// The hints of this much of a file are on one shard, so that a flush seldom asks two.
const REGION_BYTES: u64 = 64 << 20;
const KEY_CONTEXT: &str = "forebay 2026 deduplication key";
const CHECKSUM_CONTEXT: &str = "forebay 2026 deduplication hint";

/// The key of the hashes of one scope: a user, or a whole filesystem.
#[derive(Clone, Copy)]
pub(super) struct ScopeKey([u8; 32]);

/// A block of dirty data.
#[derive(Clone, Copy)]
pub(super) struct Block {
    pub range: ByteRange,
    pub hash: BlockHash,
    /// The shard that has its hint.
    pub shard: ShardId,
}

/// The start of the block that has this offset.
pub(crate) fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES
}

/// The wholly dirty blocks of a buffer. The last one may be short, unless it is small enough to be stored inline.
pub(super) fn ranges(data: &WriteBuffer) -> Vec<ByteRange> {
    let mut runs: Vec<ByteRange> = Vec::new();
    for (offset, piece) in data.pieces() {
        match runs.last_mut() {
            Some(run) if run.end() == offset => run.len += piece.len() as u64,
            _ => runs.push(ByteRange::new(offset, piece.len() as u64)),
        }
    }
    let blocks = runs.into_iter().flat_map(|run| {
        let starts = (run.offset.next_multiple_of(BLOCK_BYTES)..run.end()).step_by(BLOCK_BYTES as usize);
        starts.map(move |start| ByteRange::new(start, BLOCK_BYTES.min(run.end() - start)))
    });
    let is_tail = |block: &ByteRange| block.end() == data.end() && block.len > limits::INLINE_MAX as u64;
    blocks.filter(|block| block.len == BLOCK_BYTES || is_tail(block)).collect()
}

impl ScopeKey {
    /// With the key of an encrypted filesystem, the stored hashes do not confirm a guess at its data.
    pub fn new(fs: FsId, data_key: Option<&DataKey>, user: Option<u32>) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(KEY_CONTEXT);
        hasher.update(&fs.0.to_be_bytes()).update(&user.map_or(u64::MAX, u64::from).to_be_bytes());
        Self(hasher.update(data_key.map_or(&[], |key| key.bytes())).finalize().into())
    }

    /// Hashes a range of the data. `shards` is the number of shards in the cluster.
    pub fn block(&self, data: &WriteBuffer, range: ByteRange, shards: usize) -> Block {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        for (_, piece) in data.part(range).pieces() {
            hasher.update(piece);
        }
        let region = blake3::keyed_hash(&self.0, &(range.offset / REGION_BYTES).to_be_bytes());
        let [a, b, c, d, ..] = *region.as_bytes();
        let shard = ShardId((u32::from_be_bytes([a, b, c, d]) as usize % shards.max(1)) as u16);
        Block { range, hash: hasher.finalize().into(), shard }
    }
}

fn checksum(hash: &BlockHash, extents: &[Extent]) -> [u8; 16] {
    let (mut hasher, mut checksum) = (blake3::Hasher::new_derive_key(CHECKSUM_CONTEXT), [0; 16]);
    hasher.update(hash).update(&forebay_wire::encode(&extents)).finalize_xof().fill(&mut checksum);
    checksum
}

/// Whether the extents are in stripes, and cover exactly `len` bytes from offset 0.
fn covers(extents: &[Extent], len: u64) -> bool {
    let next = |at: u64, extent: &Extent| {
        (extent.range.offset == at && extent.location.stripe().is_some()).then(|| extent.range.end())
    };
    extents.len() <= EXTENTS_PER_HINT && extents.iter().try_fold(0, next) == Some(len)
}

impl Block {
    /// The hint for this block, which was written to some of `extents`. Those must be in order.
    pub fn hint(&self, extents: &[&Extent]) -> Option<Hint> {
        let first = extents.partition_point(|extent| extent.range.end() <= self.range.offset);
        let from_start = |Extent { range, location }: Extent| Extent {
            range: ByteRange::new(range.offset - self.range.offset, range.len),
            location,
        };
        let extents: Vec<Extent> =
            extents[first..].iter().map_while(|it| it.clip(self.range)).map(from_start).collect();
        covers(&extents, self.range.len).then(|| Hint {
            hash: self.hash,
            checksum: checksum(&self.hash, &extents),
            extents,
        })
    }

    /// Whether a hint is for this block, and undamaged.
    pub fn accepts(&self, hint: &Hint) -> bool {
        hint.checksum == checksum(&self.hash, &hint.extents) && covers(&hint.extents, self.range.len)
    }

    /// The extents that map this block to the place of an [accepted](Self::accepts) hint.
    pub fn extents(&self, hint: &Hint) -> impl Iterator<Item = Extent> {
        hint.extents.iter().map(|Extent { range, location }| Extent {
            range: ByteRange::new(self.range.offset + range.offset, range.len),
            location: location.clone(),
        })
    }
}

#[cfg(test)]
#[path = "blocks_tests.rs"]
mod tests;
