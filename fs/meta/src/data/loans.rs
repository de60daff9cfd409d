//! Cross-shard stripe references (*loans*), which `copy_file_range` and deduplication create between shards.
//!
//! The *borrower* keeps a record of the stripe and counts its live bytes as for its own stripes. The *lender*, the
//! shard that allocated the stripe, keeps it live until all loans are returned, and alone rebuilds, scrubs and erases
//! its chunks. A stripe is always borrowed from the shard that allocated it, whichever file the extents were copied
//! from, so loans form no chains.
//!
//! Invariant: the lender records a loan before the borrower does ([`crate::txn::borrow`]), and keeps it until after the
//! borrower has dropped it. Both store the same row, so fsck can restore either from the other.

use std::collections::BTreeMap;

use forebay_types::{Errno, FsId, SessionId, ShardId, StripeId, limits};
use forebay_wire::meta::{Loan, PeerAction};

use crate::data::stripes;
use crate::error::Fault;
use crate::record::{StripeRecord, StripeState, decode};
use crate::tx::Tx;
use crate::txn;

/// On the lender: records the loans, which keep the stripes live. Fails with `Stale` if a stripe is not live.
pub(crate) fn lend(tx: &mut Tx<'_>, loans: &[Loan]) -> Result<(), Fault> {
    for loan in loans {
        let live = stripes::live(tx, loan.stripe, (loan.geometry, loan.chunk_bytes))?;
        record(tx, loan, live.filter(|_| loan.stripe.shard() == tx.me).ok_or(Errno::Stale)?);
    }
    Ok(())
}

/// On the borrower: records loans that the lender has granted. Stripes that are unreferenced at the end of the entry
/// are returned.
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

/// On the borrower: returns the loans of stripes that this shard no longer references.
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
            // Stripes do not belong to a filesystem.
            txn::let_go::launch(tx, FsId(0), lender, PeerAction::Return { loans: loans.to_vec() })?;
        }
    }
    Ok(())
}

/// On the lender: drops returned loans. A stripe without other references becomes garbage at the end of the entry.
pub(crate) fn drop_returned(tx: &mut Tx<'_>, loans: &[Loan]) -> Result<(), Fault> {
    for loan in loans {
        let key = tx.keys.loan(loan);
        if tx.get_raw(&key)?.is_none() {
            continue;
        }
        tx.delete(key);
        // If the count is already zero it is corrupt: keep the stripe until fsck repairs it.
        if let Some(stripe) = tx.stripe(loan.stripe)?.filter(|stripe| stripe.loans > 0) {
            tx.put_stripe(loan.stripe, StripeRecord { loans: stripe.loans - 1, ..stripe });
            tx.touched.insert(loan.stripe);
        }
    }
    Ok(())
}

/// The loans of a stripe that are recorded here. Unreadable rows are left to fsck.
pub(crate) fn of(tx: &Tx<'_>, stripe: StripeId) -> Result<Vec<Loan>, Fault> {
    let rows = tx.scan(&tx.keys.loans_of(stripe), usize::MAX)?;
    Ok(rows.iter().filter_map(|(_, value)| decode("loan", value).ok()).collect())
}
