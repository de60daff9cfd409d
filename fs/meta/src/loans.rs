//! Stripes that files of other shards name than the one that allocated them: what `copy_file_range` makes between shards.
//!
//! The *borrower* has a record of such a stripe and counts its live bytes as it does of its own. The *lender* keeps the stripe live until all its
//! loans are returned, and it alone sees to the chunks: restores, scrubs and erases them. A stripe is always borrowed from the shard that
//! allocated it, whichever file its extents were copied from, so there are no chains.
//!
//! Invariant: a loan is recorded by its lender from before the borrower records it ([`crate::txn::borrow`]) until after the borrower has
//! dropped it. Both keep the same row, so a check can restore either from the other.

use std::collections::BTreeMap;

use forebay_types::{Errno, FsId, SessionId, ShardId, StripeId, limits};
use forebay_wire::meta::{Loan, PeerAction};

use crate::error::Fault;
use crate::record::{StripeRecord, StripeState, decode};
use crate::stripes;
use crate::tx::Tx;
use crate::txn;

/// The lender's part: its stripes are kept from now on. `Stale` where one is not live.
pub(crate) fn lend(tx: &mut Tx<'_>, loans: &[Loan]) -> Result<(), Fault> {
    for loan in loans {
        let live = stripes::live(tx, loan.stripe, (loan.geometry, loan.chunk_bytes))?;
        record(tx, loan, live.filter(|_| loan.stripe.shard() == tx.me).ok_or(Errno::Stale)?);
    }
    Ok(())
}

/// The borrower's part, once they were lent. What nothing names at the end of the entry is returned.
pub(crate) fn borrow(tx: &mut Tx<'_>, loans: &[Loan]) -> Result<(), Fault> {
    for loan in loans {
        let stripe = tx.stripe(loan.stripe)?.unwrap_or(StripeRecord {
            session: SessionId(0),
            geometry: loan.geometry,
            state: StripeState::Live,
            chunk_bytes: loan.chunk_bytes,
            live_bytes: 0,
            missing: 0,
            loans: 0,
        });
        record(tx, loan, stripe);
        tx.touched.insert(loan.stripe);
    }
    Ok(())
}

fn record(tx: &mut Tx<'_>, loan: &Loan, stripe: StripeRecord) {
    tx.put(tx.keys.loan(loan), loan);
    tx.put_stripe(loan.stripe, StripeRecord { loans: stripe.loans.saturating_add(1), ..stripe });
}

/// The borrower's end: nothing here names these stripes any more.
pub(crate) fn give_back(tx: &mut Tx<'_>, stripes: &[StripeId]) -> Result<(), Fault> {
    let mut by_lender: BTreeMap<ShardId, Vec<Loan>> = BTreeMap::new();
    for stripe in stripes {
        tx.delete(tx.keys.stripe(*stripe));
        for loan in of(tx, *stripe)? {
            tx.delete(tx.keys.loan(&loan));
            by_lender.entry(stripe.shard()).or_default().push(loan);
        }
    }
    for (lender, all) in by_lender {
        for loans in all.chunks(limits::EXTENTS_PER_COPY) {
            // Stripes are of no filesystem.
            txn::let_go::launch(tx, FsId(0), lender, PeerAction::Return { loans: loans.to_vec() })?;
        }
    }
    Ok(())
}

/// The lender's end. What nothing else keeps is garbage at the end of the entry.
pub(crate) fn take_back(tx: &mut Tx<'_>, loans: &[Loan]) -> Result<(), Fault> {
    for loan in loans {
        let key = tx.keys.loan(loan);
        if tx.get_raw(&key)?.is_none() {
            continue;
        }
        tx.delete(key);
        // Where the count is seen to be wrong the stripe stays until a check mends it.
        if let Some(stripe) = tx.stripe(loan.stripe)?.filter(|stripe| stripe.loans > 0) {
            tx.put_stripe(loan.stripe, StripeRecord { loans: stripe.loans - 1, ..stripe });
            tx.touched.insert(loan.stripe);
        }
    }
    Ok(())
}

/// The loans of a stripe that are recorded here. Rows that cannot be read are left to a check.
pub(crate) fn of(tx: &Tx<'_>, stripe: StripeId) -> Result<Vec<Loan>, Fault> {
    let rows = tx.scan(&tx.keys.loans_of(stripe), usize::MAX)?;
    Ok(rows.iter().filter_map(|(_, value)| decode("loan", value).ok()).collect())
}
