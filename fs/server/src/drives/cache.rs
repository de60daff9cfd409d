//! Keeps ranges of chunks that several clients read, and joins their concurrent reads.
//!
//! [`Readers`] notices without a lock that a second client asks for a range. From then on, one read of the drive serves
//! all clients until the range is the oldest in a full cache. A range is filed under its record on the drive, whose
//! bytes never change. The caller looks that record up for every request, so nothing has to be invalidated: a chunk that
//! was deleted, replaced or found corrupt no longer leads to it.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_drive::ChunkKey;
use forebay_erasure::crc;
use forebay_types::{Uuid, limits};
use forebay_wire::chunk::GetChunk;
use tokio::sync::watch;

/// How long a request waits for another's read, which may hang, before it reads for itself.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// What a range takes besides its data: its checksums, its channel and its places in the tables.
const ENTRY_BYTES: u64 = 1024;
/// [`Readers`] has this many sets of this many ranges.
const SETS: usize = 1 << 14;
const WAYS: usize = 4;
/// The bits of a word of [`Readers`] that stand for the client. They are 0 once several clients have asked.
const CLIENT_BITS: u64 = (1 << 24) - 1;

/// The checksums and the data of consecutive blocks.
pub(super) type Blocks = (Vec<u32>, Bytes);

/// Remembers who has recently asked for which range, as hashes. A race or a collision costs only a read or a copy.
pub(super) struct Readers(Vec<[AtomicU64; WAYS]>);

impl Default for Readers {
    fn default() -> Self {
        Self(std::iter::repeat_with(Default::default).take(SETS).collect())
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Readers {
    /// Records a request, and returns whether more than one client has asked for its range.
    pub fn note(&self, get: &GetChunk, client: &str) -> bool {
        let range = hash((get.drive.0, get.stripe, get.index, get.first_block, get.blocks));
        let (set, shared) = (&self.0[range as usize % SETS], range & !CLIENT_BITS);
        let alone = shared | (hash(client) & CLIENT_BITS).max(1);
        for way in set {
            let word = way.load(Relaxed);
            if word == alone {
                return false;
            }
            if word & !CLIENT_BITS == shared {
                way.store(shared, Relaxed);
                return true;
            }
        }
        let mut newer = alone;
        for way in set {
            newer = way.swap(newer, Relaxed);
        }
        false
    }
}

/// Blocks of one record of one drive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordRange {
    pub drive: Uuid,
    /// A drive that returns as an old copy uses sequence numbers again.
    pub chunk: ChunkKey,
    pub sequence: u64,
    pub first_block: u32,
    pub blocks: u32,
}

impl RecordRange {
    fn memory_bytes(self) -> u64 {
        u64::from(self.blocks) * limits::BLOCK_BYTES as u64 + ENTRY_BYTES
    }
}

/// The ranges that are kept or being read.
pub(super) struct ChunkCache {
    limit_bytes: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// A channel that is closed and empty is left from a read that failed or was cancelled.
    ranges: BTreeMap<RecordRange, watch::Receiver<Option<Blocks>>>,
    oldest_first: VecDeque<RecordRange>,
    bytes: u64,
}

/// The result of [`ChunkCache::find`].
pub(super) enum Lookup {
    Hit(Blocks),
    /// The caller reads the drive. With a vacancy, it does so for the others too.
    Miss(Option<Vacancy>),
}

/// The place of a range that is being read. If it is dropped, those who wait for it read for themselves.
pub(super) struct Vacancy(watch::Sender<Option<Blocks>>);

impl Vacancy {
    /// Keeps the blocks, unless they fail their checksums.
    pub fn fill(self, (crcs, payload): &Blocks) {
        if crc::verify(payload, crcs).is_ok() {
            // The cache would drain the pool if it kept the read's own buffer.
            BufferPool::global().count_copy(payload.len());
            self.0.send_replace(Some((crcs.clone(), Bytes::copy_from_slice(payload))));
        }
    }
}

impl ChunkCache {
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes, state: Mutex::default() }
    }

    /// Returns a range if it is kept, or if a read in flight yields it in time.
    pub async fn find(&self, range: RecordRange) -> Lookup {
        let mut entry = match self.entry(range) {
            Ok(entry) => entry,
            Err(vacancy) => return Lookup::Miss(Some(vacancy)),
        };
        let _ = tokio::time::timeout(JOIN_TIMEOUT, entry.wait_for(Option::is_some)).await;
        let blocks = entry.borrow().clone();
        blocks.map_or(Lookup::Miss(None), Lookup::Hit)
    }

    fn entry(&self, range: RecordRange) -> Result<watch::Receiver<Option<Blocks>>, Vacancy> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = state.ranges.get(&range)
            && (entry.has_changed().is_ok() || entry.borrow().is_some())
        {
            return Ok(entry.clone());
        }
        let (sender, entry) = watch::channel(None);
        if state.ranges.insert(range, entry).is_none() {
            state.oldest_first.push_back(range);
            state.bytes += range.memory_bytes();
        }
        while state.bytes > self.limit_bytes
            && let Some(oldest) = state.oldest_first.pop_front()
        {
            state.ranges.remove(&oldest);
            state.bytes -= oldest.memory_bytes();
        }
        Err(Vacancy(sender))
    }
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
