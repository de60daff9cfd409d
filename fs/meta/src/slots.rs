//! Redundancy of stripes: which drives have the slots that were given to others, and which stripes lack chunks.
//!
//! When the cluster map gives a slot of a placement group to another drive, the shard's leader says so in the log
//! ([`crate::Input::Slot`]) before it restores anything. From that entry on, for this and every later leader, no receipt of
//! another drive proves the slot's chunk. So the stripes that were live before it ([`Shard::stripes_of`]), and those that
//! are listed because they lack something ([`Shard::lacking`]), are all that can have no chunk on the new drive.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Kv;
use forebay_types::{DriveId, Epoch, Geometry, PgId, StripeId};

use crate::Shard;
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::{Counters, ExtentRecord, SlotRecord, StripeRecord, StripeState, decode};
use crate::shard::Export;
use crate::tx::Tx;

/// What whoever restores a stripe's chunks has to know of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StripeFacts {
    /// The stripe.
    pub stripe: StripeId,
    /// How it is cut.
    pub geometry: Geometry,
    /// Bytes of each chunk.
    pub chunk_bytes: u32,
    /// A bit for each chunk that is not proven to be on its slot's drive.
    pub missing: u64,
}

impl StripeFacts {
    /// The chunks that are not proven to be where they should be.
    pub fn missing_chunks(&self) -> impl Iterator<Item = u8> + use<> {
        let missing = self.missing;
        (0..self.geometry.width() as u8).filter(move |index| missing & bit(*index) != 0)
    }
}

/// The bit of a chunk.
pub(crate) fn bit(index: u8) -> u64 {
    1_u64.checked_shl(index.into()).unwrap_or(0)
}

/// The slots of a group that were given to other drives.
pub(crate) fn given(tx: &Tx<'_>, pg: PgId) -> Result<BTreeMap<u8, SlotRecord>, Fault> {
    let rows = tx.scan(&tx.keys.slots_of(pg), usize::MAX)?;
    rows.iter().map(|(key, value)| Ok((key::slot_of(key).1, decode("slot", value)?))).collect()
}

/// A slot was given to a drive; what was said of it by an older map does not count any more.
pub(crate) fn give(tx: &mut Tx<'_>, pg: PgId, index: u8, slot: SlotRecord) -> Result<(), Fault> {
    let key = tx.keys.slot(pg, index);
    let known: Option<SlotRecord> = tx.get("slot", &key)?;
    if known.is_none_or(|known| known.since < slot.since) {
        tx.put(key, &slot);
    }
    Ok(())
}

/// Chunks are where they should be, unless their slots were given to yet other drives.
pub(crate) fn mended(tx: &mut Tx<'_>, chunks: &[(StripeId, u8, DriveId)]) -> Result<(), Fault> {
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

/// Chunks are not where they should be any more, unless their slots were given to other drives.
pub(crate) fn lost(tx: &mut Tx<'_>, chunks: &[(StripeId, u8, DriveId)]) -> Result<(), Fault> {
    for &(stripe, index, drive) in chunks {
        let key = tx.keys.stripe(stripe);
        let Some(mut record) = tx.get::<StripeRecord>("stripe", &key)? else { continue };
        let slot: Option<SlotRecord> = tx.get("slot", &tx.keys.slot(stripe.pg(), index))?;
        // Of what is not committed yet the receipts decide.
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

/// Of a stripe that is live, and not borrowed.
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

/// The drive of each slot that was given to another one, and the epoch of the map since which it has it.
pub type SlotDrives = BTreeMap<(PgId, u8), (DriveId, Epoch)>;

impl<K: Kv> Shard<K> {
    /// The slots that were given to other drives, as the log has it, with the epochs that gave them.
    pub fn slots(&self) -> Result<SlotDrives, ShardError> {
        let (start, end) = self.keys().all(b'H');
        let rows = self.kv().scan(&start, &end, usize::MAX)?;
        let slot = |value| decode::<SlotRecord>("slot", value).map(|slot| (slot.drive, slot.since));
        rows.iter().map(|(key, value)| Ok((key::slot_of(key), slot(value)?))).collect()
    }

    /// Live stripes of a placement group after `after`, of at most `limit` rows, and where to go on; nowhere at the end.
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

    /// A stripe, where it is live.
    pub fn live_stripe(&self, stripe: StripeId) -> Result<Option<StripeFacts>, ShardError> {
        let key = self.keys().stripe(stripe);
        self.kv().get(&key)?.map_or(Ok(None), |value| facts(&key, &value))
    }

    /// Of chunks that a drive has lost, those that this shard counts on.
    pub fn counted_on(&self, drive: DriveId, chunks: &[(StripeId, u8)]) -> Result<Vec<(StripeId, u8)>, ShardError> {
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

    /// Stripes that lack chunks, after `after`, at most `limit`.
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

    /// Whether a stripe is live and lacks chunks of any of these slots of a placement group.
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

    /// Of these stripes, those that were allocated here and have no record any more.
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

    /// How many stripes lack chunks.
    pub fn lacking_count(&self) -> Result<u64, ShardError> {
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
    /// Takes those stripes out that extents name or that are lent, which a damaged shard may have no record of: reads all of its extents.
    pub fn without_named(&self, mut stripes: BTreeSet<StripeId>) -> Result<BTreeSet<StripeId>, ShardError> {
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
