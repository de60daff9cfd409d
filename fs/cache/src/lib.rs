//! The client's caches and caching policies, with no I/O, clocks or threads.
//!
//! Writes:
//!
//! * [`WriteBuffer`] holds written data until it is durable. A byte is in exactly one place until it is taken out. A
//!   later write wins over an earlier one, including one restored after a failed write-back.
//! * [`pack`] divides dirty data into stripes, and [`build_stripe`] assembles a stripe.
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
//!
//! Reads:
//!
//! * [`HedgePolicy`] decides when to hedge a slow read.
//! * [`ReadAround`] widens small reads and caches the result, and [`StrideDetector`] prefetches for strided reads.
//! * [`ReadCacheIndex`] indexes the node's read cache, and [`PassthroughCache`] its whole-file copies for FUSE passthrough.
#![forbid(unsafe_code)]

mod buffer;
mod build_stripe;
mod delegation_cache;
mod hedge;
mod leases;
mod list_prefetch;
mod locks;
mod lookup_hints;
mod open_prefetch;
mod opens;
mod pack;
mod parts;
mod passthrough;
mod read_around;
mod read_cache;
mod recent_map;
pub mod repack;
mod stat_prefetch;
mod stragglers;
mod strides;

pub use buffer::WriteBuffer;
pub use build_stripe::{BuiltStripe, StripePieces, build_stripe, build_stripe_pieces};
pub use delegation_cache::{Batch, BatchOutcome, DelegationCache, FreezeGuard, LocalResult, ServerFallback};
pub use hedge::{HedgeDelay, HedgePolicy};
pub use leases::{AttemptTracker, EntrySource, EvictionCandidate, LeaseCache, Target, Ticket, claims};
pub use list_prefetch::{ListPrefetcher, ListingHead, ListingState, MAX_PREFETCH_ENTRIES};
pub use locks::{HeldLocks, LockNumbers};
pub use lookup_hints::LookupHints;
pub use open_prefetch::{OpenPrefetchRequest, OpenPrefetcher};
pub use opens::{CloseOutcome, Opens};
pub use pack::{Packed, Run, pack};
pub use parts::{PartitionMap, merge_attrs};
pub use passthrough::{CopyJob, PassthroughCache};
pub use read_around::{ReadAround, join, part, slices};
pub use read_cache::{CHECKED_BYTES, CacheHit, LEAST_BYTES, Place, ReadCacheIndex};
pub use stat_prefetch::{MissAction, StatPrefetcher};
pub use stragglers::Stragglers;
pub use strides::StrideDetector;
