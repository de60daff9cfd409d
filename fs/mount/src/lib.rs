//! Mounts a cluster's filesystem on a compute node.
//!
//! [`fuse`] translates between the kernel's FUSE requests and the client library. [`daemon`], [`launch`] and [`guard`]
//! make up `forebay-client`, which starts and stops a mount. [`node`] serves local requests from Slurm's Prolog and
//! Epilog and from `forebay local`. [`restart`] hands a busy mount to a new program, and a takeover continues
//! one whose daemon was killed.
//!
//! Invariants:
//!
//! * The kernel caches only what the client holds under a lease, and reads directly only immutable files
//!   ([`Passthrough`]).
//! * Every request ends by the client's deadline.
//! * A thread that reads requests never waits for one.
//! * The client library knows nothing of FUSE, and this crate knows nothing of shards or drives.
#![forbid(unsafe_code)]
// The future of a request is deeply nested.
#![recursion_limit = "256"]

mod accounting;
mod cache_file;
mod checkpoints;
mod cores;
pub mod daemon;
mod datasets;
mod error;
mod export_rule;
pub mod fuse;
pub mod guard;
mod io_limit;
mod journal;
pub mod launch;
mod listing_order;
mod losses;
mod memory;
mod metrics;
pub mod mounts;
pub mod node;
mod options;
mod passthrough;
pub mod program;
pub mod remount;
pub mod restart;
mod snapshots;
pub mod supervisor;
mod takeover;
mod traffic;
pub mod umount;

pub use accounting::{Accounting, JobCounts};
pub use error::MountError;
pub use memory::MemoryLimits;
pub use options::{DEFAULT_KEY, DEFAULT_LOG, DEFAULT_PORT, Datasets, MountOptions, MountSource, host_address};
pub use passthrough::Passthrough;
pub use traffic::Traffic;
