//! The log-structured chunk store of one drive: placement, indexing, durability and crash recovery.
//!
//! This crate performs no I/O and reads no clock. [`DriveCore::step`] takes one [`Input`] and appends [`Effect`]s. The
//! device's owner performs them and feeds the results back.
//!
//! # On-device format
//!
//! Integers are little-endian, except stripe ids. Each header is one [`BLOCK`] (4096 bytes) that ends in the CRC32C of
//! the preceding bytes and carries a version. An unknown version is rejected.
//!
//! * The first MiB holds the [`Superblock`], at 0 and again at 512 KiB.
//! * Equal-sized segments follow. A segment starts with two copies of its [`SegmentHeader`], followed by records in
//!   sequence order. A record is a *chunk* (header block and payload), *tombstones* (up to [`TOMBSTONES_MAX`] deleted
//!   keys), or a *mark*, which only reports the durable sequence number or covers a torn write.
//! * Every header write takes the drive's next *sequence* number. Each start continues far above all earlier ones,
//!   using a start counter in the superblock. A segment's *generation* is the sequence number of its header; a record
//!   with another generation is left over from an earlier use. A record also stores its own segment and offset, so user
//!   data that looks like a record is not mistaken for one.
//! * Every record stores the highest sequence number that was durable when it was written. After a crash, damage up to
//!   the largest of these is reported as corruption. Damage above it is a torn write and is dropped.
//!
//! # Invariants
//!
//! * A chunk record is live if it has its key's highest sequence number and no tombstone of the key has a higher bound.
//! * Writes are acknowledged in sequence order: everything up to `durable` is on the medium.
//! * A tombstone stays until no record that it kills is left on the device. A segment is reused only after its free
//!   header is durable, and that header is written only after everything that emptied the segment is durable.
//! * A segment is discarded only after its free header is durable, and is not reused before the discard has ended.
//! * A failed write or flush stops all further writes, because the device's contents are then unknown.
//! * Chunks of one lifetime class share segments. Tombstones have their own, so that no two segments wait for each
//!   other. A large drive also separates shards, and cleaner copies from new data. Only a nearly full drive mixes them.
//!
//! # The index
//!
//! The index is in memory. An external store caches the contents of each full segment as one row
//! ([`DriveCore::next_row`]), and recovery scans the other segments record by record ([`Scan`]). A row is trusted only
//! if the segment on the device has the same generation and last record. A missing, stale or foreign row therefore only
//! slows the start. Nothing on the device refers to rows.
#![forbid(unsafe_code)]

mod clean;
mod core;
mod durability;
mod index;
mod layout;
mod reads;
mod record;
mod recovery;
mod row;
mod scan;
mod segment_scan;
mod space;
mod spec;
mod superblock;
mod wanted;
#[cfg(test)]
mod world;

pub use crate::core::{
    ChunkInfo, ChunkPut, CoreStats, Done, DriveCore, Effect, Input, OpNumber, Purpose, ReadNumber, ReadOutcome, Refusal,
};
pub use clean::CleanPlan;
pub use index::ChunkKey;
pub use layout::{Layout, LayoutError, SUPERBLOCK_OFFSETS};
pub use reads::ChunkPlace;
pub use record::{
    BLOCK, Chunk, FormatError, Record, RecordKind, SEGMENT_HEAD_BYTES, SegmentHeader, SegmentUse, Stream,
    TOMBSTONES_MAX, Tombstone,
};
pub use recovery::{CorruptRegion, Recovered, RecoveryReport};
pub use row::IndexRow;
pub use scan::Scan;
pub use segment_scan::{Need, SegmentScan};
pub use spec::DriveSpec;
pub use superblock::{SUPERBLOCK_VERSION, Superblock, SuperblockError};
pub use wanted::BlockSelection;
