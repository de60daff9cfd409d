//! The mount option `memory=`: one limit on the daemon's memory, divided among its caches.
//!
//! [`MemoryLimits::divide`] first sets aside what does not depend on the caches, and what other options ask for. Each
//! cache gets a fixed share of the rest, which is converted to the unit that the cache counts. The shares add up, so
//! all caches may be full at once. A limit only ever lowers a cache's default size.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_direct::BufferPool;
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::size::print_size;

use crate::{MountError, MountOptions};

const MIB: u64 = 1 << 20;
/// The smallest total.
const LEAST_BYTES: u64 = 256 * MIB;
/// The program, stacks, connections, and the tables of a fixed size, such as directories' parents and deferred closes.
const FIXED_BYTES: u64 = 80 * MIB;
/// The least that the shares may have together.
const LEAST_SHARED_BYTES: u64 = 96 * MIB;
/// 1/`HEADROOM_PART` of the total is left for freed memory that the allocator keeps.
const HEADROOM_PART: u64 = 8;
/// The total allows one FUSE reader thread for this much, up to [`MAX_READERS`].
const TOTAL_BYTES_PER_READER: u64 = 64 * MIB;
const MAX_READERS: u64 = 16;
/// A reader has a request buffer on the main mount and on both dataset mounts.
const READER_BYTES: u64 = 3 * MIB;

/// The shares, in parts of their sum.
const WRITES: u64 = 16;
const READ_AHEAD: u64 = 4;
const READ_AROUND: u64 = 4;
const EXTENTS: u64 = 3;
const LEASES: u64 = 9;
const NAMES: u64 = 5;
const DENTRIES: u64 = 2;
const MIRRORS: u64 = 7;
const LOG: u64 = 4;
const PAGE_COPIES: u64 = 7;
const DATASET_INDEX: u64 = 3;
const PARTS: u64 = WRITES
    + READ_AHEAD
    + READ_AROUND
    + EXTENTS
    + LEASES
    + NAMES
    + DENTRIES
    + MIRRORS
    + LOG
    + PAGE_COPIES
    + DATASET_INDEX;

/// A dirty byte in flight is also in a drive's request, and has up to as much parity.
const BYTES_PER_DIRTY_BYTE: u64 = 3;
/// Read-ahead holds two windows, and the fetch that fills them may add a third.
const WINDOWS: u64 = 3;
/// A lease's slot has about 190 bytes. A table with removals has up to 4.6 slots per entry, and leases may be 50% over
/// their limit.
const LEASE_BYTES: u64 = 1280;
/// A long-lived dentry has slots in two tables, and keeps the request with its name.
const DENTRY_BYTES: u64 = 384;
/// A mirror counts only keys and values. Its trees take over twice that, and it may be 25% over its limit.
const BYTES_PER_MIRROR_BYTE: u64 = 3;
/// The journal has each operation too, and those in flight are copied and encoded.
const BYTES_PER_LOG_BYTE: u64 = 3;

/// The index of a local cache, which has at most one entry for each block.
struct LocalIndex {
    max_entries: u64,
    entry_bytes: u64,
}

const READ_CACHE_INDEX: LocalIndex = LocalIndex { max_entries: 4 << 20, entry_bytes: 128 };
const PASSTHROUGH_INDEX: LocalIndex = LocalIndex { max_entries: 1 << 20, entry_bytes: 256 };
/// Data on its way into a local cache.
const LOCAL_QUEUE_BYTES: u64 = 32 * MIB;

impl LocalIndex {
    fn memory_bytes(&self, cache_bytes: u64) -> u64 {
        (cache_bytes / BLOCK_BYTES as u64).min(self.max_entries) * self.entry_bytes + LOCAL_QUEUE_BYTES
    }
}

/// The total allows one heap for this much, because threads reuse only their own heap's freed memory.
const TOTAL_BYTES_PER_HEAP: u64 = 128 * MIB;
/// How often the daemon compares its memory with the total.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The upper limits that follow from `memory=SIZE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryLimits {
    pub(crate) total_bytes: u64,
    pub(crate) fuse_readers: usize,
    /// The buffer pool holds data that the other limits count.
    pub(crate) pool_bytes: u64,
    pub(crate) dirty_bytes: u64,
    /// The window of one reader.
    pub(crate) read_ahead_bytes: u64,
    pub(crate) read_around_bytes: u64,
    pub(crate) extent_bytes: u64,
    pub(crate) leases: usize,
    /// Names, listings and symlinks' targets.
    pub(crate) name_bytes: u64,
    /// The kernel's long-lived dentries.
    pub(crate) dentries: usize,
    /// The rows of all shards' delegated directories.
    pub(crate) mirror_bytes: u64,
    /// The operation logs of all shards.
    pub(crate) log_bytes: u64,
    pub(crate) page_copy_bytes: u64,
    /// Each of the two parts of the dataset mount's index.
    pub(crate) dataset_index_bytes: u64,
}

impl MemoryLimits {
    /// Divides `total_bytes` for a mount with these options. Fails if too little is left for the caches.
    pub(crate) fn divide(total_bytes: u64, options: &MountOptions) -> Result<Self, MountError> {
        let refused = |reason| MountError::Option { option: format!("memory={}", print_size(total_bytes)), reason };
        if total_bytes < LEAST_BYTES {
            let least = print_size(LEAST_BYTES);
            return Err(refused(format!("is less than the client needs: give it {least} at least")));
        }
        let readers = (total_bytes / TOTAL_BYTES_PER_READER).min(MAX_READERS);
        let available = total_bytes - total_bytes / HEADROOM_PART - FIXED_BYTES - readers * READER_BYTES;
        let claims = claims(options);
        let claimed: u64 = claims.iter().map(|(_, bytes)| bytes).sum();
        if claimed + LEAST_SHARED_BYTES > available {
            let needed = FIXED_BYTES + MAX_READERS * READER_BYTES + LEAST_SHARED_BYTES + claimed;
            let enough_mib = (needed.div_ceil(HEADROOM_PART - 1) * HEADROOM_PART).div_ceil(MIB);
            let each = claims.iter().map(|(option, bytes)| format!("{option}= takes {} MiB", bytes.div_ceil(MIB)));
            return Err(refused(format!(
                "leaves {} MiB for other options, but {}: ask for less there, or set memory={enough_mib}MiB",
                (available - LEAST_SHARED_BYTES) / MIB,
                each.collect::<Vec<_>>().join(" and ")
            )));
        }
        let part = (available - claimed) / if options.read_around.is_some() { PARTS - READ_AROUND } else { PARTS };
        let dirty_bytes = WRITES * part / BYTES_PER_DIRTY_BYTE;
        // Many readers together hold half of the dirty limit, whatever their window.
        let read_ahead_bytes = options.read_ahead.unwrap_or(READ_AHEAD * part / WINDOWS);
        // Small writes are copied elsewhere, and would leave their part of the pool resident but unused.
        let pool_bytes = (WRITES + READ_AHEAD) * part - dirty_bytes
            + WINDOWS * options.read_ahead.unwrap_or(0)
            + readers * READER_BYTES;
        Ok(Self {
            total_bytes,
            fuse_readers: readers as usize,
            pool_bytes: pool_bytes / MIB * MIB,
            dirty_bytes,
            read_ahead_bytes,
            read_around_bytes: options.read_around.unwrap_or(READ_AROUND * part),
            extent_bytes: EXTENTS * part,
            leases: (LEASES * part / LEASE_BYTES) as usize,
            name_bytes: NAMES * part,
            dentries: (DENTRIES * part / DENTRY_BYTES) as usize,
            mirror_bytes: MIRRORS * part / BYTES_PER_MIRROR_BYTE,
            log_bytes: LOG * part / BYTES_PER_LOG_BYTE,
            page_copy_bytes: PAGE_COPIES * part,
            dataset_index_bytes: DATASET_INDEX * part / 2,
        })
    }

    /// Limits the allocator and the buffer pool. Call it before the process starts threads or takes a buffer.
    pub(crate) fn limit_process(&self) {
        let has_limited_heaps = forebay_direct::limit_heaps((self.total_bytes / TOTAL_BYTES_PER_HEAP) as usize);
        let has_limited_pool = BufferPool::limit_global(self.pool_bytes);
        if !has_limited_heaps || !has_limited_pool {
            tracing::warn!(has_limited_heaps, has_limited_pool, "the client may keep more memory than memory= allows");
        }
    }

    /// Applies the limits that are not among the client's options.
    pub(crate) fn limit_client(&self, fs: &Filesystem) {
        fs.limit_cached_extents(self.extent_bytes as usize);
        fs.limit_cached_names(self.name_bytes as usize);
        fs.limit_delegations(self.mirror_bytes as usize, self.log_bytes);
        fs.enforce_lease_limit();
    }
}

/// The memory that options for single caches take from the total, by option.
fn claims(options: &MountOptions) -> Vec<(&'static str, u64)> {
    let all = [
        ("read_around", options.read_around),
        ("cores", Some(options.cores.len() as u64 * READER_BYTES)),
        ("read_ahead", options.read_ahead.map(|window| WINDOWS * window)),
        ("cache_size", options.cache.as_ref().map(|(_, bytes)| READ_CACHE_INDEX.memory_bytes(*bytes))),
        ("passthrough", options.passthrough.as_ref().map(|(_, bytes)| PASSTHROUGH_INDEX.memory_bytes(*bytes))),
    ];
    all.into_iter().filter_map(|(option, bytes)| Some((option, bytes.filter(|bytes| *bytes > 0)?))).collect()
}

/// Returns freed memory to the kernel while the daemon has over half of `total_bytes`. By itself the allocator returns
/// only the end of each heap.
pub(crate) async fn keep_trimming(total_bytes: u64) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        if anonymous_bytes(&status).is_none_or(|bytes| bytes + crate::journal::resident_bytes() > total_bytes / 2) {
            // This fails only when the runtime shuts down.
            let _ = tokio::task::spawn_blocking(|| {
                crate::journal::get().into_iter().for_each(forebay_direct::Journal::trim);
                forebay_direct::release_freed_memory()
            })
            .await;
        }
    }
}

/// A process's resident memory without its program and shared memory, from its `status` file.
fn anonymous_bytes(status: &str) -> Option<u64> {
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next())?;
    Some(kib.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
#[path = "memory_tests.rs"]
mod tests;
