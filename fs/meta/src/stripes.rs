//! Accounting of the stripes this shard allocated: a stripe is allocated by a session, live once a commit with proof
//! of its durability names it, and garbage when no extent names it any more and it is not [lent](crate::loans).
//!
//! A stripe may hold bytes of several files, committed one after the other, so a garbage stripe becomes live again
//! where its session still has bytes to commit and its erasure is not close.
//!
//! Which chunks of a live stripe are not where they should be is kept with it: those that the first commit had no receipt
//! for, of the drive that has the slot. Stripes that have any are listed, for whoever restores them ([`crate::slots`]).

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Errno, Extent, Geometry, OpId, PgId, SessionId, StripeId, StripeRef, Timestamp, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::MetaError;

use crate::error::Fault;
use crate::key;
use crate::loans;
use crate::record::{StripeRecord, StripeState};
use crate::slots;
use crate::tx::Tx;

/// How long after a stripe was last named its chunks may be erased, in seconds: longer than anybody can still read
/// through extents got before, or than chunks of it are on their way to drives.
pub const ERASE_GRACE_SECS: i64 = 30;
/// A garbage stripe closer than this to its erasure stays garbage, in seconds.
const REVIVE_MARGIN_SECS: i64 = 10;

/// Whether `len` bytes from where `at` says are within a stripe.
pub(crate) fn fits(at: &StripeRef, len: u64) -> bool {
    let chunk = at.chunk_bytes as usize;
    chunk > 0
        && chunk <= limits::CHUNK_MAX_BYTES
        && chunk.is_multiple_of(limits::BLOCK_BYTES)
        && u64::from(at.offset) + len <= u64::from(at.geometry.data) * u64::from(at.chunk_bytes)
}

/// The record of a stripe that is live here, and cut in this way: its code, and the bytes of a chunk.
pub(crate) fn live(tx: &Tx<'_>, stripe: StripeId, cut: (Geometry, u32)) -> Result<Option<StripeRecord>, Fault> {
    let is_so =
        |record: &StripeRecord| record.state == StripeState::Live && (record.geometry, record.chunk_bytes) == cut;
    Ok(tx.stripe(stripe)?.filter(is_so))
}

/// Allocates one stripe in each placement group.
pub(crate) fn allocate(
    tx: &mut Tx<'_>,
    session: SessionId,
    class: forebay_types::LifetimeClass,
    placements: &[(PgId, Geometry)],
) -> Result<Vec<StripeId>, Fault> {
    let mut counters = tx.counters()?;
    let mut stripes = Vec::with_capacity(placements.len());
    for (pg, geometry) in placements {
        let stripe = StripeId::new(*pg, tx.me, class, counters.stripe);
        counters.stripe += 1;
        let (geometry, state) = (*geometry, StripeState::Allocated);
        let record = StripeRecord { session, geometry, state, chunk_bytes: 0, live_bytes: 0, missing: 0, loans: 0 };
        tx.put_stripe(stripe, record);
        tx.put_raw(tx.keys.uncommitted(session, stripe), Vec::new());
        stripes.push(stripe);
    }
    tx.put_counters(&counters);
    Ok(stripes)
}

/// Lets a commit name the stripes of its extents: each was allocated here, by the session, and is durable already or
/// by the receipts (whose seals were checked when the entry was prepared).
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
    let Some(mut record) = tx.stripe(stripe)?.filter(|_| stripe.shard() == tx.me) else {
        return Err(Errno::Invalid.into());
    };
    let known = record.chunk_bytes == 0 || record.chunk_bytes == at.chunk_bytes;
    if record.session != id.session || record.geometry != at.geometry || !known {
        return Err(Errno::Invalid.into());
    }
    match record.state {
        StripeState::Live => return Ok(()),
        StripeState::Garbage(when) if when.secs - tx.now.secs < REVIVE_MARGIN_SECS || record.chunk_bytes == 0 => {
            return Err(Errno::Stale.into());
        }
        StripeState::Garbage(when) => {
            // Slots that were given to other drives meanwhile were not restored for what was garbage, and those of before have erased it.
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
            record.missing = absent.fold(0, |mask, index| mask | slots::bit(index));
            need_durable(tx, stripe, &record)?;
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

/// Refuses a stripe of which too few chunks are where they should be.
fn need_durable(tx: &Tx<'_>, stripe: StripeId, record: &StripeRecord) -> Result<(), Fault> {
    let missing = (0..record.geometry.width() as u8).filter(|index| record.missing & slots::bit(*index) != 0).count();
    let have = record.geometry.width() - missing;
    // What was a quorum when a client did it is less by those whose slots have been given to other drives since: as if
    // these had been lost a moment later.
    let need = if tx.logged { usize::from(record.geometry.data) } else { record.geometry.write_quorum() };
    if have < need {
        return Err(MetaError::NotDurable { stripe, have: have as u8, need: need as u8 }.into());
    }
    Ok(())
}

/// Counts bytes that extents name, or no longer name, in a stripe. Where the count is seen to be wrong, or there is none, the
/// stripe is left as it is until a check mends it: who knows what else names it.
pub(crate) fn add_live(tx: &mut Tx<'_>, stripe: StripeId, bytes: i64) -> Result<(), Fault> {
    let Some(mut record) = tx.stripe(stripe)? else { return Ok(()) };
    let Some(live_bytes) = record.live_bytes.checked_add_signed(bytes) else { return Ok(()) };
    record.live_bytes = live_bytes;
    tx.put_stripe(stripe, record);
    tx.touched.insert(stripe);
    Ok(())
}

/// At the end of an entry: stripes that it left without live bytes are returned where they were borrowed, and else garbage unless they
/// are lent.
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

/// A commit was refused for good: the stripes that it would have been the first to name are garbage.
pub(crate) fn give_up_named(tx: &mut Tx<'_>, session: SessionId, extents: &[Extent]) -> Result<(), Fault> {
    let named = extents.iter().filter_map(|extent| Some(extent.location.stripe()?.stripe));
    give_up(tx, session, named, ERASE_GRACE_SECS)
}

/// Of some stripes, those that the session has allocated and not committed are garbage, to be erased after `grace_secs`. Nobody has ever read them,
/// and who writes in vain where drives are full must not keep them full.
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

/// The session has ended: what it did not commit is garbage.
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

/// The chunks of these stripes are gone.
pub(crate) fn erased(tx: &mut Tx<'_>, stripes: &[StripeId]) -> Result<(), Fault> {
    for stripe in stripes {
        if let Some(StripeRecord { state: StripeState::Garbage(at), .. }) = tx.stripe(*stripe)? {
            tx.delete(tx.keys.garbage(at, *stripe));
            tx.delete(tx.keys.stripe(*stripe));
        }
    }
    Ok(())
}
