//! Space that `fallocate` has reserved in a file.
//!
//! A hole within a reserved range counts in the inode's allocated bytes, and so in `st_blocks`, usage, quotas and the
//! capacity. A write there turns reserved bytes into data and leaves those totals unchanged. It does not change the
//! ranges either, so random writes do not fragment them.

use forebay_types::{ByteRange, Errno, FsId, Owner, Space};
use serde::{Deserialize, Serialize};

use crate::data::extents;
use crate::error::Fault;
use crate::key;
use crate::record::Inode;
use crate::tx::Tx;

/// The most separate ranges of one file, which bounds the size of its inode.
const MAX_RANGES: usize = 256;
/// Extents read at a time.
const PAGE: usize = 1024;

/// A file's reserved ranges.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub(crate) struct Reservation {
    /// In order, and neither overlapping nor adjacent. They may extend past the end of the file.
    ranges: Vec<ByteRange>,
    /// The bytes within them that no extent covers.
    pub unused_bytes: u64,
}

impl Reservation {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The bytes of `range` that are within the reserved ranges.
    pub fn overlap(&self, range: ByteRange) -> u64 {
        self.ranges.iter().filter_map(|reserved| reserved.intersect(range)).map(|part| part.len).sum()
    }

    fn without(&self, range: ByteRange) -> Vec<ByteRange> {
        let outside = [ByteRange::between(0, range.offset), ByteRange::between(range.end(), u64::MAX)];
        self.ranges.iter().flat_map(|reserved| outside.map(|side| reserved.intersect(side))).flatten().collect()
    }

    fn with(&self, range: ByteRange) -> Vec<ByteRange> {
        let touches = |other: &ByteRange| other.offset <= range.end() && range.offset <= other.end();
        let (joined, mut ranges): (Vec<ByteRange>, Vec<ByteRange>) = self.ranges.iter().copied().partition(touches);
        let join = |a: ByteRange, b: ByteRange| ByteRange::between(a.offset.min(b.offset), a.end().max(b.end()));
        ranges.push(joined.into_iter().fold(range, join));
        ranges.sort_unstable();
        ranges
    }
}

/// Reserves the holes in `range`, unless that takes more than `free_bytes`. The caller writes the inode.
pub(crate) fn add(
    tx: &mut Tx<'_>,
    fs: FsId,
    inode: &mut Inode,
    range: ByteRange,
    free_bytes: u64,
) -> Result<(), Fault> {
    let unreserved = |part: ByteRange| part.len - inode.reservation.overlap(part);
    let (mut needed, mut rest) = (unreserved(range), range);
    loop {
        let page = extents::overlapping(tx, fs, inode.attr.ino, rest, PAGE)?;
        let written: u64 = page.iter().filter_map(|extent| extent.range.intersect(rest)).map(unreserved).sum();
        needed = needed.saturating_sub(written);
        let Some(last) = page.last().filter(|_| page.len() >= PAGE) else { break };
        rest = ByteRange::between(last.range.end(), range.end());
    }
    if needed > free_bytes || i64::try_from(needed).is_err() {
        return Err(Errno::NoSpace.into());
    }
    let ranges = inode.reservation.with(range);
    if ranges.len() > MAX_RANGES {
        // `posix_fallocate` then writes to the range instead.
        return Err(Errno::NotSupported.into());
    }
    inode.reservation = Reservation { ranges, unused_bytes: inode.reservation.unused_bytes.saturating_add(needed) };
    inode.attr.allocated_bytes = inode.attr.allocated_bytes.saturating_add(needed);
    tx.add_usage(fs, needed as i64, 0, 0)
}

/// Ends the reservation of `range`, which must have no extents. It stays if the file would get too many ranges. The
/// caller writes or deletes the inode.
pub(crate) fn release(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, range: ByteRange) -> Result<(), Fault> {
    let ranges = inode.reservation.without(range);
    if inode.reservation.is_empty() || ranges.len() > MAX_RANGES {
        return Ok(());
    }
    let unused_bytes = inode.reservation.unused_bytes;
    let freed = inode.reservation.overlap(range).min(unused_bytes);
    inode.reservation = Reservation { ranges, unused_bytes: unused_bytes - freed };
    inode.attr.allocated_bytes = inode.attr.allocated_bytes.saturating_sub(freed);
    tx.add_usage(fs, -(freed as i64), 0, 0)
}

/// Recomputes the unused bytes from the ranges of all the file's extents, for a repair.
pub(crate) fn recount(reservation: &mut Reservation, extents: &[ByteRange]) {
    let written: u64 = extents.iter().map(|range| reservation.overlap(*range)).sum();
    reservation.unused_bytes = reservation.overlap(ByteRange::new(0, u64::MAX)).saturating_sub(written);
}

/// The unused reserved bytes of all filesystems in this shard, which share the drives.
pub(crate) fn total(tx: &Tx<'_>) -> Result<u64, Fault> {
    let mut total = 0_u64;
    for (row, _) in tx.scan(&tx.keys.all(b'F'), usize::MAX)? {
        let reserved: Option<Space> = tx.get("owner's usage", &tx.keys.owner(key::fs_of(&row), Owner::RESERVED))?;
        total = total.saturating_add(reserved.unwrap_or_default().bytes);
    }
    Ok(total)
}

impl<K: forebay_env::Kv> crate::Shard<K> {
    /// The unused reserved bytes of all filesystems in this shard.
    pub fn reserved_bytes(&self) -> Result<u64, forebay_wire::meta::MetaError> {
        Ok(total(&self.view(forebay_types::Timestamp::default()))?)
    }
}
