//! The Forebay client library, used by the mount, the movers, the stager and the command line.
//!
//! [`Cluster`] holds the cluster map and the connections. [`Filesystem`] keeps a session alive, routes and retries
//! metadata RPCs so that each mutation applies once, writes dirty data to drives as stripes with parity, and reads it
//! back, reconstructing unavailable chunks. [`Mender`] rebuilds missing chunks. The crate knows nothing of FUSE or the
//! drive format.
//!
//! Calls that applications do not make are on borrowed handles: [`Filesystem::quota`], [`Filesystem::checker`] and
//! [`Filesystem::mover`].
//!
//! Metadata is cached only under leases, and [`Beholder`] is notified when one ends. A read therefore sees every write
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
mod around;
mod attributes;
mod cluster;
mod delegation;
mod deprecated;
mod error;
mod file;
mod filesystem;
mod freed;
mod frozen;
mod fsck;
mod leases;
mod list_ahead;
mod locks;
mod log;
mod mend;
mod mover;
mod namespace;
mod open_ahead;
mod opens;
mod parts;
mod path;
mod pool;
mod quota;
mod read;
mod read_cache;
mod route;
mod session;
mod shape;
mod shard;
mod space;
mod stat_ahead;
mod stripe;
mod task;
mod windows;
mod write;

pub use cluster::{ClientOptions, Cluster};
pub use error::ClientError;
pub use file::wall_clock;
pub use filesystem::Filesystem;
pub use frozen::{FrozenPage, FrozenReader};
pub use fsck::{Checker, Summary};
pub use leases::Beholder;
pub use mend::{Mend, Mended, Mender};
pub use mover::{MoverOps, SmallFile};
pub use namespace::NewEntry;
pub use quota::Quotas;
pub use shape::Allocation;
pub use task::TaskRun;
pub use write::Written;
