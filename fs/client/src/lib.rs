//! The Forebay client library, used by the mount, the movers, the stager and the command line.
//!
//! [`Cluster`] holds the cluster map and the connections. [`Filesystem`] keeps a session alive, routes and retries
//! metadata RPCs so that each mutation applies once, writes dirty data to drives as stripes with parity, and reads it
//! back, reconstructing unavailable chunks. [`ChunkRepairer`] rebuilds missing chunks. The crate knows nothing of FUSE or the
//! drive format.
//!
//! Calls that applications do not make are on borrowed handles: [`Filesystem::quota`], [`Filesystem::checker`] and
//! [`Filesystem::mover`]. [`Filesystem::snapshot`] reads a snapshot.
//!
//! Metadata is cached only under leases, and [`InvalidationListener`] is notified when one ends. A read therefore sees every write
//! that completed before it on any node. A file is written back under an exclusive lease, and written through when
//! several nodes write it. In delegated directories the client runs operations locally and sends its log to the shards
//! later ([`ClientOptions::delegate`]).
//!
//! Invariants:
//!
//! * An extent is committed only with receipts for a write quorum of its chunks.
//! * No data is returned that did not pass its checksum.
//! * Every wait ends at the operation's deadline ([`ClientOptions::timeout`]).
#![forbid(unsafe_code)]

mod accesses;
mod activity;
mod attributes;
mod busy_directories;
mod capacity;
mod cluster;
mod dedup;
mod delegation;
mod deprecated;
mod encryption;
mod error;
mod export_rule;
mod extent_budget;
mod extent_cache;
mod file;
mod filesystem;
mod freed;
mod frozen;
mod fsck;
mod leases;
mod level;
#[cfg(test)]
mod lib_tests;
mod list_prefetch;
mod locks;
mod log;
mod mover;
mod name_prefetch;
mod namespace;
mod open_prefetch;
mod opens;
mod parts;
mod path;
mod policy;
mod pool;
mod purge;
mod quota;
mod read;
mod read_ahead;
mod read_around;
mod read_cache;
mod redirect;
mod reopen;
mod repair;
mod reserved;
mod route;
mod session;
mod shape;
mod shard;
mod snapshot;
mod snapshot_admin;
mod sorted;
mod space;
mod stat_prefetch;
mod stripe;
mod task;
mod write;

pub use cluster::{ClientOptions, Cluster};
pub use dedup::Author;
pub use error::ClientError;
pub use export_rule::ExportStatus;
pub use file::wall_clock;
pub use filesystem::Filesystem;
pub use forebay_meta::mode_permits;
pub use frozen::{FrozenPage, FrozenReader};
pub use fsck::{Checker, Summary};
pub use leases::InvalidationListener;
pub use mover::{MoverOps, SmallFile};
pub use namespace::NewEntry;
pub use quota::Quotas;
pub use read_ahead::Prefetched;
pub use repair::{ChunkRepairer, RepairOutcome, RepairRequest};
pub use shape::Allocation;
pub use snapshot::SnapshotReader;
pub use snapshot_admin::SnapshotWork;
pub use sorted::{NamedInode, SortedPage};
pub use task::TaskRun;
pub use write::{Writer, Written};

/// Former name of [`InvalidationListener`].
#[deprecated(note = "use `InvalidationListener`")]
pub use leases::InvalidationListener as Beholder;
/// Former name of [`ChunkRepairer`].
#[deprecated(note = "use `ChunkRepairer`")]
pub type Mender = ChunkRepairer;
/// Former name of [`RepairRequest`].
#[deprecated(note = "use `RepairRequest`")]
pub type Mend = RepairRequest;
/// Former name of [`RepairOutcome`].
#[deprecated(note = "use `RepairOutcome`")]
pub type Mended = RepairOutcome;
