//! The client's caches and caching policies, with no I/O, clocks or threads.
//!
//! Writes:
//!
//! * [`WriteBuffer`] holds written data until it is durable. A byte is in exactly one place until it is taken out. A
//!   later write wins over an earlier one, including one restored after a failed write-back.
//! * [`pack`] divides dirty data into stripes, and [`lay_out`] assembles a stripe.
//! * [`repack`] plans the defragmentation of small extents.
//!
//! Metadata:
//!
//! * [`LeaseCache`] caches attributes and directory entries while their leases are valid.
//! * [`Opens`] counts open files and tracks which opens the shards know of.
//! * [`HeldLocks`] records the locks that this node's applications hold.
//! * [`Mirrors`] holds the delegated directories and the log of local operations in them.
//! * [`Parts`] maps names to the partitions of split directories, and [`LastFound`] keeps lookup hints.
//! * [`OpenAhead`], [`ListAhead`] and [`StatAhead`] choose the opens, listings and attributes to prefetch.
//!
//! Reads:
//!
//! * [`Paces`] decides when to hedge a slow read.
//! * [`ReadAround`] widens small reads and caches the result, and [`Strides`] prefetches for strided reads.
//! * [`ReadCacheIndex`] indexes the node's read cache, and [`Copies`] its whole-file copies for FUSE passthrough.
#![forbid(unsafe_code)]

mod around;
mod buffer;
mod copies;
mod last_found;
mod latecomers;
mod latest;
mod lay_out;
mod leases;
mod list_ahead;
mod locks;
mod mirrors;
mod open_ahead;
mod opens;
mod pace;
mod pack;
mod parts;
mod read_cache;
pub mod repack;
mod stat_ahead;
mod strides;

pub use around::{ReadAround, join, part, slices};
pub use buffer::WriteBuffer;
pub use copies::{Copies, ToCopy};
pub use last_found::LastFound;
pub use latecomers::Latecomers;
pub use lay_out::{Laid, StripePieces, lay_out, lay_out_pieces};
pub use leases::{Attempted, Learned, LeaseCache, Old, Target, Ticket, claims};
pub use list_ahead::{Beginning, ENTRIES_AHEAD, ListAhead, Listed};
pub use locks::{HeldLocks, LockNumbers};
pub use mirrors::{Batch, Detour, Here, Mirrors, Seal, Sent};
pub use open_ahead::{Next, OpenAhead};
pub use opens::{Closed, Opens};
pub use pace::{Paces, Patience};
pub use pack::{Packed, Run, pack};
pub use parts::{Parts, together};
pub use read_cache::{CHECKED_BYTES, Found, LEAST_BYTES, Place, ReadCacheIndex};
pub use stat_ahead::{Missed, StatAhead};
pub use strides::Strides;
