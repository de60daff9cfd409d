//! This shard's part of the deduplication index: hints that say where a block with a given hash was stored.
//!
//! A hint holds no reference. Stripes never change and their ids are never reused, so a hint is right or its stripes
//! are dead. A client [pins](crate::data::pins) them to find out, and the leader forgets dead hints in the background.

use std::collections::BTreeSet;

use forebay_env::{Key, Kv};
use forebay_types::{Errno, FsId, StripeId, Timestamp};
use forebay_wire::meta::dedup::{
    BLOCKS_PER_MESSAGE, BlockHash, DedupOp, DedupRead, DedupReply, DedupTotals, EXTENTS_PER_HINT, Hint,
    PINS_PER_MESSAGE, StripeUsers,
};
use forebay_wire::meta::{MetaError, MetaReply, Mutation};

use crate::data::{extents, loans, pins};
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::{StripeState, decode};
use crate::session::Outcome;
use crate::shard::Shard;
use crate::tx::Tx;

/// Applies a step of deduplication.
pub(crate) fn apply(tx: &mut Tx<'_>, m: &Mutation, op: &DedupOp) -> Result<Outcome, Fault> {
    match op {
        DedupOp::Pin { number, stripes } => return pins::pin(tx, m, *number, stripes),
        // A false hint would change other users' files.
        _ if m.cred.uid != 0 => return Err(Errno::NotPermitted.into()),
        DedupOp::Unpin { pins, .. } if pins.len() > PINS_PER_MESSAGE => return Err(Errno::Invalid.into()),
        DedupOp::Unpin { pins, saved_bytes } => {
            pins::unpin(tx, m.id.session, pins)?;
            add_totals(tx, m.fs, *saved_bytes, 0)?;
        }
        DedupOp::Publish(hints) => publish(tx, m.fs, hints)?,
        DedupOp::Forget(hints) => forget(tx, m.fs, hints)?,
    }
    Ok(Outcome::Done(MetaReply::Done))
}

fn publish(tx: &mut Tx<'_>, fs: FsId, hints: &[Hint]) -> Result<(), Fault> {
    let is_hot = |hint: &Hint| hint.stripes().count() == hint.extents.len();
    let is_valid = |hint: &Hint| (1..=EXTENTS_PER_HINT).contains(&hint.extents.len()) && is_hot(hint);
    if hints.len() > BLOCKS_PER_MESSAGE || !hints.iter().all(is_valid) {
        return Err(Errno::Invalid.into());
    }
    let mut added = 0;
    for hint in hints {
        extents::check(&hint.extents)?;
        let row = tx.keys.hint(fs, &hint.hash);
        added += i64::from(tx.get_raw(&row)?.is_none());
        tx.put(row, hint);
    }
    add_totals(tx, fs, 0, added)
}

fn forget(tx: &mut Tx<'_>, fs: FsId, hints: &[(BlockHash, [u8; 16])]) -> Result<(), Fault> {
    let mut added = 0;
    for (hash, checksum) in hints {
        let row = tx.keys.hint(fs, hash);
        let is_replaced = |value: &Vec<u8>| sound(&row[3..], value).is_some_and(|hint| hint.checksum != *checksum);
        if tx.get_raw(&row)?.is_some_and(|value| !is_replaced(&value)) {
            tx.delete(row);
            added -= 1;
        }
    }
    add_totals(tx, fs, 0, added)
}

/// Decodes a hint. Returns `None` if it is unreadable or under another block's key. `key` starts at the table letter.
pub(crate) fn sound(key: &[u8], value: &[u8]) -> Option<Hint> {
    decode::<Hint>("hint", value).ok().filter(|hint| key.get(5..) == Some(&hint.hash[..]))
}

/// The totals are only shown, so an unreadable row counts as zero and fails no operation.
fn totals(tx: &Tx<'_>, fs: FsId) -> Result<DedupTotals, Fault> {
    let row = tx.get_raw(&tx.keys.dedup_totals(fs))?;
    Ok(row.and_then(|value| decode("deduplication totals", &value).ok()).unwrap_or_default())
}

pub(crate) fn add_totals(tx: &mut Tx<'_>, fs: FsId, saved_bytes: u64, hints: i64) -> Result<(), Fault> {
    if (saved_bytes, hints) != (0, 0) {
        let before = totals(tx, fs)?;
        let saved_bytes = before.saved_bytes.saturating_add(saved_bytes);
        let after = DedupTotals { saved_bytes, hints: before.hints.saturating_add_signed(hints) };
        tx.put(tx.keys.dedup_totals(fs), &after);
    }
    Ok(())
}

/// Serves a read of the index.
pub(crate) fn read(tx: &Tx<'_>, fs: FsId, read: &DedupRead) -> Result<MetaReply, Fault> {
    Ok(MetaReply::Dedup(match read {
        DedupRead::Totals => DedupReply::Totals(totals(tx, fs)?),
        DedupRead::Find(hashes) if hashes.len() > BLOCKS_PER_MESSAGE => return Err(Errno::Invalid.into()),
        DedupRead::Find(hashes) => {
            let mut found = Vec::new();
            for row in hashes.iter().map(|hash| tx.keys.hint(fs, hash)) {
                found.extend(tx.get_raw(&row)?.and_then(|value| sound(&row[3..], &value)));
            }
            DedupReply::Found(found)
        }
    }))
}

/// A row of the index: its filesystem, its block, and its hint unless that is unreadable.
pub type IndexRow = (FsId, BlockHash, Option<Hint>);

impl<K: Kv> Shard<K> {
    /// Up to `limit` rows of the index of all filesystems, starting after `after`.
    pub fn hints(&self, after: Option<(FsId, BlockHash)>, limit: usize) -> Result<Vec<IndexRow>, ShardError> {
        let (first, end) = self.keys().all(key::HINTS);
        let start: Key = after.map_or(first, |(fs, hash)| key::after(&self.keys().hint(fs, &hash)));
        let row = |(key, value): &(Key, Vec<u8>)| {
            Some((key::fs_of(key), key.get(8..)?.try_into().ok()?, sound(&key[3..], value)))
        };
        Ok(self.kv().scan(&start, &end, limit)?.iter().filter_map(row).collect())
    }

    /// Serves [`StripeCall::Users`](forebay_wire::meta::StripeCall::Users).
    pub fn users_of(&self, stripes: &[StripeId]) -> Result<Vec<Option<StripeUsers>>, MetaError> {
        let (tx, mut found) = (self.view(Timestamp::default()), Vec::new());
        for stripe in stripes {
            let record = tx.stripe(*stripe)?.filter(|record| record.state == StripeState::Live);
            let lent =
                if record.is_some_and(|record| record.loans > 0) { loans::of(&tx, *stripe)? } else { Vec::new() };
            let borrowers = BTreeSet::from_iter(lent.iter().map(|loan| loan.txn.source)).len() as u16;
            found.push(record.map(|record| StripeUsers { live_bytes: record.live_bytes, borrowers }));
        }
        Ok(found)
    }

    /// Whether any session has a pin here.
    pub fn has_pins(&self) -> Result<bool, ShardError> {
        let (start, end) = self.keys().all(key::PINS);
        Ok(!self.kv().scan(&start, &end, 1)?.is_empty())
    }
}
