//! A host's statistics: requests by service, plus counters from its store and drives. The counter names are in
//! [`forebay_wire::stats`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use forebay_direct::BufferPool;
use forebay_net::metrics::Histogram;
use forebay_net::{Role, ServedChunks};
use forebay_storage::kv::KvStats;
use forebay_wire::chunk::DriveStats;
use forebay_wire::frame::Service;
use forebay_wire::stats::{self, HostStats, Operation};

/// The host's lock-free counters.
pub(crate) struct Counters {
    started: Instant,
    /// Requests per service, in the order of [`Service::ALL`]. Each pair counts those from clients and those from
    /// hosts.
    requests: [[AtomicU64; 2]; Service::ALL.len()],
    request_bytes: AtomicU64,
    answer_bytes: AtomicU64,
    packed_extents: AtomicU64,
    packed_bytes: AtomicU64,
    moved_bytes: AtomicU64,
    /// Chunk bytes and latencies, in the order of [`Operation::ALL`].
    served: [(AtomicU64, Histogram); Operation::ALL.len()],
}

impl Counters {
    pub fn new() -> Self {
        let none = AtomicU64::default;
        Self {
            started: Instant::now(),
            requests: Default::default(),
            request_bytes: none(),
            answer_bytes: none(),
            packed_extents: none(),
            packed_bytes: none(),
            moved_bytes: none(),
            served: Default::default(),
        }
    }

    /// Counts an incoming request.
    pub fn asked(&self, service: Service, from: Role, bytes: usize) {
        let end = usize::from(from == Role::Host);
        if let Some(place) = Service::ALL.iter().position(|known| *known == service) {
            self.requests[place][end].fetch_add(1, Ordering::Relaxed);
        }
        self.request_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts the bytes of an outgoing reply.
    pub fn answered(&self, bytes: usize) {
        self.answer_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a finished operation and the chunk bytes that it transferred.
    pub fn served(&self, operation: Operation, bytes: usize, latency: Duration) {
        let (total, histogram) = &self.served[operation as usize];
        total.fetch_add(bytes as u64, Ordering::Relaxed);
        histogram.record(latency);
    }

    /// Counts extents that defragmentation merged into one.
    pub fn packed(&self, extents: u64, bytes: u64) {
        self.packed_extents.fetch_add(extents, Ordering::Relaxed);
        self.packed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that stripe compaction moved.
    pub fn moved(&self, bytes: u64) {
        self.moved_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns all counters of the host `name`, including those of its store and drives.
    pub fn tell(&self, name: &str, store: KvStats, drives: &[DriveStats]) -> HostStats {
        let now = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let sum = |count: fn(&DriveStats) -> u64| drives.iter().map(count).sum();
        let uptime_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut counts = vec![(stats::UPTIME_MS, uptime_ms), (stats::MEMORY_BYTES, memory_bytes())];
        let (open_files, limit) = forebay_program::open_files::usage().unwrap_or_default();
        counts.extend([(stats::OPEN_FILES, open_files), (stats::OPEN_FILES_LIMIT, limit)]);
        for (service, counted) in Service::ALL.into_iter().zip(&self.requests) {
            counts.extend(stats::requests(service).into_iter().zip(counted.iter().map(now)));
        }
        let pool = BufferPool::global().stats();
        counts.extend([
            (stats::REQUEST_BYTES, now(&self.request_bytes)),
            (stats::ANSWER_BYTES, now(&self.answer_bytes)),
            (stats::STORE_PUT_BYTES, store.put_bytes),
            (stats::STORE_LOG_BYTES, store.log_bytes),
            (stats::STORE_FLUSH_BYTES, store.flush_bytes),
            (stats::STORE_COMPACTION_BYTES, store.compaction_bytes),
            (stats::STORE_LOG_FLUSHES, store.log_flushes),
            (stats::PACKED_EXTENTS, now(&self.packed_extents)),
            (stats::PACKED_BYTES, now(&self.packed_bytes)),
            (stats::MOVED_BYTES, now(&self.moved_bytes)),
            (stats::DRIVE_WRITTEN_BYTES, sum(|drive| drive.written_bytes)),
            (stats::DRIVE_CLEANED_BYTES, sum(|drive| drive.cleaned_bytes)),
            (stats::DRIVE_FLUSHES, sum(|drive| drive.flushes)),
            (stats::PAYLOAD_COPIED_BYTES, pool.copied_bytes),
            (stats::ZERO_COPY_BYTES, forebay_net::zero_copy_bytes()),
            (stats::POOL_BYTES, pool.capacity_bytes),
            (stats::POOL_USED_BYTES, pool.used_bytes),
            (stats::POOL_HEAP_FALLBACKS, pool.heap_fallbacks),
        ]);
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        counts.extend([
            (stats::WALL_CLOCK_MS, u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)),
            (stats::CHUNK_READ_BYTES, now(&self.served[Operation::Read as usize].0)),
            (stats::CHUNK_WRITTEN_BYTES, now(&self.served[Operation::Write as usize].0)),
        ]);
        let mut counts: Vec<_> = counts.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        for (operation, (_, histogram)) in Operation::ALL.into_iter().zip(&self.served) {
            let latencies = histogram.latencies();
            counts.push((operation.count_name().to_owned(), latencies.count()));
            counts.push((operation.sum_name(), latencies.sum_us));
            counts.extend(latencies.buckets.into_iter().enumerate().map(|(at, n)| (operation.bucket_name(at), n)));
        }
        HostStats { name: name.to_owned(), counts }
    }
}

/// Returns the named counters of chunks served, by transport.
pub(crate) fn by_transport(served: ServedChunks) -> impl Iterator<Item = (String, u64)> {
    let counts = [
        (stats::TCP_CHUNK_BYTES, served.tcp_bytes),
        (stats::RDMA_BYTES, served.rdma_bytes),
        (stats::RDMA_REQUESTS, served.rdma_requests),
        (stats::RDMA_POSTS, served.posts),
        (stats::RDMA_REGISTRATIONS, served.registrations),
        (stats::RDMA_COPIED_BYTES, served.copied_bytes),
    ];
    counts.into_iter().map(|(name, value)| (name.to_owned(), value))
}

/// Returns the resident memory of this process, or 0 if the operating system does not report it.
fn memory_bytes() -> u64 {
    std::fs::read_to_string("/proc/self/status").ok().and_then(|text| resident_bytes(&text)).unwrap_or(0)
}

/// Unlike `statm`, `status` counts in KiB at every page size.
fn resident_bytes(status: &str) -> Option<u64> {
    let kib: u64 = status.split_once("\nVmRSS:")?.1.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
#[path = "counters_tests.rs"]
mod tests;
