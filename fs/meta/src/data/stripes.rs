//! Accounting of the stripes that this shard allocated. A session allocates a stripe. It becomes live when a commit
//! references it with proof of durability, and garbage when no extent references it and it is not [lent](crate::data::loans).
//!
//! A stripe may hold data of several files that are committed one after another. A garbage stripe therefore becomes
//! live again if its session commits more data in it and its erasure is not imminent.
//!
//! A live stripe's record says which chunks are missing: initially those for which the first commit had no receipt from
//! the slot's drive. Stripes with missing chunks are listed for rebuild ([`crate::data::slots`]).

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Errno, Extent, Geometry, OpId, PgId, SessionId, StripeId, StripeRef, Timestamp, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::MetaError;

use crate::data::loans;
use crate::data::moved;
use crate::data::pins;
use crate::data::slots;
use crate::error::Fault;
use crate::key;
use crate::record::{StripeRecord, StripeState};
use crate::tx::Tx;

/// Seconds from a stripe's last reference until its chunks may be erased. This is longer than a client can keep reading
/// through old extents, and longer than its chunks can be in flight to drives.
pub const ERASE_GRACE_SECS: i64 = 30;
/// A garbage stripe is not revived within this many seconds of its erasure.
const REVIVE_MARGIN_SECS: i64 = 10;

/// Whether `at` has a valid chunk size and `len` bytes from its offset lie within the stripe.
pub(crate) fn fits(at: &StripeRef, len: u64) -> bool {
    let chunk = at.chunk_bytes as usize;
    chunk > 0
        && chunk <= limits::CHUNK_MAX_BYTES
        && chunk.is_multiple_of(limits::BLOCK_BYTES)
        && u64::from(at.offset) + len <= u64::from(at.geometry.data) * u64::from(at.chunk_bytes)
}

/// The record of a stripe, if it is live here and has the erasure code and chunk size in `cut`.
pub(crate) fn live(tx: &Tx<'_>, stripe: StripeId, cut: (Geometry, u32)) -> Result<Option<StripeRecord>, Fault> {
    let is_so =
        |record: &StripeRecord| record.state == StripeState::Live && (record.geometry, record.chunk_bytes) == cut;
    Ok(tx.stripe(stripe)?.filter(is_so))
}

/// Allocates one stripe in each placement group.
pub(crate) fn allocate(
    tx: &mut Tx<'_>,
    session: SessionId,
    (class, tag): (forebay_types::LifetimeClass, forebay_types::FsId),
    placements: &[(PgId, Geometry)],
) -> Result<Vec<StripeId>, Fault> {
    let mut counters = tx.counters()?;
    let mut stripes = Vec::with_capacity(placements.len());
    for (pg, geometry) in placements {
        let stripe = StripeId::new(*pg, tx.me, class, counters.stripe).tagged(tag);
        counters.stripe += 1;
        let (geometry, state) = (*geometry, StripeState::Allocated);
        let record = StripeRecord { session, geometry, state, chunk_bytes: 0, live_bytes: 0, missing: 0, loans: 0 };
        tx.put_stripe(stripe, record);
        tx.put_raw(tx.keys.uncommitted(session, stripe), Vec::new());
        stripes.push(stripe);
    }
    tx.put_counters(&counters);
    if tag.0 != 0 && tx.get_raw(&tx.keys.has_tagged())?.is_none() {
        tx.put_raw(tx.keys.has_tagged(), Vec::new());
    }
    Ok(stripes)
}

/// Validates the stripes that a commit's extents reference and makes them live. Each must have been allocated here by
/// the session, and be durable already or according to the receipts, whose MACs `prepare` verified. A stripe that the
/// session has [pinned](crate::data::pins) is live already.
pub(crate) fn admit(tx: &mut Tx<'_>, id: OpId, extents: &[Extent], receipts: &[Receipt]) -> Result<(), Fault> {
    if tx.is_copy {
        return Ok(());
    }
    let mut named: BTreeMap<StripeId, StripeRef> = BTreeMap::new();
    for extent in extents {
        if let Some(at) = extent.location.stripe() {
            let first = *named.entry(at.stripe).or_insert(at);
            if (first.geometry, first.chunk_bytes) != (at.geometry, at.chunk_bytes) {
                return Err(Errno::Invalid.into());
            }
        }
    }
    for (stripe, at) in named {
        admit_one(tx, id, stripe, &at, receipts)?;
    }
    Ok(())
}

fn admit_one(tx: &mut Tx<'_>, id: OpId, stripe: StripeId, at: &StripeRef, receipts: &[Receipt]) -> Result<(), Fault> {
    let Some(mut record) = tx.stripe(stripe)? else { return Err(Errno::Invalid.into()) };
    let known = record.chunk_bytes == 0 || record.chunk_bytes == at.chunk_bytes;
    if record.geometry != at.geometry || !known {
        return Err(Errno::Invalid.into());
    }
    if stripe.shard() != tx.me || record.session != id.session {
        let is_pinned = record.state == StripeState::Live && pins::is_pinned(tx, id.session, stripe)?;
        return if is_pinned { Ok(()) } else { Err(Errno::Invalid.into()) };
    }
    match record.state {
        StripeState::Live => return Ok(()),
        StripeState::Garbage(when) if when.secs - tx.now.secs < REVIVE_MARGIN_SECS || record.chunk_bytes == 0 => {
            return Err(Errno::Stale.into());
        }
        StripeState::Garbage(when) => {
            // Garbage is not rebuilt when a slot is reassigned, and the slot's old drive has erased its chunk.
            record.missing |= slots::given(tx, stripe.pg())?.keys().fold(0, |mask, index| mask | slots::bit(*index));
            need_durable(tx, stripe, &record)?;
            tx.delete(tx.keys.garbage(when, stripe));
        }
        StripeState::Allocated => {
            let given = slots::given(tx, stripe.pg())?;
            let in_place = |r: &&Receipt| given.get(&r.index).is_none_or(|slot| slot.drive == r.drive);
            let good = |r: &&Receipt| r.stripe == stripe && r.chunk_bytes == at.chunk_bytes;
            let indexes: BTreeSet<u8> = receipts.iter().filter(good).filter(in_place).map(|r| r.index).collect();
            let absent = (0..record.geometry.width() as u8).filter(|index| !indexes.contains(index));
            let unconfirmed = record.missing;
            record.missing = absent.fold(0, |mask, index| mask | slots::bit(index));
            need_durable(tx, stripe, &record)?;
            slots::add_unconfirmed(&mut record, unconfirmed);
            tx.delete(tx.keys.uncommitted(record.session, stripe));
        }
    }
    record.state = StripeState::Live;
    record.chunk_bytes = at.chunk_bytes;
    if record.missing != 0 {
        tx.put_raw(tx.keys.lacking(stripe), Vec::new());
    }
    tx.put_stripe(stripe, record);
    tx.touched.insert(stripe);
    Ok(())
}

/// Refuses a stripe with too few chunks on their drives.
fn need_durable(tx: &Tx<'_>, stripe: StripeId, record: &StripeRecord) -> Result<(), Fault> {
    let missing = (0..record.geometry.width() as u8).filter(|index| record.missing & slots::bit(*index) != 0).count();
    let have = record.geometry.width() - missing;
    // A logged commit had a write quorum when the client ran it, but slots may have been reassigned since. Treat those
    // chunks as lost just after the commit, and require only enough to read the stripe.
    let need = if tx.logged { usize::from(record.geometry.data) } else { record.geometry.write_quorum() };
    if have < need {
        return Err(MetaError::NotDurable { stripe, have: have as u8, need: need as u8 }.into());
    }
    Ok(())
}

/// Adjusts a stripe's live bytes. If the record is missing or the count would underflow, leaves the stripe alone until
/// fsck repairs it, since other extents may still reference it.
pub(crate) fn add_live(tx: &mut Tx<'_>, stripe: StripeId, bytes: i64) -> Result<(), Fault> {
    let Some(mut record) = tx.stripe(stripe)? else { return Ok(()) };
    let Some(live_bytes) = record.live_bytes.checked_add_signed(bytes) else { return Ok(()) };
    record.live_bytes = live_bytes;
    tx.put_stripe(stripe, record);
    tx.touched.insert(stripe);
    Ok(())
}

/// At the end of an entry, handles the stripes that it left without live bytes. Borrowed ones are returned, and the
/// others become garbage unless they are lent.
pub(crate) fn settle(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let mut borrowed = Vec::new();
    for stripe in std::mem::take(&mut tx.touched) {
        let unnamed = |record: &StripeRecord| record.live_bytes == 0 && record.state == StripeState::Live;
        let Some(record) = tx.stripe(stripe)?.filter(unnamed) else { continue };
        if stripe.shard() != tx.me {
            borrowed.push(stripe);
        } else if record.loans == 0 {
            discard(tx, stripe, record, ERASE_GRACE_SECS);
        }
    }
    loans::give_back(tx, &borrowed)
}

fn discard(tx: &mut Tx<'_>, stripe: StripeId, mut record: StripeRecord, grace_secs: i64) {
    let at = Timestamp { secs: tx.now.secs + grace_secs, ..tx.now };
    if record.state == StripeState::Live && record.missing != 0 {
        tx.delete(tx.keys.lacking(stripe));
    }
    record.state = StripeState::Garbage(at);
    tx.put_stripe(stripe, record);
    tx.put_raw(tx.keys.garbage(at, stripe), Vec::new());
}

/// Discards the uncommitted stripes of a commit that was refused permanently.
pub(crate) fn discard_uncommitted(tx: &mut Tx<'_>, session: SessionId, extents: &[Extent]) -> Result<(), Fault> {
    let named = extents.iter().filter_map(|extent| Some(extent.location.stripe()?.stripe));
    give_up(tx, session, named, ERASE_GRACE_SECS)
}

/// Turns those of `stripes` that the session has allocated and not committed into garbage, to be erased after
/// `grace_secs`. No client has ever read them, and failed writes to full drives must not keep the drives full.
pub(crate) fn give_up(
    tx: &mut Tx<'_>,
    session: SessionId,
    stripes: impl Iterator<Item = StripeId>,
    grace_secs: i64,
) -> Result<(), Fault> {
    for stripe in stripes {
        let allocated = |record: &StripeRecord| record.session == session && record.state == StripeState::Allocated;
        if let Some(record) = tx.stripe(stripe)?.filter(allocated) {
            tx.delete(tx.keys.uncommitted(session, stripe));
            discard(tx, stripe, record, grace_secs);
        }
    }
    Ok(())
}

/// Discards the uncommitted stripes of a session that has ended.
pub(crate) fn abandon(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    let range = tx.keys.of_session(b'U', session);
    loop {
        let page = tx.scan(&range, 1024)?;
        if page.is_empty() {
            return Ok(());
        }
        for (key, _) in page {
            let stripe = key::stripe_of(&key);
            tx.delete(key);
            if let Some(record) = tx.stripe(stripe)? {
                discard(tx, stripe, record, ERASE_GRACE_SECS);
            }
        }
    }
}

/// Deletes the records of garbage stripes whose chunks have been erased.
pub(crate) fn erased(tx: &mut Tx<'_>, stripes: &[StripeId]) -> Result<(), Fault> {
    for stripe in stripes {
        if let Some(StripeRecord { state: StripeState::Garbage(at), .. }) = tx.stripe(*stripe)? {
            tx.delete(tx.keys.garbage(at, *stripe));
            tx.delete(tx.keys.stripe(*stripe));
            moved::unmark(tx, *stripe)?;
        }
    }
    Ok(())
}
