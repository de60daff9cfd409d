//! Marks of the stripes that a rewrite or a defragmentation has moved data out of.
//!
//! A replica that has missed the move still references the old stripe for files that no client has modified, and a recovery
//! from that replica needs it. The shard that allocated the stripe stores the mark before the move, and deletes it with
//! the stripe's record. A mark only delays the erasure, so a damaged one counts as absent.

use std::collections::BTreeSet;

use forebay_env::Kv;
use forebay_types::{ShardId, StripeId, Timestamp};
use forebay_wire::meta::MetaError;

use crate::Shard;
use crate::error::Fault;
use crate::record::{MovedRecord, decode};
use crate::tx::Tx;

/// Adds `shards` to the marks of those of `stripes` that this shard has allocated and not erased.
pub(crate) fn mark(tx: &mut Tx<'_>, stripes: &[StripeId], shards: &BTreeSet<ShardId>) -> Result<(), Fault> {
    for &stripe in stripes {
        if stripe.shard() == tx.me && tx.stripe(stripe)?.is_some() {
            let shards = &shards_of(tx, stripe)? | shards;
            tx.put(tx.keys.moved(stripe), &MovedRecord { shards });
        }
    }
    Ok(())
}

pub(crate) fn unmark(tx: &mut Tx<'_>, stripe: StripeId) -> Result<(), Fault> {
    // Most stripes have no mark, and a deletion would leave a tombstone for each.
    if tx.get_raw(&tx.keys.moved(stripe))?.is_some() {
        tx.delete(tx.keys.moved(stripe));
    }
    Ok(())
}

fn shards_of(tx: &Tx<'_>, stripe: StripeId) -> Result<BTreeSet<ShardId>, Fault> {
    let record = tx.get_raw(&tx.keys.moved(stripe))?.and_then(|value| decode("moved stripe", &value).ok());
    Ok(record.map(|record: MovedRecord| record.shards).unwrap_or_default())
}

impl<K: Kv> Shard<K> {
    /// Returns `stripes` without those that data of one of `shards` was moved out of.
    pub fn without_moved(&self, stripes: &[StripeId], shards: &BTreeSet<ShardId>) -> Result<Vec<StripeId>, MetaError> {
        let (view, mut others) = (self.view(Timestamp::default()), Vec::new());
        for &stripe in stripes {
            if shards_of(&view, stripe)?.is_disjoint(shards) {
                others.push(stripe);
            }
        }
        Ok(others)
    }
}
