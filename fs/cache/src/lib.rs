//! The client's caches and caching policies, with no I/O, clocks or threads.
//!
//! Writes:
//!
//! * [`WriteBuffer`] holds written data until it is durable. A byte is in exactly one place until it is taken out. A
//!   later write wins over an earlier one, including one restored after a failed write-back.
//! * [`pack`] divides dirty data into stripes, and [`build_stripe`] assembles a stripe.
//! * [`WritePatterns`] predicts which bytes of a shared file to lease.
//! * [`repack`] plans the defragmentation of small extents.
//!
//! Metadata:
//!
//! * [`LeaseCache`] caches attributes and directory entries while their leases are valid.
//! * [`Opens`] counts open files and tracks which opens the shards know of.
//! * [`HeldLocks`] records the locks that this node's applications hold.
//! * [`DelegationCache`] holds the delegated directories and the log of local operations in them.
//! * [`PartitionMap`] maps names to the partitions of split directories, and [`LookupHints`] keeps lookup hints.
//! * [`OpenPrefetcher`], [`ListPrefetcher`] and [`StatPrefetcher`] choose the opens, listings and attributes to prefetch.
//! * [`NamePrefetcher`] decides when lookups in a directory are worth a listing.
//!
//! Reads:
//!
//! * [`HedgePolicy`] decides when to hedge a slow read.
//! * [`ReadAround`] widens small reads and caches the result, and [`StrideDetector`] prefetches for strided reads.
//! * [`SequentialStream`] decides how far to read ahead, from its file's [`ReadHistory`].
//! * [`ReadCacheIndex`] indexes the node's read cache, and [`PassthroughCache`] its whole-file copies for FUSE passthrough.
//!
//! [`ByInode`] splits a table and its lock by inode, and [`ByKey`] by any other key. A [`SparseMutex`] is not locked
//! to search an empty table.
#![forbid(unsafe_code)]

mod by_inode;
mod data;
mod delegation;
mod leases;
mod prefetch;
mod recent_map;
mod sparse;
mod writeback;

pub use by_inode::{ByInode, ByKey};
pub use data::hedge::{HedgeDelay, HedgePolicy};
pub use data::passthrough::{CopyJob, PassthroughCache};
pub use data::read_around::{ReadAround, join, part, slices};
pub use data::read_around_data::ReadAroundData;
pub use data::read_cache::{CHECKED_BYTES, CacheHit, LEAST_BYTES, Place, ReadCacheIndex, ReadCacheLookup};
pub use delegation::{Batch, BatchOutcome, DelegationCache, FreezeGuard, LocalResult, Purpose, ServerFallback};
pub use leases::cache::{
    AttemptTracker, DropNumber, EntrySource, EvictionCandidate, Generations, LeaseCache, Listing, Target, Ticket,
    claims,
};
pub use leases::locks::{HeldLocks, LockNumbers};
pub use leases::lookup_hints::LookupHints;
pub use leases::opens::{CloseOutcome, Opens};
pub use leases::parts::{PartitionMap, merge_attrs};
pub use prefetch::list::{ListPrefetcher, ListingHead, ListingState, MAX_PREFETCH_ENTRIES};
pub use prefetch::names::NamePrefetcher;
pub use prefetch::open::{OpenPrefetchRequest, OpenPrefetcher};
pub use prefetch::sequential::{ReadHistory, STREAM_BEHIND_BYTES, STREAM_READ_BYTES, SequentialStream};
pub use prefetch::stat::{MissAction, StatPrefetcher};
pub use prefetch::strides::StrideDetector;
pub use prefetch::subtrees::{SubtreePrefetcher, TreeWalk};
pub use sparse::{SparseGuard, SparseMutex, Table};
pub use writeback::buffer::WriteBuffer;
pub use writeback::build_stripe::{BuiltStripe, StripePieces, build_stripe, build_stripe_pieces};
pub use writeback::pack::{Packed, Run, pack};
pub use writeback::patterns::WritePatterns;
pub use writeback::repack;
pub use writeback::stragglers::Stragglers;
