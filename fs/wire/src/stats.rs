//! What a host counts of itself, by name. The names are all here.
//!
//! A count only grows while a host runs, and begins at 0 when it starts; memory and pool sizes are current values. Counting is
//! never waited for, so counts of one moment may be a little apart.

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
/// Bytes that the store wrote when a table in memory became a file.
pub const STORE_FLUSH_BYTES: &str = "store_flush_bytes";
/// Bytes that the store wrote when it merged files.
pub const STORE_COMPACTION_BYTES: &str = "store_compaction_bytes";
/// Times the store made its write-ahead log durable.
pub const STORE_LOG_FLUSHES: &str = "store_log_flushes";
/// Small extents of files that were put together.
pub const PACKED_EXTENTS: &str = "packed_extents";
/// Bytes of them, each time that they were written anew.
pub const PACKED_BYTES: &str = "packed_bytes";
/// Bytes that were written anew because little else was left of their stripes.
pub const MOVED_BYTES: &str = "moved_bytes";
/// Bytes that drives wrote for chunks that they were given, headers included.
pub const DRIVE_WRITTEN_BYTES: &str = "drive_written_bytes";
/// Bytes that drives copied to make room.
pub const DRIVE_CLEANED_BYTES: &str = "drive_cleaned_bytes";
/// Times that drives made what they had written durable.
pub const DRIVE_FLUSHES: &str = "drive_flushes";
/// Bytes of requests, without headers.
pub const REQUEST_BYTES: &str = "request_bytes";
/// Bytes of answers, without headers.
pub const ANSWER_BYTES: &str = "answer_bytes";
/// Bytes of chunks that the process itself copied between the network and its drives.
pub const PAYLOAD_COPIED_BYTES: &str = "payload_copied_bytes";
/// Size of the process's buffer pool.
pub const POOL_BYTES: &str = "pool_bytes";
/// Bytes of the pool that are in use now.
pub const POOL_USED_BYTES: &str = "pool_used_bytes";
/// Buffers that came from the heap because the pool had no room.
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

/// Requests that came in for a service, from clients and from other hosts.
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

/// What a host has counted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct HostStats {
    /// The host's name.
    pub name: String,
    /// Names and values, in the order in which people read them.
    pub counts: Vec<(String, u64)>,
}

impl HostStats {
    /// A value by its name; 0 where it is not told.
    #[must_use]
    pub fn get(&self, name: &str) -> u64 {
        self.counts.iter().find(|(known, _)| known == name).map_or(0, |(_, value)| *value)
    }

    /// Requests from clients and from other hosts, whatever for.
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
