//! How many threads and how much memory a process uses, given the machine.

use std::path::Path;

const MIB: u64 = 1 << 20;
/// Assumed if `/proc/meminfo` cannot be read.
const UNKNOWN_MEMORY_BYTES: u64 = 8 << 30;

/// Thread counts and memory limits for one machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizing {
    /// Threads that read FUSE requests: one per four cores, 2 to 16.
    pub fuse_readers: usize,
    /// Worker threads of the client's runtime: half of the cores.
    pub workers: usize,
    /// Dirty bytes of all files at which writers wait: 1/64 of memory, 256 MiB to 2 GiB, and never over 1/8 of memory.
    pub dirty_limit_bytes: u64,
    /// Size of the buffer pool: 1/32 of memory, 32 MiB to 4 GiB.
    pub pool_bytes: u64,
    /// FUSE background requests in flight, such as read-ahead and asynchronous direct I/O: 32 per core, 512 to 4,096.
    pub background_requests: u16,
    /// How far a client reads ahead of a sequential reader: 1 MiB per two cores, 8 to 64 MiB.
    pub read_ahead_bytes: u64,
    /// A client's connections to each host for chunks: one per 16 cores, 2 to 8.
    pub chunk_connections: usize,
    /// A host's threads for metadata shards: one per four cores, 1 to 16.
    pub metadata_threads: usize,
    /// Leases that a shard leader grants: one per 16 KiB of memory, 2^19 to 2^24. Each takes about 400 bytes.
    pub leases_per_shard: usize,
    /// Block cache of a host's store: 1/64 of memory, but only 16 MiB per core, and at least 64 MiB.
    pub block_cache_bytes: u64,
    /// Cached checksums of each of a host's drives: 1/256 of memory.
    pub checksum_cache_bytes: u64,
    /// Threads that flush and compact a host's store: one per eight cores, 2 to 12.
    pub store_jobs: usize,
}

impl Sizing {
    /// The sizing for a machine with the given cores and memory.
    pub fn new(cores: usize, memory_bytes: u64) -> Self {
        Self {
            fuse_readers: (cores / 4).clamp(2, 16),
            workers: (cores / 2).max(1),
            dirty_limit_bytes: (memory_bytes / 64).clamp(256 * MIB, 2048 * MIB).min(memory_bytes / 8),
            pool_bytes: (memory_bytes / 32).clamp(32 * MIB, 4096 * MIB) / MIB * MIB,
            background_requests: (cores * 32).clamp(512, 4096) as u16,
            read_ahead_bytes: (cores as u64 / 2).clamp(8, 64) * MIB,
            chunk_connections: (cores / 16).clamp(2, 8),
            metadata_threads: (cores / 4).clamp(1, 16),
            leases_per_shard: (memory_bytes >> 14).clamp(1 << 19, 1 << 24) as usize,
            block_cache_bytes: (memory_bytes / 64).min(cores as u64 * 16 * MIB).max(64 * MIB),
            checksum_cache_bytes: memory_bytes / 256,
            store_jobs: (cores / 8).clamp(2, 12),
        }
    }

    /// The sizing for the cores and memory that this process may use, within its affinity and its cgroup's limits.
    pub fn of_this_machine() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self::new(cores, memory_bytes(|path| std::fs::read_to_string(path).ok()))
    }
}

/// The machine's memory, or the lowest limit of this process's cgroup and its ancestors if that is less.
fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_whitespace().next());
    let mut least = total.and_then(|kib| kib.parse::<u64>().ok()).map_or(UNKNOWN_MEMORY_BYTES, |kib| kib << 10);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, names): (_, &[&str]) = if controllers.is_empty() {
            ("/sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            continue;
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = |name: &&str| read(&Path::new(root).join(group).join(name))?.trim().parse::<u64>().ok();
            least = names.iter().filter_map(limit).fold(least, u64::min);
        }
    }
    least
}

#[cfg(test)]
#[path = "sizing_tests.rs"]
mod tests;
