//! Repairs that recompute shard-wide counts. Each scans a whole table.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Key;
use forebay_types::{Errno, FsId, Geometry, InodeId, Owner, SessionId, Space, StripeId, Timestamp};
use forebay_wire::meta::Loan;

use super::{each, readable};
use crate::data::loans;
use crate::data::slots;
use crate::data::stripes::{self, ERASE_GRACE_SECS};
use crate::error::Fault;
use crate::fsck::owners::count;
use crate::key;
use crate::quota;
use crate::record::{Counters, ExtentRecord, Inode, StripeRecord, StripeState, decode, encode};
use crate::tx::Tx;
use crate::txn;

/// Gap to leave above the highest id in use. Ids in it may have been handed out before the counter was lost.
const SKIPPED: u64 = 1 << 20;
/// The gap for stripes in a shard that has had tagged ones. An id that is used twice would repeat its key stream, and
/// an old deduplication hint would name the new data.
const SKIPPED_TAGGED: u64 = 1 << 32;

pub(super) fn usage(tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
    let (mut found, mut owners) = (Space::default(), BTreeMap::new());
    let of_fs = (tx.keys.inode(fs, InodeId(0)), tx.keys.inode(FsId(fs.0.saturating_add(1)), InodeId(0)));
    each(tx, &of_fs, &mut |_, value| {
        if let Ok(inode) = decode::<Inode>("inode", value) {
            found = found.plus(quota::usage_of(&inode));
            count(&mut owners, fs, &inode);
        }
        Ok(())
    })?;
    if !quota::has_capacity(tx, fs)? {
        owners.remove(&(fs, Owner::FILESYSTEM));
    }
    let key = tx.keys.usage(fs);
    let said: Option<Space> = readable(tx, &key)?;
    if said.unwrap_or_default() != found {
        tx.put(key, &found);
    }
    let mut said = BTreeMap::new();
    each(tx, &tx.keys.of_fs(b'V', fs), &mut |key, value| {
        said.insert(Key::from(key), value.to_vec());
        Ok(())
    })?;
    for ((fs, owner), found) in owners {
        let (key, value) = (tx.keys.owner(fs, owner), encode(&found));
        if said.remove(&key).as_ref() != Some(&value) {
            tx.put_raw(key, value);
        }
    }
    said.into_keys().for_each(|key| tx.delete(key));
    Ok(())
}

pub(super) fn counters(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let (mut inode, mut stripe, mut txn, mut active) = (0_u64, 0_u64, 0_u64, 0_u32);
    each(tx, &tx.keys.all(b'I'), &mut |key, _| {
        let counter = key::ino_of(key).counter();
        // Higher numbers were allocated by other shards.
        inode = inode.max(if counter < 1 << 40 { counter } else { 0 });
        Ok(())
    })?;
    let mut stripe_gap = if tx.get_raw(&tx.keys.has_tagged())?.is_some() { SKIPPED_TAGGED } else { SKIPPED };
    each(tx, &tx.keys.all(b'S'), &mut |key, _| {
        let id = key::stripe_of(key);
        if id.tag() != 0 {
            stripe_gap = SKIPPED_TAGGED;
        }
        stripe = stripe.max(if id.shard() == tx.me { id.sequence() } else { 0 });
        Ok(())
    })?;
    let mut oldest = u64::MAX;
    each(tx, &tx.keys.all(b'T'), &mut |key, _| {
        let number = key::number(key, 4);
        (txn, oldest, active) = (txn.max(number), oldest.min(number), active.saturating_add(1));
        Ok(())
    })?;
    let key = tx.keys.counters();
    let said: Option<Counters> = readable(tx, &key)?;
    let mut now = said.unwrap_or(Counters { inode: 0, stripe: 0, txn: 0, ..Counters::default() });
    for (counter, used, gap) in
        [(&mut now.inode, inode.max(1), SKIPPED), (&mut now.stripe, stripe, stripe_gap), (&mut now.txn, txn, SKIPPED)]
    {
        if *counter <= used {
            *counter = used.saturating_add(gap);
        }
    }
    now.active_txns = active;
    now.oldest_txn = now.oldest_txn.min(oldest);
    if said != Some(now) {
        tx.put_counters(&now);
    }
    Ok(())
}

/// Records cross-shard stripe references that only the other shard has.
pub(super) fn loans(tx: &mut Tx<'_>, all: &[Loan]) -> Result<(), Fault> {
    if all.iter().any(|loan| !loan.shards().contains(&tx.me)) {
        return Err(Errno::Invalid.into());
    }
    all.iter().for_each(|loan| tx.put(tx.keys.loan(loan), loan));
    stripes(tx, &all.iter().map(|loan| loan.stripe).collect::<Vec<_>>())
}

/// For each stripe, the bytes that extents and pins reference, and the shape that they record for it.
type StripeReferences = BTreeMap<StripeId, (u64, Option<StripeShape>)>;
/// A stripe's shape: its erasure code and chunk size.
type StripeShape = (Geometry, u32);

pub(super) fn stripes(tx: &mut Tx<'_>, stripes: &[StripeId]) -> Result<(), Fault> {
    let mut named: StripeReferences = stripes.iter().map(|stripe| (*stripe, (0, None))).collect();
    each(tx, &tx.keys.all(b'E'), &mut |_, value| {
        if let Ok(ExtentRecord { len, location }) = decode("extent", value)
            && let Some(at) = location.stripe()
            && let Some((live, how)) = named.get_mut(&at.stripe)
        {
            *live = live.saturating_add(len);
            *how = Some((at.geometry, at.chunk_bytes));
        }
        Ok(())
    })?;
    let pins = tx.scan(&tx.keys.all(key::PINS), usize::MAX)?;
    for (pin, _) in &pins {
        named.entry(key::stripe_of_pin(pin)).and_modify(|(live, _)| *live += 1);
    }
    let mut listings: BTreeMap<StripeId, BTreeSet<Key>> = BTreeMap::new();
    for table in *b"GLU" {
        each(tx, &tx.keys.all(table), &mut |key, _| {
            let stripe = key::stripe_of(key);
            if named.contains_key(&stripe) {
                listings.entry(stripe).or_default().insert(key.into());
            }
            Ok(())
        })?;
    }
    for (stripe, (live, how)) in named {
        let listings = listings.remove(&stripe).unwrap_or_default();
        if stripe.shard() == tx.me {
            own_stripe(tx, stripe, (live, how), listings)?;
        } else {
            listings.into_iter().for_each(|listing| tx.delete(listing));
            borrowed_stripe(tx, stripe, (live, how))?;
        }
    }
    // A pin alone does not say enough about its stripe to rebuild a lost record.
    for (pin, _) in pins {
        let stripe = key::stripe_of_pin(&pin);
        if stripes.contains(&stripe) && tx.get_raw(&tx.keys.stripe(stripe))?.is_none() {
            tx.delete(pin);
        }
    }
    Ok(())
}

fn borrowed_stripe(tx: &mut Tx<'_>, stripe: StripeId, (live, how): (u64, Option<StripeShape>)) -> Result<(), Fault> {
    let mut all = loans::of(tx, stripe)?;
    if let (true, Some((geometry, chunk_bytes))) = (all.is_empty(), how) {
        // The next round finds that the owning shard lacks this reference, and adds it there.
        all.push(Loan { stripe, txn: txn::unused(tx)?, geometry, chunk_bytes });
    }
    tx.delete(tx.keys.stripe(stripe));
    loans::borrow(tx, &all)?;
    stripes::add_live(tx, stripe, i64::try_from(live).unwrap_or(i64::MAX))
}

fn own_stripe(
    tx: &mut Tx<'_>,
    stripe: StripeId,
    (live, how): (u64, Option<StripeShape>),
    listings: BTreeSet<Key>,
) -> Result<(), Fault> {
    let key = tx.keys.stripe(stripe);
    let said: Option<StripeRecord> = readable(tx, &key)?;
    let lent = loans::of(tx, stripe)?;
    let (is_kept, how) =
        (live > 0 || !lent.is_empty(), how.or(lent.first().map(|loan| (loan.geometry, loan.chunk_bytes))));
    let state = if is_kept { StripeState::Live } else { said.map_or(StripeState::Live, |record| record.state) };
    let rebuilt_record = how.map(|(geometry, chunk_bytes)| StripeRecord {
        session: SessionId(0),
        geometry,
        state,
        chunk_bytes,
        live_bytes: live,
        // The receipts are lost, so mark all chunks as missing. The rebuild checks which of them exist.
        missing: (1 << geometry.width().min(63)) - 1,
        loans: 0,
    });
    let Some(mut record) = said.or(rebuilt_record) else {
        // The stripe has no record and no reference.
        listings.into_iter().for_each(|listing| tx.delete(listing));
        return Ok(());
    };
    (record.live_bytes, record.loans) = (live, lent.len() as u32);
    if is_kept && matches!(said, Some(StripeRecord { state: StripeState::Garbage(_), .. })) {
        // Rebuilds skipped this stripe while it was garbage, so it may lack the chunks of reassigned slots.
        record.missing |= slots::given(tx, stripe.pg())?.keys().fold(0, |mask, index| mask | slots::bit(*index));
    }
    record.state = match state {
        StripeState::Live if !is_kept => {
            StripeState::Garbage(Timestamp { secs: tx.now.secs + ERASE_GRACE_SECS, ..tx.now })
        }
        state => state,
    };
    let listing = match record.state {
        StripeState::Live => (record.missing != 0).then(|| tx.keys.lacking(stripe)),
        StripeState::Allocated => Some(tx.keys.uncommitted(record.session, stripe)),
        StripeState::Garbage(at) => Some(tx.keys.garbage(at, stripe)),
    };
    for old in listings.into_iter().filter(|old| Some(old) != listing.as_ref()) {
        tx.delete(old);
    }
    if let Some(listing) = listing
        && tx.get_raw(&listing)?.is_none()
    {
        tx.put_raw(listing, Vec::new());
    }
    if said != Some(record) {
        tx.put(key, &record);
    }
    Ok(())
}
