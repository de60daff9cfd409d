//! The Forebay client library, used by the mount, the movers, the stager and the command line.
//!
//! [`Cluster`] holds the cluster map and the connections. [`Filesystem`] keeps a session alive, routes and retries
//! metadata RPCs so that each mutation applies once, writes dirty data to drives as stripes with parity, and reads it
//! back, reconstructing unavailable chunks. [`ChunkRepairer`] rebuilds missing chunks. The crate knows nothing of FUSE or the
//! drive format.
//!
//! Calls that applications do not make are on borrowed handles: [`Filesystem::quota`], [`Filesystem::checker`] and
//! [`Filesystem::mover`]. [`Filesystem::snapshot`] reads a snapshot, and a [`Tree`] walks either.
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
//! * A write is acknowledged only if space was granted for it, or if it is stored.
//! * Acknowledged work is dropped only after a conflict, and is then reported as a [`Loss`].
//! * Every wait ends at the operation's deadline ([`ClientOptions::timeout`]), except after
//!   [`Cluster::wait_through_outages`].
#![forbid(unsafe_code)]

mod admin;
mod background;
mod cluster;
mod dedup;
mod error;
mod file;
mod filesystem;
mod grants;
mod handover;
mod journal;
mod leases;
mod log;
mod loss;
mod mover;
mod namespace;
mod prefetch;
mod read;
mod recovery;
mod replay;
mod session;
mod shard;
mod snapshot;
mod space;
mod stripe;
mod walk;
mod write;
mod write_back;

pub use admin::fsck::{Checker, Summary};
pub use admin::lost_files::LostFile;
pub use admin::quota::Quotas;
pub use admin::repair::{ChunkRepairer, RepairOutcome, RepairRequest};
pub use admin::snapshots::SnapshotWork;
pub use admin::task::TaskRun;
pub use cluster::{ClientOptions, Cluster};
pub use dedup::Author;
pub use error::{ClientError, absent_is_none, unless_gone};
pub use file::fence::{Holders, Lineage, LockListener, LostLock};
pub use file::shape::Allocation;
pub use file::wall_clock;
pub use filesystem::{FileRead, Filesystem};
pub use forebay_meta::{mode_in_other_group, mode_permits, narrowed_acl, plain_mode};
pub use handover::{SavedSession, Suspension};
pub use journal::{Notes, Request};
pub use leases::InvalidationListener;
pub use loss::Loss;
pub use mover::{MoverOps, SmallFile};
pub use namespace::NewEntry;
pub use namespace::sorted::{NamedInode, SortedPage};
pub use read::ahead::Prefetched;
pub use read::frozen::{FrozenPage, FrozenReader};
pub use recovery::Recovery;
pub use session::export_rule::ExportStatus;
pub use snapshot::SnapshotReader;
pub use snapshot::mismatches::SnapshotMismatches;
pub use walk::{Listing, Tree, Walk, WalkPage};
pub use write::Writer;
pub use write_back::Written;
