//! Finds the extents that reference stripes or evicted objects, for the [rewrite](crate::ops::rewrite).
//!
//! There is no index from stripes to extents, so this reads the whole extent table. The scans are paged and store nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{ByteRange, Location, ObjectRef, ShardId, StripeId, Timestamp};
use forebay_wire::meta::Loan;
use forebay_wire::meta::dedup::StripeShape;
use forebay_wire::meta::rewrite::{ObjectUse, Reference, ReferencePage, StoredRun};

use crate::error::ShardError;
use crate::record::{ExtentRecord, StripeRecord, StripeState, decode};
use crate::snapshot::{self, versions};
use crate::{Shard, key};

type Rows = Vec<(forebay_env::Key, Vec<u8>)>;

/// A live stripe that this shard has allocated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StripeUse {
    pub shape: StripeShape,
    /// The lengths of this shard's extents of it, and 1 for each pin. Shared data counts once for each extent, and
    /// compressed data at its full size.
    pub live_bytes: u64,
    /// Whether other shards reference it too.
    pub is_lent: bool,
}

impl StripeUse {
    /// The size of its data chunks together.
    pub fn data_bytes(&self) -> u64 {
        u64::from(self.shape.geometry.data) * u64::from(self.shape.chunk_bytes)
    }
}

/// What an extent needs of its stripe, if it is in one.
pub(crate) fn stored_run(ExtentRecord { len, location }: &ExtentRecord) -> Option<StoredRun> {
    let (at, len) = match location {
        Location::Stripe(at) => (at, *len),
        Location::Compressed(frame) => (&frame.at, frame.stored_bytes()),
        Location::Hole | Location::Inline(_) | Location::Object(_) => return None,
    };
    Some(StoredRun { stripe: at.stripe, offset: at.offset, len: len.try_into().ok()? })
}

impl<K: Kv> Shard<K> {
    /// Scans up to `limit` stripes after `after`. Returns this shard's live ones, and where to continue (`None` at the end).
    pub fn stripe_uses(
        &self,
        after: Option<StripeId>,
        limit: usize,
    ) -> Result<(Vec<StripeUse>, Option<StripeId>), ShardError> {
        let (first, end) = self.keys().all(b'S');
        let start = after.map_or(first, |after| key::after(&self.keys().stripe(after)));
        let rows = self.kv().scan(&start, &end, limit)?;
        let found = rows.iter().filter_map(|(row, value)| self.use_of(key::stripe_of(row), value)).collect();
        Ok((found, rows.last().filter(|_| rows.len() == limit).map(|(row, _)| key::stripe_of(row))))
    }

    /// One of this shard's stripes, if it is live.
    pub fn stripe_use(&self, stripe: StripeId) -> Result<Option<StripeUse>, ShardError> {
        Ok(self.kv().get(&self.keys().stripe(stripe))?.and_then(|value| self.use_of(stripe, &value)))
    }

    /// An unreadable record is left to fsck.
    fn use_of(&self, stripe: StripeId, value: &[u8]) -> Option<StripeUse> {
        let StripeRecord { state, geometry, chunk_bytes, live_bytes, loans, .. } = decode("stripe", value).ok()?;
        let shape = StripeShape { stripe, geometry, chunk_bytes };
        (matches!(state, StripeState::Live) && stripe.shard() == self.id()).then_some(StripeUse {
            shape,
            live_bytes,
            is_lent: loans > 0,
        })
    }

    /// The shards that have borrowed a stripe.
    pub fn borrowers_of(&self, stripe: StripeId) -> Result<BTreeSet<ShardId>, ShardError> {
        let (start, end) = self.keys().loans_of(stripe);
        let rows = self.kv().scan(&start, &end, usize::MAX)?;
        rows.iter().map(|(_, value)| decode("loan", value).map(|loan: Loan| loan.txn.source)).collect()
    }

    /// Scans up to `limit` extents and versions of extents, and returns those whose stripes are wanted. `from` is empty
    /// at the start.
    pub fn references(
        &self,
        is_wanted: &dyn Fn(StripeId) -> bool,
        from: &[u8],
        limit: usize,
    ) -> Result<ReferencePage, ShardError> {
        let (tx, (rows, next), mut found) =
            (self.view(Timestamp::default()), self.extent_rows(from, limit)?, Vec::new());
        for (row, value) in &rows {
            // An unreadable row is left to fsck. Its stripe's live bytes then exceed those of the references.
            let Ok(extent) = decode::<ExtentRecord>("extent", value) else { continue };
            let Some(stored) = stored_run(&extent).filter(|run| is_wanted(run.stripe)) else { continue };
            let (Some(live), Ok(len)) = (versions::row_of(row), extent.len.try_into()) else { continue };
            let (fs, ino, offset) = (key::fs_of(&live), key::ino_of(&live), key::number(&live, 16));
            let is_in_snapshot = snapshot::is_seen(&tx, row, value)?;
            found.push(Reference { fs, ino, offset, len, stored, is_in_snapshot, is_live: live == *row });
        }
        Ok(ReferencePage { found, next })
    }

    /// The same for objects whose keys are wanted.
    pub fn object_uses(
        &self,
        is_wanted: &dyn Fn(&str) -> bool,
        from: &[u8],
    ) -> Result<(Vec<ObjectUse>, Option<Bytes>), ShardError> {
        const ROWS: usize = 2048;
        let (rows, next) = self.extent_rows(from, ROWS)?;
        let mut found: BTreeMap<String, ObjectUse> = BTreeMap::new();
        for (row, value) in &rows {
            let Ok(ExtentRecord { len, location: Location::Object(at) }) = decode("extent", value) else { continue };
            let Some(live) = versions::row_of(row).filter(|_| is_wanted(&at.key)) else { continue };
            let (range, object) = (ByteRange::new(at.offset, len), ObjectRef { offset: 0, ..at });
            let new = |_: &String| ObjectUse { object: object.clone(), extents: Vec::new() };
            let known = found.entry(object.key.clone()).or_insert_with_key(new);
            known.extents.push(((key::fs_of(&live), key::ino_of(&live), key::number(&live, 16)), range));
        }
        Ok((found.into_values().collect(), next))
    }

    /// A page of the extent table, and where the next begins.
    fn extent_rows(&self, from: &[u8], limit: usize) -> Result<(Rows, Option<Bytes>), ShardError> {
        let (first, end) = self.keys().all(b'E');
        let rows = self.kv().scan(&first.max(self.keys().whole(from)).min(end.clone()), &end, limit)?;
        let next = rows.last().filter(|_| rows.len() == limit).map(|(row, _)| Bytes::from([&row[3..], &[0]].concat()));
        Ok((rows, next))
    }
}
