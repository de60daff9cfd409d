//! The client cache core.
//!
//! Job: keep bytes that applications wrote until they are durable ([`WriteBuffer`]), and decide how they go out
//! ([`pack`]) and how they lie in a stripe ([`lay_out`]). Invariants: a byte handed in is in exactly one place until it is taken; a later write of a byte wins
//! over an earlier one, also over one handed back after a failed write-back. [`LeaseCache`] keeps what shards have told, for
//! as long as it may be believed. [`Opens`] counts what is open here, and knows what shards have been told of it. [`HeldLocks`] remembers the locks that shards gave this node's programs. [`Mirrors`] has the
//! directories that are delegated to this node, and the log of what it has done in them. [`Parts`] knows which part of a
//! directory that is split a name is in, [`LastFound`] what a name is likely to stand for. [`Paces`] says when a read has waited long enough for a drive. [`repack`] says which small
//! extents are to be written together. [`OpenAhead`] says which files are opened before anybody asks for them, [`ListAhead`] which directories are listed, [`StatAhead`] whose attributes are told. [`ReadAround`] says when more is read than was asked for, and keeps it, [`Strides`] what is read ahead where a file is read in equal steps. [`ReadCacheIndex`] knows what was read before and is kept on this node, [`Copies`] which whole files are. Knows no I/O, clock or threads.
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
