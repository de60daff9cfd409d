//! Pins: a session's references to stripes that no extent of its own references yet. It has found them by
//! [deduplication](crate::data::dedup), or written them for a [rewrite](crate::ops::rewrite).
//!
//! A pin counts as one live byte of its stripe, and lets the session commit extents of it. A stripe of another shard is
//! [borrowed](crate::data::loans) first. The session drops its pins after the commit, and they end with the session.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Errno, OpId, SessionId, ShardId, StripeId};
use forebay_wire::meta::dedup::{DedupReply, PINS_PER_MESSAGE, StripeShape};
use forebay_wire::meta::{Loan, MetaReply, Mutation, PeerAction};
use serde::{Deserialize, Serialize};

use crate::data::{loans, stripes};
use crate::error::Fault;
use crate::key;
use crate::session::{self, Outcome};
use crate::tx::Tx;
use crate::txn::{self, Next, Plan};

/// The transaction that pins stripes of other shards. It has one step for each of them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct PinTxn {
    id: OpId,
    number: u64,
    stripes: Vec<StripeShape>,
    loans: Vec<Loan>,
}

/// Whether a stripe is live here and lacks no chunk. Only the shard that allocated it knows of missing ones.
fn is_whole(tx: &Tx<'_>, shape: &StripeShape) -> Result<bool, Fault> {
    let record = stripes::live(tx, shape.stripe, (shape.geometry, shape.chunk_bytes))?;
    Ok(record.is_some_and(|record| record.missing == 0))
}

/// Applies [`DedupOp::Pin`](forebay_wire::meta::dedup::DedupOp::Pin).
pub(crate) fn pin(tx: &mut Tx<'_>, m: &Mutation, number: u64, wanted: &[StripeShape]) -> Result<Outcome, Fault> {
    // Referencing arbitrary stripes would allow reading any data.
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    if wanted.len() > PINS_PER_MESSAGE {
        return Err(Errno::Invalid.into());
    }
    let in_cluster = wanted.iter().filter(|shape| shape.stripe.shard().0 < tx.shard_count);
    let once_each: BTreeMap<StripeId, StripeShape> = in_cluster.map(|shape| (shape.stripe, *shape)).collect();
    let mut plan = PinTxn { id: m.id, number, stripes: once_each.into_values().collect(), loans: Vec::new() };
    let foreign: Vec<StripeShape> = plan.stripes.iter().copied().filter(|it| it.stripe.shard() != tx.me).collect();
    if foreign.is_empty() {
        return plan.add_pins(tx, &BTreeSet::new()).map(Outcome::Done);
    }
    let txn = txn::begin(tx)?;
    let mut by_lender: BTreeMap<ShardId, (Vec<Loan>, Vec<StripeShape>)> = BTreeMap::new();
    for shape @ StripeShape { stripe, geometry, chunk_bytes } in foreign {
        let (loans, borrowed) = by_lender.entry(stripe.shard()).or_default();
        if tx.stripe(stripe)?.is_some() {
            borrowed.push(shape);
        } else {
            loans.push(Loan { stripe, txn, geometry, chunk_bytes });
        }
    }
    plan.loans = by_lender.values().flat_map(|(loans, _)| loans).copied().collect();
    let steps = by_lender.into_iter().map(|(to, (loans, borrowed))| (to, PeerAction::LendWhole { loans, borrowed }));
    txn::launch(tx, m, txn, Plan::Pin(Box::new(plan)), steps.collect())
}

/// Executes [`PeerAction::LendWhole`].
pub(crate) fn lend_whole(tx: &mut Tx<'_>, wanted: &[Loan], borrowed: &[StripeShape]) -> Result<MetaReply, Fault> {
    let shape = |&Loan { stripe, geometry, chunk_bytes, .. }: &Loan| StripeShape { stripe, geometry, chunk_bytes };
    let mut whole = BTreeSet::new();
    for shape in wanted.iter().map(shape).chain(borrowed.iter().copied()) {
        if shape.stripe.shard() == tx.me && is_whole(tx, &shape)? {
            whole.insert(shape.stripe);
        }
    }
    let granted: Vec<Loan> = wanted.iter().copied().filter(|loan| whole.contains(&loan.stripe)).collect();
    loans::lend(tx, &granted)?;
    Ok(MetaReply::Dedup(DedupReply::Pinned(whole.into_iter().collect())))
}

impl PinTxn {
    /// Handles the lenders' replies. Borrowed stripes that get no pin are returned at the end of the entry.
    pub fn answered(&self, tx: &mut Tx<'_>, replies: &[MetaReply]) -> Result<Next, Fault> {
        let mut lent = BTreeSet::new();
        for reply in replies {
            if let MetaReply::Dedup(DedupReply::Pinned(stripes)) = reply {
                lent.extend(stripes);
            }
        }
        let granted: Vec<Loan> = self.loans.iter().copied().filter(|loan| lent.contains(&loan.stripe)).collect();
        loans::borrow(tx, &granted)?;
        self.add_pins(tx, &lent).map(Next::Finish)
    }

    /// Pins the whole stripes of this shard, and those that their lenders have confirmed.
    fn add_pins(&self, tx: &mut Tx<'_>, lent: &BTreeSet<StripeId>) -> Result<MetaReply, Fault> {
        let session = session::load(tx, self.id.session)?;
        // A client that has stopped waiting would never drop the pins.
        let is_awaited = !session.ended && self.id.sequence >= session.acknowledged_below;
        let mut pinned = Vec::new();
        for shape in self.stripes.iter().filter(|_| is_awaited) {
            let stripe = shape.stripe;
            if (stripe.shard() == tx.me || lent.contains(&stripe)) && is_whole(tx, shape)? {
                add(tx, self.id.session, stripe, self.number)?;
                pinned.push(stripe);
            }
        }
        Ok(MetaReply::Dedup(DedupReply::Pinned(pinned)))
    }
}

/// Pins a live stripe, unless the session has that pin already.
pub(crate) fn add(tx: &mut Tx<'_>, session: SessionId, stripe: StripeId, number: u64) -> Result<(), Fault> {
    let row = tx.keys.pin(session, stripe, number);
    if tx.get_raw(&row)?.is_none() {
        tx.put_raw(row, Vec::new());
        stripes::add_live(tx, stripe, 1)?;
    }
    Ok(())
}

/// Whether the session has a pin on the stripe.
pub(crate) fn is_pinned(tx: &Tx<'_>, session: SessionId, stripe: StripeId) -> Result<bool, Fault> {
    tx.any(&tx.keys.pins_of(session, stripe))
}

/// Drops those of the session's pins that exist.
pub(crate) fn unpin(tx: &mut Tx<'_>, session: SessionId, pins: &[(StripeId, u64)]) -> Result<(), Fault> {
    for &(stripe, number) in pins {
        let row = tx.keys.pin(session, stripe, number);
        if tx.get_raw(&row)?.is_some() {
            tx.delete(row);
            stripes::add_live(tx, stripe, -1)?;
        }
    }
    Ok(())
}

/// Drops all pins of a session that has ended.
pub(crate) fn abandon(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    for (row, _) in tx.scan(&tx.keys.of_session(key::PINS, session), usize::MAX)? {
        stripes::add_live(tx, key::stripe_of_pin(&row), -1)?;
        tx.delete(row);
    }
    Ok(())
}
