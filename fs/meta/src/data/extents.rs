//! A file's extent map: where each byte range is stored.
//!
//! Invariants: a file's extents do not overlap or extend past its size, and holes are not stored. The extents add up to
//! the inode's extent count and its allocated, cold and saved bytes, to the filesystem's usage, and to the stripes'
//! live bytes; allocated bytes and usage also include [reserved](crate::data::reservation) holes. A corrupt count stays wrong
//! until fsck repairs it, and fails no operation.

use std::collections::BTreeMap;

use forebay_types::{Attr, ByteRange, Errno, Extent, FsId, InodeId, Location, StripeId, limits};

use crate::data::stripes;
use crate::error::Fault;
use crate::key;
use crate::record::{ExtentRecord, Inode, decode};
use crate::tx::{MANY, NEIGHBOURS, Tx};

/// Maximum number of extents that one log entry removes when deleting an inode.
const REAP_EXTENTS: usize = 4096;
const PAGE: usize = 512;

fn parse(key: &[u8], value: &[u8]) -> Result<Extent, Fault> {
    let record: ExtentRecord = decode("extent", value)?;
    Ok(Extent { range: ByteRange::new(key::number(key, 16), record.len), location: record.location })
}

/// Prefetches a file's whole extent map before `count` extents are replaced, if that is cheaper than separate lookups.
pub(crate) fn expect(tx: &mut Tx<'_>, fs: FsId, inode: &Inode, count: usize) -> Result<(), Fault> {
    let most = count * NEIGHBOURS;
    if count >= MANY && inode.extents <= most as u64 {
        tx.expect(tx.keys.of_inode(b'E', fs, inode.attr.ino), most)?;
    }
    Ok(())
}

/// Returns up to `limit` extents that overlap `range`, in order and not clipped. `limit` must not be 0.
pub(crate) fn overlapping(
    tx: &Tx<'_>,
    fs: FsId,
    ino: InodeId,
    range: ByteRange,
    limit: usize,
) -> Result<Vec<Extent>, Fault> {
    if range.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    // Try a point lookup first, which is much cheaper than a seek. An extent that covers the whole range is the only
    // one.
    if let Some(extent) = at(tx, fs, ino, range.offset)?.filter(|extent| extent.range.end() >= range.end()) {
        return Ok(vec![extent]);
    }
    let before = (tx.keys.extent(fs, ino, 0), tx.keys.extent(fs, ino, range.offset));
    // An extent written by this log entry is the nearest one if it reaches into the range.
    let written = tx.last_written(&before).map(|(key, value)| parse(&key, &value)).transpose()?;
    let nearest = match written.filter(|extent| extent.range.end() > range.offset) {
        None if range.offset > 0 => tx.last(&before)?.map(|(key, value)| parse(&key, &value)).transpose()?,
        written => written,
    };
    if let Some(extent) = nearest {
        if extent.range.end() >= range.end() {
            return Ok(vec![extent]);
        }
        if extent.range.end() > range.offset {
            found.push(extent);
        }
    }
    let within = (tx.keys.extent(fs, ino, range.offset), tx.keys.extent(fs, ino, range.end()));
    for (key, value) in tx.scan(&within, limit.saturating_sub(found.len()))? {
        found.push(parse(&key, &value)?);
    }
    Ok(found)
}

/// The value of [`Inode::inline`] for a file with `extents` extents, one of which has this offset and location.
pub(crate) fn is_inline(extents: u64, offset: u64, location: &Location) -> bool {
    extents == 1 && offset == 0 && matches!(location, Location::Inline(_))
}

/// Accumulates the effect of extent changes on counters outside the inode: filesystem usage and stripes' live bytes.
#[derive(Default)]
struct Tally {
    bytes: i64,
    saved_bytes: i64,
    live_bytes: BTreeMap<StripeId, i64>,
}

impl Tally {
    fn add(&mut self, location: &Location, bytes: i64) {
        self.bytes += bytes;
        self.saved_bytes += location.saved_bytes(bytes.unsigned_abs()) as i64 * bytes.signum();
        if let Some(at) = location.stripe() {
            *self.live_bytes.entry(at.stripe).or_default() += bytes;
        }
    }

    fn settle(self, tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
        for (stripe, bytes) in self.live_bytes.into_iter().filter(|(_, bytes)| *bytes != 0) {
            stripes::add_live(tx, stripe, bytes)?;
        }
        tx.add_usage(fs, self.bytes, 0, self.saved_bytes)
    }
}

fn store(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, extent: Extent, tally: &mut Tally) {
    let len = extent.range.len;
    if len == 0 || extent.location == Location::Hole {
        return;
    }
    let reserved = inode.reservation.overlap(extent.range);
    inode.reservation.unused_bytes = inode.reservation.unused_bytes.saturating_sub(reserved);
    tally.bytes -= reserved as i64;
    let attr = &mut inode.attr;
    attr.allocated_bytes = attr.allocated_bytes.saturating_add(len - reserved);
    inode.extents = inode.extents.saturating_add(1);
    inode.inline = is_inline(inode.extents, extent.range.offset, &extent.location);
    if let Location::Object(_) = extent.location {
        attr.cold_bytes = attr.cold_bytes.saturating_add(len);
    }
    inode.attr.saved_bytes = inode.attr.saved_bytes.saturating_add(extent.location.saved_bytes(len));
    tally.add(&extent.location, len as i64);
    let key = tx.keys.extent(fs, inode.attr.ino, extent.range.offset);
    tx.put(key, &ExtentRecord { len, location: extent.location });
}

fn erase(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, extent: &Extent, tally: &mut Tally) {
    let len = extent.range.len;
    let reserved = inode.reservation.overlap(extent.range);
    inode.reservation.unused_bytes = inode.reservation.unused_bytes.saturating_add(reserved);
    tally.bytes += reserved as i64;
    let attr = &mut inode.attr;
    attr.allocated_bytes = attr.allocated_bytes.saturating_sub(len - reserved);
    inode.extents = inode.extents.saturating_sub(1);
    inode.inline = false;
    if let Location::Object(_) = extent.location {
        attr.cold_bytes = attr.cold_bytes.saturating_sub(len);
    }
    inode.attr.saved_bytes = inode.attr.saved_bytes.saturating_sub(extent.location.saved_bytes(len));
    tally.add(&extent.location, -(len as i64));
    tx.delete(tx.keys.extent(fs, inode.attr.ino, extent.range.offset));
}

fn cut_out(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, range: ByteRange, tally: &mut Tally) -> Result<(), Fault> {
    let ino = inode.attr.ino;
    let mut page = overlapping(tx, fs, ino, range, PAGE)?;
    loop {
        let next = page.last().filter(|_| page.len() >= PAGE).map(|last| last.range.offset + 1);
        for extent in page {
            erase(tx, fs, inode, &extent, tally);
            for rest in [ByteRange::between(0, range.offset), ByteRange::between(range.end(), u64::MAX)] {
                if let Some(kept) = extent.clip(rest) {
                    store(tx, fs, inode, kept, tally);
                }
            }
        }
        let Some(next) = next else { return Ok(()) };
        // A search from the range's start would pass over all erased extents again for each page.
        let rows = tx.scan(&(tx.keys.extent(fs, ino, next), tx.keys.extent(fs, ino, range.end())), PAGE)?;
        page = rows.iter().map(|(key, value)| parse(key, value)).collect::<Result<_, _>>()?;
    }
}

/// Makes `range` a hole. The caller writes the inode.
pub(crate) fn clear(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, range: ByteRange) -> Result<(), Fault> {
    let mut tally = Tally::default();
    cut_out(tx, fs, inode, range, &mut tally)?;
    tally.settle(tx, fs)
}

/// Stores an extent, replacing whatever was mapped in its range. The caller writes the inode.
pub(crate) fn put(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode, extent: Extent) -> Result<(), Fault> {
    put_all(tx, fs, inode, u64::MAX, std::iter::once(extent))
}

/// [`put`] for several extents. The file had no data at or after `end`, so extents there need no overlap search.
pub(crate) fn put_all(
    tx: &mut Tx<'_>,
    fs: FsId,
    inode: &mut Inode,
    end: u64,
    extents: impl Iterator<Item = Extent>,
) -> Result<(), Fault> {
    let mut tally = Tally::default();
    for extent in extents {
        if extent.range.offset < end {
            cut_out(tx, fs, inode, extent.range, &mut tally)?;
        }
        store(tx, fs, inode, extent, &mut tally);
    }
    tally.settle(tx, fs)
}

/// Returns a file's extents, at most `limit`.
pub(crate) fn all(tx: &Tx<'_>, fs: FsId, attr: &Attr, limit: usize) -> Result<Vec<Extent>, Fault> {
    let whole = at(tx, fs, attr.ino, 0)?.filter(|first| first.range.end() >= attr.size);
    match whole {
        Some(whole) => Ok(vec![whole]),
        None => overlapping(tx, fs, attr.ino, ByteRange::new(0, u64::MAX), limit),
    }
}

/// The extent that begins at an offset, if any.
fn at(tx: &Tx<'_>, fs: FsId, ino: InodeId, offset: u64) -> Result<Option<Extent>, Fault> {
    let key = tx.keys.extent(fs, ino, offset);
    let value = tx.get_raw(&key)?;
    value.map(|value| parse(&key, &value)).transpose()
}

/// Removes a bounded number of extents of a file being deleted, and returns whether none are left. The caller writes or
/// deletes the inode.
pub(crate) fn clear_some(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode) -> Result<bool, Fault> {
    // If the count is wrong, fsck finds the extents left behind.
    if inode.extents == 0 {
        return Ok(true);
    }
    if inode.inline && inode.reservation.is_empty() {
        tx.add_usage(fs, -(inode.attr.allocated_bytes as i64), 0, 0)?;
        tx.delete(tx.keys.extent(fs, inode.attr.ino, 0));
        return Ok(true);
    }
    if inode.extents == 1
        && let Some(only) = at(tx, fs, inode.attr.ino, 0)?
    {
        let mut tally = Tally::default();
        erase(tx, fs, inode, &only, &mut tally);
        tally.settle(tx, fs)?;
        return Ok(true);
    }
    let page = tx.scan(&tx.keys.of_inode(b'E', fs, inode.attr.ino), REAP_EXTENTS)?;
    let all = page.len() < REAP_EXTENTS;
    let mut tally = Tally::default();
    for (key, value) in page {
        erase(tx, fs, inode, &parse(&key, &value)?, &mut tally);
    }
    tally.settle(tx, fs)?;
    Ok(all)
}

/// Validates a list of extents before it is stored: ordered, not overlapping, and within the limits.
pub(crate) fn check(extents: &[Extent]) -> Result<(), Errno> {
    if extents.len() > limits::EXTENTS_PER_MESSAGE {
        return Err(Errno::Invalid);
    }
    let mut at = 0;
    for extent in extents {
        let range = extent.range;
        let end = range.offset.checked_add(range.len).ok_or(Errno::TooBig)?;
        if end > limits::FILE_SIZE_MAX {
            return Err(Errno::TooBig);
        }
        if range.is_empty() || range.offset < at {
            return Err(Errno::Invalid);
        }
        at = end;
        if !fits(&extent.location, range.len) {
            return Err(Errno::Invalid);
        }
    }
    Ok(())
}

/// Whether `location` is valid for an extent of `len` bytes.
pub(crate) fn fits(location: &Location, len: u64) -> bool {
    match location {
        Location::Hole => true,
        Location::Inline(bytes) => bytes.len() as u64 == len && bytes.len() <= limits::INLINE_MAX,
        Location::Stripe(at) => stripes::fits(at, len),
        Location::Object(at) => at.offset.checked_add(len).is_some_and(|end| end <= at.object_bytes),
        Location::Compressed(frame) => frame.is_sound(len) && stripes::fits(&frame.at, frame.stored_bytes()),
    }
}

/// Whether two neighbouring extents are contiguous in both the file and their storage.
fn joins(a: &Extent, b: &Extent) -> bool {
    if a.range.end() != b.range.offset {
        return false;
    }
    match (&a.location, &b.location) {
        (Location::Hole, Location::Hole) => true,
        (Location::Stripe(x), Location::Stripe(y)) => {
            x.stripe == y.stripe
                && x.geometry == y.geometry
                && x.chunk_bytes == y.chunk_bytes
                && u64::from(x.offset) + a.range.len == u64::from(y.offset)
        }
        (Location::Object(x), Location::Object(y)) => {
            (x.tier, &x.key, &x.etag, x.object_bytes) == (y.tier, &y.key, &y.etag, y.object_bytes)
                && x.offset + a.range.len == y.offset
        }
        (Location::Compressed(x), Location::Compressed(y)) => {
            (x.at, x.codec, x.frame_bytes, &x.blocks) == (y.at, y.codec, y.frame_bytes, &y.blocks)
                && u64::from(x.offset) + a.range.len == u64::from(y.offset)
        }
        _ => false,
    }
}

/// Returns the canonical form of a map over `range`: holes are explicit, and contiguous extents, including inline ones,
/// are merged. Two maps of the same data in the same locations then compare equal however they were split.
pub(crate) fn normalize(extents: &[Extent], range: ByteRange) -> Vec<Extent> {
    let mut out: Vec<Extent> = Vec::new();
    let push = |out: &mut Vec<Extent>, extent: Extent| match out.last_mut() {
        Some(last) if joins(last, &extent) => last.range.len += extent.range.len,
        Some(last) => match (&last.location, &extent.location) {
            (Location::Inline(a), Location::Inline(b)) if last.range.end() == extent.range.offset => {
                last.location = Location::Inline([&a[..], &b[..]].concat().into());
                last.range.len += extent.range.len;
            }
            _ => out.push(extent),
        },
        None => out.push(extent),
    };
    let mut at = range.offset;
    let hole = |from, to| Extent { range: ByteRange::between(from, to), location: Location::Hole };
    for extent in extents.iter().filter_map(|e| e.clip(range)) {
        if extent.range.offset > at {
            push(&mut out, hole(at, extent.range.offset));
        }
        at = extent.range.end();
        push(&mut out, extent);
    }
    if at < range.end() {
        push(&mut out, hole(at, range.end()));
    }
    out
}
