//! Per-host counters and all their names.
//!
//! Counters start at 0 when the host starts and only increase; memory and pool sizes are current values. Updates are
//! not synchronized, so the counters in one report may be from slightly different moments.

use serde::{Deserialize, Serialize};

use crate::frame::Service;

/// Time since the host started, in milliseconds.
pub const UPTIME_MS: &str = "uptime_ms";
/// Resident memory of the process, in bytes; other hosts in the same process included.
pub const MEMORY_BYTES: &str = "memory_bytes";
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

/// The names of a service's two request counters: from clients, and from other hosts.
#[must_use]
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
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.counts.iter().find(|(known, _)| known == name).map_or(0, |(_, value)| *value)
    }

    /// Total requests to all services: from clients, and from other hosts.
    #[must_use]
    pub fn requests(&self) -> [u64; 2] {
        let of = |end: usize| Service::ALL.into_iter().map(|service| self.get(requests(service)[end])).sum();
        [of(0), of(1)]
    }

    /// Bytes that the store wrote to its disk.
    #[must_use]
    pub fn store_written_bytes(&self) -> u64 {
        [STORE_LOG_BYTES, STORE_FLUSH_BYTES, STORE_COMPACTION_BYTES].into_iter().map(|name| self.get(name)).sum()
    }
}
