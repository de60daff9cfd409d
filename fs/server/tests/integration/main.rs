//! Integration tests on a whole cluster in one process, with real Raft, stores and connections, but no mount and no
//! Slurm.
//!
//! Each subject is a module of this one test binary, because linking a binary with RocksDB takes longer than compiling
//! its tests.

mod access;
mod ahead;
mod around;
mod balance;
mod behind;
mod clocks;
mod cluster;
mod codes;
mod coherence;
mod compression;
mod dedup;
mod delegation;
mod delegation_faults;
mod deliveries;
mod drives;
mod eviction;
mod fsck;
mod full;
mod hashes;
mod large_directory;
mod large_jobs;
mod locks;
mod mover;
mod pages;
mod partition;
mod power;
mod quota;
mod rebuild;
mod room;
mod s3_exports;
mod s3_imports;
mod scrub;
mod shared_stripes;
mod snapshot_reads;
mod snapshots;
mod split;
mod spread;
mod stats;
mod streaming;
mod uploads;
