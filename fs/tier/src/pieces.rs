//! Plans reads: splits a file range into pieces of bounded size, and gathers small pieces into few requests.

use bytes::Bytes;
use forebay_types::{ByteRange, Extent, Location, StripeId, TierId};

/// A request of its own costs more than the data of a shorter extent.
pub const SMALL_BYTES: u64 = 64 << 10;
/// Small extents with at most this much between them in their stripe or frame are read together.
const GAP_BYTES: u64 = 16 << 10;
/// The same in an object, where a request takes longer and whole blocks are read to verify it.
const OBJECT_GAP_BYTES: u64 = 256 << 10;
/// The most that such a read covers.
const GATHERED_MAX_BYTES: u64 = 2 << 20;

/// Covers `range` with consecutive pieces of at most `piece_bytes`. Gaps between extents become holes.
pub fn pieces(extents: &[Extent], range: ByteRange, piece_bytes: u64) -> Vec<Extent> {
    let mut out = Vec::new();
    let mut at = range.offset;
    for extent in extents.iter().filter_map(|extent| extent.clip(range)) {
        hole(&mut out, at, extent.range.offset, piece_bytes);
        at = extent.range.end();
        cut(&mut out, &extent, piece_bytes);
    }
    hole(&mut out, at, range.end(), piece_bytes);
    out
}

fn hole(out: &mut Vec<Extent>, from: u64, to: u64, piece_bytes: u64) {
    cut(out, &Extent { range: ByteRange::between(from, to), location: Location::Hole }, piece_bytes);
}

fn cut(out: &mut Vec<Extent>, extent: &Extent, piece_bytes: u64) {
    let piece_bytes = piece_bytes.max(1);
    let parts = extent.range.len.div_ceil(piece_bytes);
    out.extend(
        (0..parts).filter_map(|n| extent.clip(ByteRange::new(extent.range.offset + n * piece_bytes, piece_bytes))),
    );
}

/// One read that has the data of one or more extents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gathered {
    /// What to read. It begins as one of the extents does, but may go on with bytes that are not the file's.
    pub source: Extent,
    /// The range of the file in which the extents lie.
    pub span: ByteRange,
    /// The index of each extent, and where it is in the data that is read.
    pub parts: Vec<(usize, ByteRange)>,
}

impl Gathered {
    /// The index and the data of each extent, given all the data of [`Self::source`].
    pub fn split<'a>(&'a self, data: &'a Bytes) -> impl Iterator<Item = (usize, Bytes)> + 'a {
        self.parts.iter().map(move |(index, at)| (*index, data.slice(at.offset as usize..at.end() as usize)))
    }
}

/// What one request can read from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Container<'a> {
    Stripe(StripeId),
    /// With the frame's offset in its stripe.
    Frame(StripeId, u32),
    Object(TierId, &'a str, &'a str),
}

/// Plans the reads of `extents`, in the order of the file. Without `joins_objects`, each cold extent gets its own.
pub fn gather(extents: &[Extent], joins_objects: bool) -> Vec<Gathered> {
    let mut places = Vec::with_capacity(extents.len());
    for (index, extent) in extents.iter().enumerate() {
        let place = match &extent.location {
            _ if extent.range.len >= SMALL_BYTES => None,
            Location::Stripe(at) => Some((Container::Stripe(at.stripe), u64::from(at.offset))),
            Location::Compressed(it) => Some((Container::Frame(it.at.stripe, it.at.offset), u64::from(it.offset))),
            Location::Object(it) if joins_objects => Some((Container::Object(it.tier, &it.key, &it.etag), it.offset)),
            Location::Object(_) | Location::Hole | Location::Inline(_) => None,
        };
        places.push((place, index));
    }
    places.sort_unstable();
    let (mut reads, mut start): (Vec<Gathered>, Option<(Container<'_>, u64)>) = (Vec::new(), None);
    for (place, index) in places {
        let range = extents[index].range;
        let gap_bytes = if matches!(place, Some((Container::Object(..), _))) { OBJECT_GAP_BYTES } else { GAP_BYTES };
        if let (Some((container, offset)), Some((last, first)), Some(read)) = (place, start, reads.last_mut())
            && container == last
            && offset - first <= read.source.range.len + gap_bytes
            && offset - first + range.len <= GATHERED_MAX_BYTES
        {
            let at = ByteRange::new(offset - first, range.len);
            read.source.range.len = read.source.range.len.max(at.end());
            read.span = ByteRange::between(read.span.offset.min(range.offset), read.span.end().max(range.end()));
            read.parts.push((index, at));
        } else {
            let parts = vec![(index, ByteRange::new(0, range.len))];
            reads.push(Gathered { source: extents[index].clone(), span: range, parts });
            start = place;
        }
    }
    reads.sort_unstable_by_key(|read| read.span.offset);
    reads
}

#[cfg(test)]
#[path = "pieces_tests.rs"]
mod tests;
