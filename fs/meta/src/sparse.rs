//! Stripes of which little is left: files that shared them were removed, or most of what was written with the rest was written anew.
//!
//! The chunks of a stripe stay as long as anything names it, and nothing says who does. So who wants their room back looks at all live
//! stripes of the shard ([`Shard::look_for_sparse`]), and if enough of them are sparse goes once through the extents of all files
//! ([`Shard::naming`]): what names a sparse stripe is written elsewhere and exchanged in the map like what is packed.
//! Both are done a page at a time, and nothing is stored of them.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Kv;
use forebay_types::{ByteRange, Extent, FsId, InodeId, StripeId};

use crate::Shard;
use crate::error::ShardError;
use crate::key;
use crate::record::{ExtentRecord, StripeRecord, StripeState, decode};

/// A stripe is sparse where less than one byte of so many of its data is named. Of compressed bytes those count that they were, so
/// such a stripe is called sparse later than others.
const ROOM_PER_LIVE: u64 = 2;

/// What is found by looking at the live stripes of a shard.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SparseStripes {
    /// The sparse ones, with what each has room for and how much of that is named.
    pub found: BTreeMap<StripeId, (u64, u64)>,
    /// Bytes of data that all live stripes have room for.
    pub room_bytes: u64,
    after: Option<StripeId>,
}

/// An extent's place: where to go on.
pub type ExtentPlace = (FsId, InodeId, u64);

/// Extents of one file, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExtentsOf {
    /// The filesystem.
    pub fs: FsId,
    /// The file.
    pub ino: InodeId,
    /// Some of its extents.
    pub extents: Vec<Extent>,
}

impl<K: Kv> Shard<K> {
    /// Looks at the next stripes, at most `limit`; whether there may be more.
    pub fn look_for_sparse(&self, stripes: &mut SparseStripes, limit: usize) -> Result<bool, ShardError> {
        let (mut start, end) = self.keys().all(b'S');
        if let Some(after) = stripes.after {
            start = key::after(&self.keys().stripe(after));
        }
        let rows = self.kv().scan(&start, &end, limit)?;
        for (key, value) in &rows {
            let stripe = key::stripe_of(key);
            stripes.after = Some(stripe);
            let record: StripeRecord = decode("stripe", value)?;
            if record.state != StripeState::Live {
                continue;
            }
            let room = u64::from(record.geometry.data) * u64::from(record.chunk_bytes);
            stripes.room_bytes += room;
            // Emptying what is lent wins nothing while the borrower names it.
            let is_lent = record.loans > 0 && stripe.shard() == self.id();
            if !is_lent && record.live_bytes * ROOM_PER_LIVE < room {
                stripes.found.insert(stripe, (room, record.live_bytes));
            }
        }
        Ok(rows.len() == limit)
    }

    /// Extents that name one of these stripes, of the next `limit` extents of all files, and where to go on; nowhere at the end.
    pub fn naming(
        &self,
        stripes: &BTreeSet<StripeId>,
        after: Option<ExtentPlace>,
        limit: usize,
    ) -> Result<(Vec<ExtentsOf>, Option<ExtentPlace>), ShardError> {
        let (mut start, end) = self.keys().all(b'E');
        if let Some((fs, ino, offset)) = after {
            start = key::after(&self.keys().extent(fs, ino, offset));
        }
        let rows = self.kv().scan(&start, &end, limit)?;
        let place = |key: &[u8]| (key::fs_of(key), key::ino_of(key), key::number(key, 16));
        let next = if rows.len() < limit { None } else { rows.last().map(|(key, _)| place(key)) };
        let mut all: Vec<ExtentsOf> = Vec::new();
        for (key, value) in &rows {
            let ExtentRecord { len, location } = decode("extent", value)?;
            if !location.stripe().is_some_and(|at| stripes.contains(&at.stripe)) {
                continue;
            }
            let (fs, ino, offset) = place(key);
            let extent = Extent { range: ByteRange::new(offset, len), location };
            match all.last_mut() {
                Some(last) if (last.fs, last.ino) == (fs, ino) => last.extents.push(extent),
                _ => all.push(ExtentsOf { fs, ino, extents: vec![extent] }),
            }
        }
        Ok((all, next))
    }
}
