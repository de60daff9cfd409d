//! Stripe redundancy: the drives of reassigned placement group slots, and the degraded stripes.
//!
//! When the cluster map assigns a slot to another drive, the shard leader logs that ([`crate::Input::Slot`]) before it
//! rebuilds anything. From that entry on, this and every later leader accept only the new drive's receipts for the
//! slot. So the only stripes that can lack a chunk on the new drive are those that were live before the entry
//! ([`Shard::stripes_of`]) and those listed as degraded ([`Shard::lacking`]).

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Kv;
use forebay_types::{DriveId, Epoch, Geometry, PgId, StripeId};

use crate::Shard;
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::{Counters, ExtentRecord, SlotRecord, StripeRecord, StripeState, decode};
use crate::shard::Export;
use crate::tx::Tx;

/// What a rebuild needs to know about a stripe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StripeFacts {
    pub stripe: StripeId,
    /// Its erasure code.
    pub geometry: Geometry,
    /// Bytes of each chunk.
    pub chunk_bytes: u32,
    /// A bit for each chunk that is not proven to be on its slot's drive.
    pub missing: u64,
}

impl StripeFacts {
    /// The indexes of the chunks that are not proven to be on their drives.
    pub fn missing_chunks(&self) -> impl Iterator<Item = u8> + use<> {
        let missing = self.missing;
        (0..self.geometry.width() as u8).filter(move |index| missing & bit(*index) != 0)
    }
}

/// A chunk's bit in the `missing` mask.
pub(crate) fn bit(index: u8) -> u64 {
    1_u64.checked_shl(index.into()).unwrap_or(0)
}

/// The reassigned slots of a placement group.
pub(crate) fn given(tx: &Tx<'_>, pg: PgId) -> Result<BTreeMap<u8, SlotRecord>, Fault> {
    let rows = tx.scan(&tx.keys.slots_of(pg), usize::MAX)?;
    rows.iter().map(|(key, value)| Ok((key::slot_of(key).1, decode("slot", value)?))).collect()
}

/// Records a slot's new drive, unless an assignment from the same or a later epoch is already recorded.
pub(crate) fn give(tx: &mut Tx<'_>, pg: PgId, index: u8, slot: SlotRecord) -> Result<(), Fault> {
    let key = tx.keys.slot(pg, index);
    let known: Option<SlotRecord> = tx.get("slot", &key)?;
    if known.is_none_or(|known| known.since < slot.since) {
        tx.put(key, &slot);
    }
    Ok(())
}

/// Marks chunks as present, unless their slots have been reassigned to other drives again.
pub(crate) fn mark_repaired(tx: &mut Tx<'_>, chunks: &[(StripeId, u8, DriveId)]) -> Result<(), Fault> {
    for &(stripe, index, drive) in chunks {
        let key = tx.keys.stripe(stripe);
        let Some(mut record) = tx.get::<StripeRecord>("stripe", &key)? else { continue };
        let slot: Option<SlotRecord> = tx.get("slot", &tx.keys.slot(stripe.pg(), index))?;
        if record.missing & bit(index) == 0 || slot.is_some_and(|slot| slot.drive != drive) {
            continue;
        }
        record.missing &= !bit(index);
        tx.put(key, &record);
        if record.missing == 0 && record.state == StripeState::Live {
            tx.delete(tx.keys.lacking(stripe));
        }
    }
    Ok(())
}

/// Marks chunks as missing, unless their slots have been reassigned to other drives.
pub(crate) fn lost(tx: &mut Tx<'_>, chunks: &[(StripeId, u8, DriveId)]) -> Result<(), Fault> {
    for &(stripe, index, drive) in chunks {
        let key = tx.keys.stripe(stripe);
        let Some(mut record) = tx.get::<StripeRecord>("stripe", &key)? else { continue };
        let slot: Option<SlotRecord> = tx.get("slot", &tx.keys.slot(stripe.pg(), index))?;
        // For an uncommitted stripe, the commit's receipts decide.
        let counts = record.state != StripeState::Allocated && usize::from(index) < record.geometry.width();
        if !counts
            || stripe.shard() != tx.me
            || record.missing & bit(index) != 0
            || slot.is_some_and(|slot| slot.drive != drive)
        {
            continue;
        }
        record.missing |= bit(index);
        tx.put(key, &record);
        if record.state == StripeState::Live {
            tx.put_raw(tx.keys.lacking(stripe), Vec::new());
        }
    }
    Ok(())
}

/// Marks chunks of stripes that are not live, so that their next commit lists them for rebuild.
pub(crate) fn unconfirmed(tx: &mut Tx<'_>, chunks: &[(StripeId, u8)]) -> Result<(), Fault> {
    for &(stripe, index) in chunks {
        let key = tx.keys.stripe(stripe);
        let Some(mut record) = tx.get::<StripeRecord>("stripe", &key)? else { continue };
        if record.state != StripeState::Live {
            add_unconfirmed(&mut record, bit(index));
            tx.put(key, &record);
        }
    }
    Ok(())
}

/// Counts chunks as missing while K others are left, because silence alone must not make a stripe count as lost. The
/// rebuild reads those others, which checks them.
pub(crate) fn add_unconfirmed(record: &mut StripeRecord, chunks: u64) {
    for index in 0..record.geometry.width() as u8 {
        if record.missing.count_ones() < record.geometry.parity.into() {
            record.missing |= chunks & bit(index);
        }
    }
}

/// Decodes a stripe row; `None` unless the stripe is live and was allocated by this shard.
fn facts(key: &[u8], value: &[u8]) -> Result<Option<StripeFacts>, ShardError> {
    let StripeRecord { geometry, state, chunk_bytes, missing, .. } = decode("stripe", value)?;
    let stripe = key::stripe_of(key);
    Ok((state == StripeState::Live && stripe.shard() == key::shard_of(key)).then_some(StripeFacts {
        stripe,
        geometry,
        chunk_bytes,
        missing,
    }))
}

/// The drive of each reassigned slot, and the map epoch that assigned it.
pub type SlotDrives = BTreeMap<(PgId, u8), (DriveId, Epoch)>;

impl<K: Kv> Shard<K> {
    /// The reassigned slots according to applied state, with the epochs that assigned them.
    pub fn slots(&self) -> Result<SlotDrives, ShardError> {
        let (start, end) = self.keys().all(b'H');
        let rows = self.kv().scan(&start, &end, usize::MAX)?;
        let slot = |value| decode::<SlotRecord>("slot", value).map(|slot| (slot.drive, slot.since));
        rows.iter().map(|(key, value)| Ok((key::slot_of(key), slot(value)?))).collect()
    }

    /// Scans up to `limit` stripes of a placement group after `after`. Returns the live ones, and the position to
    /// continue from (`None` at the end).
    pub fn stripes_of(
        &self,
        pg: PgId,
        after: Option<StripeId>,
        limit: usize,
    ) -> Result<(Vec<StripeFacts>, Option<StripeId>), ShardError> {
        let (mut start, end) = self.keys().of_group(b'S', pg);
        if let Some(after) = after {
            start = key::after(&self.keys().stripe(after));
        }
        let rows = self.kv().scan(&start, &end, limit)?;
        let next = if rows.len() < limit { None } else { rows.last().map(|(key, _)| key::stripe_of(key)) };
        let mut found = Vec::new();
        for (key, value) in &rows {
            found.extend(facts(key, value)?);
        }
        Ok((found, next))
    }

    /// Looks up a stripe; `None` unless it is live and was allocated here.
    pub fn live_stripe(&self, stripe: StripeId) -> Result<Option<StripeFacts>, ShardError> {
        let key = self.keys().stripe(stripe);
        self.kv().get(&key)?.map_or(Ok(None), |value| facts(&key, &value))
    }

    /// The [sequence number](StripeId::sequence) that the next stripe gets.
    pub fn next_stripe_number(&self) -> Result<u64, ShardError> {
        let stored = self.kv().get(&self.keys().counters())?.map(|value| decode::<Counters>("counters", &value));
        Ok(stored.transpose()?.unwrap_or_default().stripe)
    }

    /// Of the chunks that a drive has lost, those that this shard still counts as present.
    pub fn counted_present(
        &self,
        drive: DriveId,
        chunks: &[(StripeId, u8)],
    ) -> Result<Vec<(StripeId, u8)>, ShardError> {
        let mut found = Vec::new();
        for &(stripe, index) in chunks {
            let slot = self.kv().get(&self.keys().slot(stripe.pg(), index))?;
            let slot = slot.map(|value| decode::<SlotRecord>("slot", &value)).transpose()?;
            let its = slot.is_none_or(|slot| slot.drive == drive);
            let live = self.live_stripe(stripe)?.filter(|facts| usize::from(index) < facts.geometry.width());
            found.extend(live.filter(|facts| its && facts.missing & bit(index) == 0).map(|_| (stripe, index)));
        }
        Ok(found)
    }

    /// Up to `limit` degraded stripes after `after`.
    pub fn lacking(&self, after: Option<StripeId>, limit: usize) -> Result<Vec<StripeFacts>, ShardError> {
        let (mut start, end) = self.keys().all(b'L');
        if let Some(after) = after {
            start = key::after(&self.keys().lacking(after));
        }
        let mut found = Vec::new();
        for (key, _) in self.kv().scan(&start, &end, limit)? {
            if let Some(value) = self.kv().get(&self.keys().stripe(key::stripe_of(&key)))? {
                found.extend(facts(&key, &value)?);
            }
        }
        Ok(found)
    }

    /// Whether any live stripe of a placement group is missing the chunk of one of these slots.
    pub fn lacks(&self, pg: PgId, slots: &[u8]) -> Result<bool, ShardError> {
        let wanted = slots.iter().fold(0, |mask, index| mask | bit(*index));
        let (start, end) = self.keys().of_group(b'L', pg);
        for (key, _) in self.kv().scan(&start, &end, usize::MAX)? {
            if let Some(value) = self.kv().get(&self.keys().stripe(key::stripe_of(&key)))?
                && facts(&key, &value)?.is_some_and(|facts| facts.missing & wanted != 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Those of `stripes` that were allocated here and no longer have a record.
    pub fn without_record(&self, stripes: &[StripeId]) -> Result<BTreeSet<StripeId>, ShardError> {
        let counters = self.kv().get(&self.keys().counters())?;
        let counters: Counters = counters.map_or(Ok(Counters::default()), |bytes| decode("counters", &bytes))?;
        let mut found = BTreeSet::new();
        for stripe in stripes.iter().filter(|stripe| stripe.shard() == self.id()) {
            if stripe.sequence() < counters.stripe && self.kv().get(&self.keys().stripe(*stripe))?.is_none() {
                found.insert(*stripe);
            }
        }
        Ok(found)
    }

    /// The number of degraded stripes.
    pub fn degraded_count(&self) -> Result<u64, ShardError> {
        let (start, end) = self.keys().all(b'L');
        let mut count = 0;
        self.kv().visit(&start, &end, &mut |_, _| {
            count += 1;
            true
        })?;
        Ok(count)
    }
}

impl<K: Kv> Export<K> {
    /// Removes from `stripes` those that an extent or a loan references, since a corrupt shard may have lost their
    /// records. Reads all of the shard's extents.
    pub fn retain_unreferenced(&self, mut stripes: BTreeSet<StripeId>) -> Result<BTreeSet<StripeId>, ShardError> {
        let mut unreadable = None;
        self.visit_table(b'E', &mut |_, value| match decode("extent", value) {
            Ok(ExtentRecord { location, .. }) => {
                if let Some(at) = location.stripe() {
                    stripes.remove(&at.stripe);
                }
                !stripes.is_empty()
            }
            Err(error) => {
                unreadable = Some(error);
                false
            }
        })?;
        self.visit_table(key::LOANS, &mut |key, _| {
            stripes.remove(&key::stripe_of_loan(key));
            !stripes.is_empty()
        })?;
        unreadable.map_or(Ok(stripes), Err)
    }
}
