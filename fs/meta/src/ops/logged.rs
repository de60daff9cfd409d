//! Replays a client's operation log: the operations that it ran locally in delegated directories.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_types::{Errno, InodeId};
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, Mutation};

use crate::error::Fault;
use crate::key;
use crate::namespace::dir;
use crate::record::StripeState;
use crate::session::Outcome;
use crate::tx::{MANY, NEIGHBOURS, Tx};
use crate::txn::relink;

/// How far a client's estimate of the shard's time may be ahead. Clocks drift, and differ between leaders. Within this
/// limit the replay uses the client's timestamp, so that both sides end with the same rows.
const AHEAD: Duration = Duration::from_secs(60);

/// Whether an operation may appear in an operation log. It must complete within one log entry, except
/// for its effects on [other shards' inodes](relink).
pub(crate) fn is_loggable(op: &MutateOp) -> bool {
    match op {
        MutateOp::Create { content, .. } => content.is_none(),
        MutateOp::Reserve { zero, .. } => !zero,
        MutateOp::Commit { .. }
        | MutateOp::CommitAll { .. }
        | MutateOp::Mkdir { .. }
        | MutateOp::Rmdir { .. }
        | MutateOp::Link { .. }
        | MutateOp::Unlink { .. }
        | MutateOp::Rename { .. }
        | MutateOp::SetAttr { .. }
        | MutateOp::SetXattr { .. }
        | MutateOp::RemoveXattr { .. }
        | MutateOp::Accessed { .. }
        | MutateOp::Rewritable { .. } => true,
        _ => false,
    }
}

/// Whether an operation's error fails its whole batch, because the client can write the stripe again. `last` ends the batch.
pub(super) fn needs_rewrite(tx: &Tx<'_>, last: Option<&LoggedOp>, error: &MetaError) -> Result<bool, Fault> {
    let (MetaError::NotDurable { stripe, .. }, Some(MutateOp::Rewritable { stripes })) = (error, last.map(|it| &it.op))
    else {
        return Ok(false);
    };
    // Receipts count only for a stripe's first commit.
    Ok(stripes.contains(stripe) && tx.stripe(*stripe)?.is_some_and(|record| record.state == StripeState::Allocated))
}

/// Replays a batch. Each operation succeeds or fails independently, as it did on the client.
pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ops: &[LoggedOp]) -> Result<Outcome, Fault> {
    if ops.len() >= MANY {
        expect(tx, m, ops)?;
    }
    let now = tx.now;
    let mut failed = Vec::new();
    for (place, logged) in (0..).zip(ops) {
        let before = tx.savepoint();
        (tx.now, tx.place) = (logged.now.min(now.plus(AHEAD)), place);
        if let Err(fault) = one(tx, m, logged) {
            tx.rollback(before);
            match fault {
                Fault::Refused(error) if needs_rewrite(tx, ops.last(), &error)? => {
                    tx.now = now;
                    return Err(error.into());
                }
                Fault::Refused(MetaError::Posix(Errno::NoEntry)) if precedes_removal(tx, &logged.op) => {}
                Fault::Refused(error) => failed.push((place, error)),
                Fault::Broken(error) => return Err(Fault::Broken(error)),
            }
        }
    }
    tx.now = now;
    relink::end_batch(tx, m, failed)
}

/// Whether an operation on a missing file counts as done. A removal that found the file's name only when it was applied waits
/// for this batch, so the operation came first.
fn precedes_removal(tx: &Tx<'_>, op: &MutateOp) -> bool {
    use MutateOp::{Accessed, Commit, RemoveXattr, Reserve, SetAttr, SetXattr};
    let changes_attributes = matches!(op, SetAttr { .. } | SetXattr { .. } | RemoveXattr { .. } | Accessed { .. });
    tx.is_level_five && (changes_attributes || matches!(op, Commit { .. } | Reserve { .. }))
}

/// Prefetches key ranges that are almost always empty, to save point lookups: the name locks, and the new inode
/// numbers.
fn expect(tx: &mut Tx<'_>, m: &Mutation, ops: &[LoggedOp]) -> Result<(), Fault> {
    tx.expect(tx.keys.of_fs(b'N', m.fs), 0)?;
    let made = || ops.iter().filter_map(|logged| logged.ino);
    if let (Some(first), Some(last)) = (made().min(), made().max()) {
        tx.expect((tx.keys.inode(m.fs, first), key::after(&tx.keys.inode(m.fs, last))), 0)?;
    }
    prefetch_removed(tx, m, ops)
}

/// Prefetches the entries and inodes of a bulk removal with range reads, since applications remove files in some order.
fn prefetch_removed(tx: &mut Tx<'_>, m: &Mutation, ops: &[LoggedOp]) -> Result<(), Fault> {
    let mut removed: BTreeMap<InodeId, Vec<&[u8]>> = BTreeMap::new();
    for logged in ops {
        if let MutateOp::Unlink { parent, name } = &logged.op {
            removed.entry(*parent).or_default().push(name);
        }
    }
    for (dir, names) in removed.into_iter().filter(|(_, names)| names.len() >= MANY) {
        let (Some(first), Some(last)) = (names.iter().min(), names.iter().max()) else { continue };
        let range = (tx.keys.dentry(m.fs, dir, first), key::after(&tx.keys.dentry(m.fs, dir, last)));
        if tx.expect(range, names.len() * NEIGHBOURS)? {
            let mut inodes = Vec::with_capacity(names.len());
            for name in names {
                inodes.extend(dir::find_held(tx, m.fs, dir, name)?.map(|found| found.ino));
            }
            inodes.retain(|ino| ino.shard() == tx.me);
            tx.prefetch_inodes(m.fs, &inodes)?;
        }
    }
    Ok(())
}

/// The number that a client has chosen for a new inode must be reserved and still unused.
pub(super) fn need_unused(tx: &Tx<'_>, m: &Mutation, ino: InodeId) -> Result<(), Fault> {
    tx.local(ino)?;
    if ino.counter() >= tx.counters()?.inode || tx.inode(m.fs, ino)?.is_some() {
        return Err(Errno::Stale.into());
    }
    Ok(())
}

pub(super) fn one(tx: &mut Tx<'_>, m: &Mutation, logged: &LoggedOp) -> Result<(), Fault> {
    let is_link = matches!(logged.op, MutateOp::Link { .. });
    if !is_loggable(&logged.op) || is_link && !tx.is_level_five {
        return Err(Errno::Invalid.into());
    }
    logged.ino.map_or(Ok(()), |ino| need_unused(tx, m, ino))?;
    (tx.given, tx.logged) = (logged.ino, true);
    let LoggedOp { cred, op, .. } = logged.clone();
    let m = Mutation { fs: m.fs, id: m.id, acknowledged_below: m.acknowledged_below, cred, op };
    let outcome = super::mutate(tx, &m, &[]);
    (tx.given, tx.logged) = (None, false);
    match outcome? {
        Outcome::Done(_) if is_link && logged.ino.is_none() => {}
        // No other session has seen this new inode, so none can have it open.
        Outcome::Done(MetaReply::Entry { ino, created: true, .. }) => drop(tx.closed.insert(ino)),
        // Another session created this name without the client knowing.
        Outcome::Done(_) if logged.ino.is_some() => return Err(Errno::Stale.into()),
        Outcome::Done(_) => {}
        // The operation involves another shard, so the client cannot have run it locally.
        Outcome::Pending(_) => return Err(MetaError::Posix(Errno::Stale).into()),
    }
    Ok(())
}
