//! The client of a Forebay cluster: what the mount, the movers, the stager and the command line all use.
//!
//! Job: hold the cluster map and the connections ([`Cluster`]), keep a session alive, route and retry metadata calls
//! so that each mutation happens once, cut dirty bytes into stripes with parity and put them on drives, and read them
//! back, rebuilding what cannot be had ([`Filesystem`]). [`Mender`] puts chunks where they are missing.
//!
//! Coherence: what shards tell is believed under leases only ([`Beholder`] is told when one ends), so a read sees every
//! write that ended before it on any node. A file is written behind under an exclusive lease, and through where several
//! nodes write it. In directories that are delegated to it the client goes on by itself, and sends their shards its log
//! ([`ClientOptions::delegate`]). Invariants: an extent is committed only with the receipts of a write quorum of its chunks; no
//! byte is returned that did not pass its checksum; every wait ends at the operation's deadline
//! ([`ClientOptions::timeout`]). Knows neither FUSE nor drives.
#![forbid(unsafe_code)]

mod accesses;
mod around;
mod attributes;
mod cluster;
mod delegation;
mod error;
mod exchange_all;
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
mod namespace;
mod open_ahead;
mod opens;
mod parts;
mod path;
mod pool;
mod quota;
mod read;
mod read_cache;
mod repack;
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
pub use exchange_all::SmallFile;
pub use file::wall_clock;
pub use filesystem::Filesystem;
pub use frozen::{FrozenPage, FrozenReader};
pub use fsck::Summary;
pub use leases::Beholder;
pub use mend::{Mend, Mended, Mender};
pub use namespace::NewEntry;
pub use shape::Allocation;
pub use task::TaskRun;
pub use write::Written;
