//! Links and unlinks of other shards' files in a client's operation log.
//!
//! The batch changes the entries at once, and locks the new ones. One round then changes all link counts, and the reply to the
//! batch waits for it. So the client keeps its exclusive leases on the files until their counts are right, and no later
//! operation overtakes a change. If a file has vanished because the client has lost its lease, its new entry is removed again.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::{Errno, FileKind, FsId, InodeId, Owner, ShardId};
use forebay_wire::meta::{LinkChange, LinkCount, MetaError, MetaReply, Mutation, PeerAction};
use serde::{Deserialize, Serialize};

use super::{Next, Plan, launch, let_go, number, peer};
use crate::error::Fault;
use crate::namespace::dir;
use crate::quota;
use crate::session::Outcome;
use crate::tx::Tx;

/// An entry that a logged operation has added or removed.
#[derive(Debug)]
pub(crate) struct ChangedEntry {
    /// The operation's position in its batch.
    place: u32,
    parent: InodeId,
    name: Bytes,
    change: LinkChange,
}

/// A locked entry that its file does not count yet.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct NewEntry {
    place: u32,
    parent: InodeId,
    name: Bytes,
    /// The step that raises the count, and the position among that step's changes.
    step: u32,
    index: u32,
}

/// The new entries of a batch, and the fields of its [reply](MetaReply::Logged) so far.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Relink {
    entries: Vec<NewEntry>,
    failed: Vec<(u32, MetaError)>,
    over: Vec<Owner>,
}

/// Records that the current operation has changed an entry of another shard's file.
pub(crate) fn note(tx: &mut Tx<'_>, (parent, name): (InodeId, &Bytes), ino: InodeId, count: LinkCount) {
    let change = LinkChange { ino, at: tx.now, count };
    tx.relinked.push(ChangedEntry { place: tx.place, parent, name: name.clone(), change });
}

/// Ends a batch in which the operations in `failed` were refused.
pub(crate) fn end_batch(tx: &mut Tx<'_>, m: &Mutation, failed: Vec<(u32, MetaError)>) -> Result<Outcome, Fault> {
    let (mut changed, over) = (std::mem::take(&mut tx.relinked), quota::over_by_growth(tx, m.fs)?);
    if changed.is_empty() || !tx.is_level_five {
        let_go::tell(tx, m.fs, changed.iter().map(|entry| entry.change.ino))?;
        return Ok(Outcome::Done(MetaReply::Logged { failed, over }));
    }
    cancel_pairs(&mut changed);
    let mut by_shard = BTreeMap::<ShardId, Vec<ChangedEntry>>::new();
    changed.into_iter().for_each(|entry| by_shard.entry(entry.change.ino.shard()).or_default().push(entry));
    let (id, mut entries, mut asks) = (number(tx)?, Vec::new(), Vec::new());
    for (step, (shard, changed)) in (0..).zip(by_shard) {
        asks.push((shard, PeerAction::Relink { changes: changed.iter().map(|entry| entry.change).collect() }));
        for (index, ChangedEntry { place, parent, name, change }) in (0..).zip(changed) {
            if matches!(change.count, LinkCount::Raised(_)) {
                dir::hold(tx, m.fs, parent, &name, id);
                entries.push(NewEntry { place, parent, name, step, index });
            }
        }
    }
    launch(tx, m, id, Plan::Relink(Box::new(Relink { entries, failed, over })), asks)
}

/// An entry that the batch adds and removes must not count, or a refused link would be followed by its unlink.
fn cancel_pairs(changed: &mut [ChangedEntry]) {
    let mut added = BTreeMap::new();
    for at in 0..changed.len() {
        let entry = (changed[at].parent, changed[at].name.clone());
        if changed[at].change.count != LinkCount::Lowered {
            added.insert(entry, at);
        } else if let Some(link) = added.remove(&entry) {
            (changed[link].change.count, changed[at].change.count) = (LinkCount::Kept, LinkCount::Kept);
        }
    }
}

/// Executes [`PeerAction::Relink`].
pub(crate) fn apply(tx: &mut Tx<'_>, fs: FsId, changes: &[LinkChange]) -> Result<MetaReply, Fault> {
    let (now, mut failed) = (tx.now, Vec::new());
    tx.prefetch_inodes(fs, &Vec::from_iter(changes.iter().map(|change| change.ino)))?;
    for (index, change) in (0..).zip(changes) {
        let before = tx.savepoint();
        match change_count(tx, fs, change) {
            Ok(()) => {}
            Err(Fault::Refused(error)) => {
                tx.rollback(before);
                failed.push((index, error));
            }
            Err(broken) => return Err(broken),
        }
    }
    tx.now = now;
    Ok(MetaReply::Logged { failed, over: Vec::new() })
}

/// Applies one change, on the file's shard or in a client's copy. It sets the time of `tx` to that of the change.
pub(crate) fn change_count(tx: &mut Tx<'_>, fs: FsId, change: &LinkChange) -> Result<(), Fault> {
    let inode = tx.inode(fs, change.ino)?.filter(|inode| !inode.is_dir() && inode.attr.nlink > 0);
    let inode = inode.ok_or(Errno::NoEntry)?;
    tx.now = change.at.max(inode.attr.ctime);
    match change.count {
        // The entry says that it is a regular file.
        LinkCount::Raised(_) if inode.attr.kind != FileKind::Regular => Err(Errno::Stale.into()),
        LinkCount::Raised(quota_dir) => peer::add_link(tx, fs, change.ino, quota_dir).map(drop),
        LinkCount::Lowered => dir::drop_link(tx, fs, inode),
        LinkCount::Kept => peer::touch(tx, fs, change.ino),
    }
}

impl Relink {
    /// Handles the replies to the round.
    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, replies: &[MetaReply]) -> Result<Next, Fault> {
        let Self { entries, failed, over } = self;
        for NewEntry { place, parent, name, step, index } in entries.drain(..) {
            let refusal = match replies.get(step as usize) {
                Some(MetaReply::Logged { failed, .. }) => {
                    failed.iter().find(|(at, _)| *at == index).map(|(_, error)| error.clone())
                }
                _ => Some(Errno::Stale.into()),
            };
            dir::release(tx, fs, parent, &name);
            if let Some(error) = refusal {
                dir::remove_held(tx, fs, parent, &name)?;
                // A link that a replay has kept beside its name is listed already.
                failed.retain(|(at, _)| *at != place);
                failed.push((place, error));
            }
        }
        failed.sort_by_key(|(place, _)| *place);
        Ok(Next::Finish(MetaReply::Logged { failed: std::mem::take(failed), over: std::mem::take(over) }))
    }
}
