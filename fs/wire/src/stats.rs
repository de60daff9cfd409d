//! Per-host counters and all their names.
//!
//! Counters start at 0 when the host starts and only increase; memory, pool sizes, leases and the clock are current values.
//! Updates are not synchronized, so the counters in one report may be from slightly different moments.

use serde::{Deserialize, Serialize};

use crate::frame::Service;

/// Time since the host started, in milliseconds.
pub const UPTIME_MS: &str = "uptime_ms";
/// Resident memory of the process, in bytes; other hosts in the same process included.
pub const MEMORY_BYTES: &str = "memory_bytes";
/// Open file descriptors of the process, connections included.
pub const OPEN_FILES: &str = "open_files";
/// The limit on those; 0 if it is unknown.
pub const OPEN_FILES_LIMIT: &str = "open_files_limit";
/// 1 while the host's directory holds the record of a panic, and otherwise 0.
pub const PANICKED: &str = "panicked";
/// Bytes of keys and values put into the metadata store: logs of shards, votes, state.
pub const STORE_PUT_BYTES: &str = "store_put_bytes";
/// Bytes that the store wrote into its write-ahead log.
pub const STORE_LOG_BYTES: &str = "store_log_bytes";
/// Bytes that the store wrote in memtable flushes.
pub const STORE_FLUSH_BYTES: &str = "store_flush_bytes";
/// Bytes that the store wrote in compactions.
pub const STORE_COMPACTION_BYTES: &str = "store_compaction_bytes";
/// Flushes of the store's write-ahead log to disk.
pub const STORE_LOG_FLUSHES: &str = "store_log_flushes";
/// Small extents that defragmentation merged.
pub const PACKED_EXTENTS: &str = "packed_extents";
/// Bytes that defragmentation rewrote, counted at each rewrite.
pub const PACKED_BYTES: &str = "packed_bytes";
/// Bytes that stripe compaction moved out of mostly dead stripes.
pub const MOVED_BYTES: &str = "moved_bytes";
/// Live bytes that the host has yet to move out of sparse stripes.
pub const REWRITE_SPARSE_BYTES: &str = "rewrite_sparse_bytes";
/// Live bytes that it has yet to convert to the cluster's erasure code.
pub const REWRITE_CODE_BYTES: &str = "rewrite_code_bytes";
/// Live bytes that it has yet to move out of oversized placement groups.
pub const REWRITE_PLACEMENT_BYTES: &str = "rewrite_placement_bytes";
/// Live bytes that it has been asked to move to or from warm drives, and has yet to.
pub const REWRITE_CLASS_BYTES: &str = "rewrite_class_bytes";
/// Live bytes that its running compactions of evicted packs have yet to copy.
pub const REWRITE_EVICTED_BYTES: &str = "rewrite_evicted_bytes";
/// The mean rate of those compactions.
pub const REWRITE_EVICTED_BYTES_PER_SEC: &str = "rewrite_evicted_bytes_per_sec";
/// The recent rate at which it rewrites them.
pub const REWRITE_BYTES_PER_SEC: &str = "rewrite_bytes_per_sec";
/// 1 if its rewrites have only failed for ten minutes.
pub const REWRITE_STALLED: &str = "rewrite_stalled";
/// The space that it has granted to sessions, if it leads the cluster group.
pub const GRANTED_BYTES: &str = "granted_bytes";
/// The part of that which silent sessions hold.
pub const SILENT_GRANTED_BYTES: &str = "silent_granted_bytes";
/// The unwritten space that `fallocate` has reserved, if it leads the cluster group.
pub const RESERVED_BYTES: &str = "reserved_bytes";
/// The filesystems whose purge it runs, and keeps failing.
pub const FAILING_PURGES: &str = "failing_purges";
/// The bytes on its drives that its running scrub has yet to read.
pub const SCRUB_LEFT_BYTES: &str = "scrub_left_bytes";
/// The mean rate of that scrub.
pub const SCRUB_BYTES_PER_SEC: &str = "scrub_bytes_per_sec";
/// Bytes that drives wrote for incoming chunks, headers included.
pub const DRIVE_WRITTEN_BYTES: &str = "drive_written_bytes";
/// Bytes that the drives' cleaners copied to free segments.
pub const DRIVE_CLEANED_BYTES: &str = "drive_cleaned_bytes";
/// Flushes of drives.
pub const DRIVE_FLUSHES: &str = "drive_flushes";
/// Bytes of requests, without headers.
pub const REQUEST_BYTES: &str = "request_bytes";
/// Bytes of replies, without headers.
pub const ANSWER_BYTES: &str = "answer_bytes";
/// Bytes of chunks that the process itself copied between the network and its drives.
pub const PAYLOAD_COPIED_BYTES: &str = "payload_copied_bytes";
/// Size of the process's buffer pool.
pub const POOL_BYTES: &str = "pool_bytes";
/// Bytes of the pool that are in use now.
pub const POOL_USED_BYTES: &str = "pool_used_bytes";
/// Buffers that came from the heap because the pool was full.
pub const POOL_HEAP_FALLBACKS: &str = "pool_heap_fallbacks";
/// Chunk payload bytes that the host received or sent back over TCP.
pub const TCP_CHUNK_BYTES: &str = "tcp_chunk_bytes";
/// Chunk payload bytes that it sent over TCP without a copy in the kernel.
pub const ZERO_COPY_BYTES: &str = "zero_copy_bytes";
/// Chunk payload bytes that the host received or sent back over RDMA.
pub const RDMA_BYTES: &str = "rdma_bytes";
/// Chunk requests that arrived over RDMA.
pub const RDMA_REQUESTS: &str = "rdma_requests";
/// Posts to send queues for those requests; a chain of work requests is one post.
pub const RDMA_POSTS: &str = "rdma_posts";
/// Memory registrations for serving them.
pub const RDMA_REGISTRATIONS: &str = "rdma_registrations";
/// Bytes of their replies that had to be copied into registered memory.
pub const RDMA_COPIED_BYTES: &str = "rdma_copied_bytes";
/// Chunk bytes that the host read for clients and other hosts.
pub const CHUNK_READ_BYTES: &str = "chunk_read_bytes";
/// Chunk bytes that the host stored for clients and other hosts, parity included.
pub const CHUNK_WRITTEN_BYTES: &str = "chunk_written_bytes";
/// Requests to read a chunk.
pub const CHUNK_READS: &str = "chunk_reads";
/// Requests to store chunks; a batch is one request.
pub const CHUNK_WRITES: &str = "chunk_writes";
/// Metadata requests.
pub const META_OPERATIONS: &str = "meta_operations";
/// Leases that the host's shard leaders have granted and that are held now.
pub const LEASES: &str = "leases";
/// Those of the shard that has the most.
pub const LEASES_OF_FULLEST_SHARD: &str = "leases_of_fullest_shard";
/// The limit on the leases of one shard.
pub const LEASE_LIMIT: &str = "lease_limit";
/// Entries that range leases take now.
pub const RANGE_LEASE_ENTRIES: &str = "range_lease_entries";
/// Leases that were revoked because a table was nearly full.
pub const LEASES_EVICTED: &str = "leases_evicted";
/// Times that a client's long poll was woken before its timeout.
pub const LEASE_POLL_WAKEUPS: &str = "lease_poll_wakeups";
/// Chunk reads that a network thread did without the drive's thread.
pub const INLINE_CHUNK_READS: &str = "inline_chunk_reads";
/// Requests of credentials that the host has refused.
pub const DENIED_REQUESTS: &str = "denied_requests";
/// Cluster keys that the host accepts although compute nodes have had them. It is 0 unless TLS is enforced.
pub const SHARED_CLUSTER_KEYS: &str = "shared_cluster_keys";
/// The host's wall clock, in milliseconds since 1970.
pub const WALL_CLOCK_MS: &str = "wall_clock_ms";

/// Inclusive upper bounds of the latency buckets, in microseconds. One more bucket holds everything slower.
pub const LATENCY_BOUNDS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000,
];
/// Number of latency buckets.
pub const LATENCY_BUCKETS: usize = LATENCY_BOUNDS_US.len() + 1;
/// The start of the name of every latency counter.
pub const LATENCY_PREFIX: &str = "latency_";

/// A kind of operation whose latency is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A read of data.
    Read,
    /// A write of data.
    Write,
    /// A metadata operation.
    Metadata,
}

impl Operation {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Metadata];

    /// The word for it in counter names and metric labels.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Metadata => "metadata",
        }
    }

    /// The name of the counter of these operations.
    pub const fn count_name(self) -> &'static str {
        match self {
            Self::Read => CHUNK_READS,
            Self::Write => CHUNK_WRITES,
            Self::Metadata => META_OPERATIONS,
        }
    }

    /// The name of the counter of one latency bucket.
    pub fn bucket_name(self, bucket: usize) -> String {
        match LATENCY_BOUNDS_US.get(bucket) {
            Some(bound) => format!("{LATENCY_PREFIX}{}_to_{bound}us", self.word()),
            None => format!("{LATENCY_PREFIX}{}_slower", self.word()),
        }
    }

    /// The name of the counter that sums the latencies, in microseconds.
    pub fn sum_name(self) -> String {
        format!("{LATENCY_PREFIX}{}_sum_us", self.word())
    }
}

/// The latencies of one kind of operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Latencies {
    /// Operations in each bucket of [`LATENCY_BOUNDS_US`]. Not cumulative: an operation is in exactly one.
    pub buckets: [u64; LATENCY_BUCKETS],
    /// Sum of all latencies, in microseconds.
    pub sum_us: u64,
}

impl Latencies {
    /// Number of operations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// The names of a service's two request counters: from clients, and from other hosts.
pub const fn requests(service: Service) -> [&'static str; 2] {
    match service {
        Service::Meta => ["client_requests_meta", "host_requests_meta"],
        Service::Chunk => ["client_requests_chunk", "host_requests_chunk"],
        Service::Cluster => ["client_requests_cluster", "host_requests_cluster"],
        Service::Tier => ["client_requests_tier", "host_requests_tier"],
        Service::Raft => ["client_requests_raft", "host_requests_raft"],
        Service::Lease => ["client_requests_lease", "host_requests_lease"],
        Service::Lock => ["client_requests_lock", "host_requests_lock"],
    }
}

/// A host's counters.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct HostStats {
    /// The host's name.
    pub name: String,
    /// Names and values, in display order.
    pub counts: Vec<(String, u64)>,
}

impl HostStats {
    /// Looks up a counter by name; 0 if the host did not report it.
    pub fn get(&self, name: &str) -> u64 {
        self.counts.iter().find(|(known, _)| known == name).map_or(0, |(_, value)| *value)
    }

    /// The latencies of one kind of operation; all 0 if the host did not report them.
    pub fn latencies(&self, operation: Operation) -> Latencies {
        let buckets = std::array::from_fn(|bucket| self.get(&operation.bucket_name(bucket)));
        Latencies { buckets, sum_us: self.get(&operation.sum_name()) }
    }

    /// Total requests to all services: from clients, and from other hosts.
    pub fn requests(&self) -> [u64; 2] {
        let of = |end: usize| Service::ALL.into_iter().map(|service| self.get(requests(service)[end])).sum();
        [of(0), of(1)]
    }

    /// Bytes that the store wrote to its disk.
    pub fn store_written_bytes(&self) -> u64 {
        [STORE_LOG_BYTES, STORE_FLUSH_BYTES, STORE_COMPACTION_BYTES].into_iter().map(|name| self.get(name)).sum()
    }
}

/// The state of a node's read cache.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ReadCacheStatus {
    pub capacity_bytes: u64,
    /// Bytes currently cached.
    pub used_bytes: u64,
    /// Bytes read from the cache since the mount began.
    pub hit_bytes: u64,
    /// Bytes that were read from the storage hosts.
    pub miss_bytes: u64,
}

/// The state of a node's passthrough cache: local copies of whole files, which the kernel reads without FUSE requests.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PassthroughStatus {
    pub capacity_bytes: u64,
    /// Bytes in use, including copies in progress.
    pub used_bytes: u64,
    /// Number of cached files.
    pub files: u64,
    /// Opens of cached files since the mount began.
    pub opens: u64,
}
