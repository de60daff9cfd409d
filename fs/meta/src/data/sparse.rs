//! Finds mostly dead (*sparse*) stripes for compaction. They arise when files that shared a stripe are removed or
//! overwritten.
//!
//! A stripe's chunks stay as long as any extent references it, and there is no index from stripes to extents.
//! Compaction therefore scans the shard's live stripes ([`Shard::scan_for_sparse`]), and if enough are sparse, scans
//! all files' extents once ([`Shard::extents_referencing`]). Data in sparse stripes is rewritten and swapped into the map as for
//! defragmentation. Both scans are paged and store nothing.
//!
//! Compacting a stripe that a snapshot sees frees nothing. If a sparse stripe is older than a snapshot, the first scan
//! therefore goes on through the extents of the filesystems that have snapshots, and leaves out the stripes they keep.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Kv;
use forebay_types::{ByteRange, Extent, FsId, InodeId, StripeId, Timestamp};

use crate::Shard;
use crate::error::ShardError;
use crate::key;
use crate::record::{ExtentRecord, StripeRecord, StripeState, decode};
use crate::snapshot;

/// A stripe is sparse if its capacity is more than this many times its live bytes. Compressed data counts at its
/// uncompressed size, so such stripes become sparse later than others.
const SPARSE_RATIO: u64 = 2;

/// The progress and result of scanning a shard's live stripes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SparseStripes {
    /// The sparse stripes, each with its capacity and live bytes.
    pub found: BTreeMap<StripeId, (u64, u64)>,
    /// The total data capacity of all live stripes, in bytes.
    pub room_bytes: u64,
    after: Option<StripeId>,
    /// The sparse stripes that a snapshot may see.
    doubtful: BTreeMap<StripeId, (u64, u64)>,
    /// Once all stripes are scanned, the key of the next extent to read, without the shard's prefix.
    extents_from: Option<Vec<u8>>,
}

/// The position of an extent, from which a scan continues.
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
    /// Scans the next `limit` rows, and returns whether there may be more.
    pub fn scan_for_sparse(&self, stripes: &mut SparseStripes, limit: usize) -> Result<bool, ShardError> {
        if let Some(from) = stripes.extents_from.take() {
            return self.scan_for_seen(stripes, &from, limit);
        }
        let (mut start, end) = self.keys().all(b'S');
        if let Some(after) = stripes.after {
            start = key::after(&self.keys().stripe(after));
        }
        let rows = self.kv().scan(&start, &end, limit)?;
        let held_below = self.view(Timestamp::default()).snapshots.stripes_below();
        for (key, value) in &rows {
            let stripe = key::stripe_of(key);
            stripes.after = Some(stripe);
            let record: StripeRecord = decode("stripe", value)?;
            if record.state != StripeState::Live {
                continue;
            }
            let room = u64::from(record.geometry.data) * u64::from(record.chunk_bytes);
            stripes.room_bytes += room;
            // Compacting a lent stripe frees nothing while the borrower references it.
            let is_lent = record.loans > 0 && stripe.shard() == self.id();
            let may_be_seen = held_below.is_some_and(|below| stripe.shard() != self.id() || stripe.sequence() < below);
            if !is_lent && record.live_bytes * SPARSE_RATIO < room {
                let list = if may_be_seen { &mut stripes.doubtful } else { &mut stripes.found };
                list.insert(stripe, (room, record.live_bytes));
            }
        }
        if rows.len() < limit && !stripes.doubtful.is_empty() {
            stripes.extents_from = Some(vec![b'E']);
            return Ok(true);
        }
        Ok(rows.len() == limit)
    }

    /// Scans the next `limit` extents and their versions, and drops the doubtful stripes that a snapshot sees. At the end
    /// the others count as found. A row that changes meanwhile is met as a version, since those come last.
    fn scan_for_seen(&self, stripes: &mut SparseStripes, from: &[u8], limit: usize) -> Result<bool, ShardError> {
        let tx = self.view(Timestamp::default());
        let rows = self.kv().scan(&tx.keys.whole(from), &tx.keys.all(b'E').1, limit)?;
        for (row, value) in &rows {
            let ExtentRecord { location, .. } = decode("extent", value)?;
            if let Some(at) = location.stripe()
                && stripes.doubtful.contains_key(&at.stripe)
                && snapshot::is_seen(&tx, row, value)?
            {
                stripes.doubtful.remove(&at.stripe);
            }
        }
        let goes_on = rows.len() == limit && !stripes.doubtful.is_empty();
        let Some((last, _)) = rows.last().filter(|_| goes_on) else {
            stripes.found.append(&mut stripes.doubtful);
            return Ok(false);
        };
        let (fs, mut next) = (key::fs_of(last), key::after(last));
        if !fs.is_history() && !tx.snapshots.has_cuts_of(fs) {
            next = next.max(tx.keys.of_fs(b'E', fs).1);
        }
        stripes.extents_from = Some(next[3..].to_vec());
        Ok(true)
    }

    /// Scans the next `limit` extents of all files. Returns those that reference one of `stripes`, and the position to
    /// continue from (`None` at the end).
    pub fn extents_referencing(
        &self,
        stripes: &BTreeSet<StripeId>,
        after: Option<ExtentPlace>,
        limit: usize,
    ) -> Result<(Vec<ExtentsOf>, Option<ExtentPlace>), ShardError> {
        // The versions of extents follow the live ones, and are never rewritten.
        let (mut start, end) = (self.keys().all(b'E').0, self.keys().of_fs(b'E', FsId(0).history()).0);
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
