//! Real FUSE mounts: POSIX behaviour, coherence between nodes and kernel bypass.

mod bypass;
mod cached_requests;
mod datasets;
mod dedup;
mod export_rules;
mod killed_client;
mod large_jobs;
mod limits;
mod lock_counts;
mod memory;
mod mpi;
mod never_hangs;
mod passthrough;
mod posix_calls;
mod posix_conformance;
mod posix_programs;
mod quotas;
mod races;
mod random_operations;
mod scattered_writes;
mod training;
mod two_nodes;
