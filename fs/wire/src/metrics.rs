//! The names and descriptions of all Prometheus metrics.

/// The type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Only increases, until its process restarts.
    Counter,
    /// A current value.
    Gauge,
    /// Counts of latencies by bucket.
    Histogram,
}

/// A family of time series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Metric {
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Its description: one line without backslashes.
    pub help: &'static str,
}

macro_rules! metrics {
    ($($constant:ident: $kind:ident $name:literal $help:literal)+) => {
        $(
            #[doc = $help]
            pub const $constant: Metric = Metric { name: $name, kind: Kind::$kind, help: $help };
        )+
        /// Every metric.
        pub const ALL: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    HOST_IO_BYTES: Counter "forebay_host_io_bytes_total"
        "Chunk bytes read and written, parity included."
    HOST_LATENCY_SECONDS: Histogram "forebay_host_latency_seconds"
        "Time that the host took for a request."
    HOST_MEMORY_BYTES: Gauge "forebay_host_memory_bytes"
        "Resident memory of the process."
    HOST_LEASES: Gauge "forebay_host_leases"
        "Leases that the host's shard leaders have granted."
    HOST_LEASE_TABLE_RATIO: Gauge "forebay_host_lease_table_fill_ratio"
        "Leases of the host's fullest shard, as a fraction of the limit."
    HOST_LEASES_EVICTED: Counter "forebay_host_leases_evicted_total"
        "Leases revoked because a table was nearly full."
    HOST_DENIED_REQUESTS: Counter "forebay_host_denied_requests_total"
        "Requests of credentials that an export rule or a role has refused."
    HOST_RDMA_LISTENING: Gauge "forebay_host_rdma_listening"
        "1 if the host accepts RDMA links."
    HOST_TIME_SECONDS: Gauge "forebay_host_time_seconds"
        "The host's wall clock."
    HOST_PANICKED: Gauge "forebay_host_panicked"
        "1 while the host's directory holds the record of a panic."
    CLUSTER_HOST_UP: Gauge "forebay_cluster_host_up"
        "1 if the host is up."
    CLUSTER_DRIVE_UP: Gauge "forebay_cluster_drive_up"
        "1 if the drive is active and its host is up."
    CLUSTER_CAPACITY_BYTES: Gauge "forebay_cluster_capacity_bytes"
        "Size of the hot drives that are up, parity included."
    CLUSTER_FREE_BYTES: Gauge "forebay_cluster_free_bytes"
        "Free space of the hot drives that are up, parity included."
    CLUSTER_WARM_CAPACITY_BYTES: Gauge "forebay_cluster_warm_capacity_bytes"
        "Size of the warm drives that are up, parity included."
    CLUSTER_WARM_FREE_BYTES: Gauge "forebay_cluster_warm_free_bytes"
        "Free space of the warm drives that are up, parity included."
    CLUSTER_USABLE_BYTES: Gauge "forebay_cluster_usable_bytes"
        "File data that a class of drives can hold."
    CLUSTER_AVAILABLE_BYTES: Gauge "forebay_cluster_available_bytes"
        "File data that a class of drives can still take, as df shows it."
    CLUSTER_GRANTED_BYTES: Gauge "forebay_cluster_granted_bytes"
        "Space promised to clients and to the scratch of jobs."
    CLUSTER_RESERVED_BYTES: Gauge "forebay_cluster_reserved_bytes"
        "Unwritten space that fallocate has reserved."
    CLUSTER_COLD_BYTES: Gauge "forebay_cluster_cold_bytes"
        "File data that is only in a cold tier."
    FILESYSTEM_CAPACITY_BYTES: Gauge "forebay_filesystem_capacity_bytes"
        "Capacity of a filesystem that has one."
    FILESYSTEM_USED_BYTES: Gauge "forebay_filesystem_used_bytes"
        "Bytes that count against that capacity."
    FILESYSTEM_DEDUPLICATED_BYTES: Counter "forebay_filesystem_deduplicated_bytes_total"
        "Written bytes that deduplication found stored already."
    CLUSTER_DEGRADED_STRIPES: Gauge "forebay_cluster_degraded_stripes"
        "Stripes that lack chunks."
    CLUSTER_REBUILD_REMAINING_BYTES: Gauge "forebay_cluster_rebuild_remaining_bytes"
        "Chunk bytes that are left to rebuild or move."
    CLIENT_IO_BYTES: Counter "forebay_client_io_bytes_total"
        "Bytes that applications read and wrote."
    CLIENT_OPERATIONS: Counter "forebay_client_operations_total"
        "Requests of applications."
    CLIENT_LATENCY_SECONDS: Histogram "forebay_client_latency_seconds"
        "Time that the client took for a request of an application."
    CLIENT_DIRTY_BYTES: Gauge "forebay_client_dirty_bytes"
        "Written bytes that are not durable yet."
    CLIENT_PAYLOAD_COPIED_BYTES: Counter "forebay_client_payload_copied_bytes_total"
        "File data that the client has copied between its own buffers."
    CLIENT_FUSE_REQUESTS: Counter "forebay_client_fuse_requests_total"
        "Requests of the kernel that the client has answered."
    CLIENT_FUSE_WAITS: Counter "forebay_client_fuse_waits_total"
        "Requests of the kernel that the client could not answer at once."
    CLIENT_METADATA_RPCS: Counter "forebay_client_metadata_rpcs_total"
        "Requests that the client has sent to metadata shards, retries included."
    JOB_IO_BYTES: Counter "forebay_job_io_bytes_total"
        "Bytes that a job read and wrote."
    JOB_OPERATIONS: Counter "forebay_job_operations_total"
        "Requests of a job."
    S3_REQUESTS: Counter "forebay_s3_requests_total"
        "Requests that an S3 gateway has answered."
    S3_IO_BYTES: Counter "forebay_s3_io_bytes_total"
        "Bytes of objects that an S3 gateway has sent and received."
    S3_CERTIFICATE_END: Gauge "forebay_s3_certificate_end_timestamp_seconds"
        "When the certificate that the S3 gateway serves expires."
    S3_READY: Gauge "forebay_s3_ready"
        "1 if the S3 gateway reaches the cluster group."
    BLOCK_IO_BYTES: Counter "forebay_block_io_bytes_total"
        "Bytes of an image that its NBD server has read and written."
    BLOCK_OPERATIONS: Counter "forebay_block_operations_total"
        "Requests of an NBD server to its image."
    STAGER_JOBS: Gauge "forebay_stager_jobs"
        "Jobs in each staging phase."
    STAGER_REMAINING_BYTES: Gauge "forebay_stager_remaining_bytes"
        "Bytes that are left to stage."
    STAGER_STAGED_BYTES: Counter "forebay_stager_staged_bytes_total"
        "Bytes copied from and to cold tiers for jobs, datasets and path rules."
    STAGER_STAGED_FILES: Counter "forebay_stager_staged_files_total"
        "Files staged, including those that needed no copy."
}
