//! Links, unlinks and renames in a client's operation log that change inodes of other shards.
//!
//! The batch changes its own shard's entries at once, and locks those that it may have to undo. One round then makes all changes
//! elsewhere, and the reply to the batch waits for it. So the client keeps its exclusive leases until those inodes are right, and no
//! later operation overtakes a change. A change is refused only if the client has lost a lease. A new link is then removed again,
//! and a moved file gets its old name back.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::{Errno, FileKind, FsId, InodeId, Owner, ShardId};
use forebay_wire::meta::{LinkChange, LinkEffect, MetaError, MetaReply, MovedEntry, Mutation, PeerAction, TxnId};
use serde::{Deserialize, Serialize};

use super::{Next, Plan, ShardAction, launch, let_go, number, peer};
use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::namespace::name::conflict_name;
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
    pub change: LinkChange,
}

/// A locked name: a link that its file does not count yet, or the old name of a file that has no new one yet.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
struct LockedName {
    place: u32,
    parent: InodeId,
    name: Bytes,
    /// The step that it depends on, and the position among that step's changes.
    step: u32,
    index: u32,
}

/// The locked names of a batch, and the fields of its [reply](MetaReply::Logged) so far.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Relink {
    entries: Vec<LockedName>,
    failed: Vec<(u32, MetaError)>,
    over: Vec<Owner>,
}

/// Records that the current operation has changed an entry, with an effect on an inode of another shard.
pub(crate) fn note(tx: &mut Tx<'_>, (parent, name): (InodeId, &Bytes), ino: InodeId, effect: LinkEffect) {
    let change = LinkChange { ino, at: tx.now, effect };
    tx.relinked.push(ChangedEntry { place: tx.place, parent, name: name.clone(), change });
}

/// Records that the current operation has removed an entry, to move it into `into`.
pub(crate) fn note_move(tx: &mut Tx<'_>, fs: FsId, from: (InodeId, &Bytes), into: InodeId, entry: MovedEntry) {
    if !tx.is_copy {
        // The rest of the batch must leave the name free. The transaction gets its number at the end.
        dir::hold(tx, fs, from.0, from.1, TxnId { source: tx.me, number: 0 });
    }
    note(tx, from, into, LinkEffect::Entered(Box::new(entry)));
}

/// Whether the batch has linked this name to a file that does not count it yet.
pub(crate) fn is_uncounted(tx: &Tx<'_>, parent: InodeId, name: &[u8]) -> bool {
    let last = tx.relinked.iter().rfind(|entry| entry.parent == parent && entry.name == name);
    last.is_some_and(|entry| matches!(entry.change.effect, LinkEffect::Raised(_)))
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
        asks.push((shard, PeerAction::Relink { changes: changed.iter().map(|entry| entry.change.clone()).collect() }));
        for (index, ChangedEntry { place, parent, name, change }) in (0..).zip(changed) {
            if matches!(change.effect, LinkEffect::Raised(_) | LinkEffect::Entered(_)) {
                dir::hold(tx, m.fs, parent, &name, id);
                entries.push(LockedName { place, parent, name, step, index });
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
        if matches!(changed[at].change.effect, LinkEffect::Raised(_)) {
            added.insert(entry, at);
        } else if changed[at].change.effect == LinkEffect::Lowered
            && let Some(link) = added.remove(&entry)
        {
            changed[link].change.effect = LinkEffect::Kept;
            changed[at].change.effect = LinkEffect::Kept;
        }
    }
}

/// Executes [`PeerAction::Relink`].
pub(crate) fn apply(tx: &mut Tx<'_>, fs: FsId, changes: &[LinkChange]) -> Result<MetaReply, Fault> {
    let (now, mut failed) = (tx.now, Vec::new());
    tx.prefetch_inodes(fs, &Vec::from_iter(changes.iter().map(|change| change.ino)))?;
    for (index, change) in (0..).zip(changes) {
        let before = tx.savepoint();
        match apply_one(tx, fs, change) {
            Ok(remark) => failed.extend(remark.map(|errno| (index, errno.into()))),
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

/// Applies one change, on the inode's shard or in a client's copy. It sets the time of `tx` to that of the change. Returns the
/// error to report although the change stays.
pub(crate) fn apply_one(tx: &mut Tx<'_>, fs: FsId, change: &LinkChange) -> Result<Option<Errno>, Fault> {
    let inode = tx.inode(fs, change.ino)?.filter(|inode| inode.attr.nlink > 0).ok_or(Errno::NoEntry)?;
    tx.now = change.at.max(inode.attr.ctime);
    match &change.effect {
        LinkEffect::Entered(entry) => return enter(tx, fs, change.ino, entry),
        LinkEffect::Kept => peer::touch(tx, fs, change.ino)?,
        _ if inode.is_dir() => return Err(Errno::NoEntry.into()),
        // The entry says that it is a regular file.
        LinkEffect::Raised(_) if inode.attr.kind != FileKind::Regular => return Err(Errno::Stale.into()),
        LinkEffect::Raised(quota_dir) => _ = peer::add_link(tx, fs, change.ino, *quota_dir)?,
        LinkEffect::Lowered => dir::drop_link(tx, fs, inode)?,
    }
    Ok(None)
}

fn enter(tx: &mut Tx<'_>, fs: FsId, into: InodeId, entry: &MovedEntry) -> Result<Option<Errno>, Fault> {
    let mut into = dir::need_dir(tx, fs, into, &entry.cred)?;
    access::need(&into, &entry.cred, WRITE)?;
    quota::need_same(entry.quota_dir, &into)?;
    let is_taken = dir::find(tx, fs, &into, &entry.name)?.is_some();
    let name = if is_taken { conflict_name(&entry.name, entry.ino) } else { entry.name.clone() };
    if is_taken && dir::find(tx, fs, &into, &name)?.is_some() {
        return Err(Errno::Stale.into());
    }
    dir::insert(tx, fs, &mut into, &name, entry.ino, entry.kind);
    Ok(is_taken.then_some(Errno::Exists))
}

impl Relink {
    /// Handles the replies to the round of `asks`.
    pub fn answered(
        &mut self,
        tx: &mut Tx<'_>,
        fs: FsId,
        asks: &[ShardAction],
        replies: &[MetaReply],
    ) -> Result<Next, Fault> {
        let Self { entries, failed, over } = self;
        for LockedName { place, parent, name, step, index } in entries.drain(..) {
            let refusal = match replies.get(step as usize) {
                Some(MetaReply::Logged { failed, .. }) => {
                    failed.iter().find(|(at, _)| *at == index).map(|(_, error)| error.clone())
                }
                _ => Some(Errno::Stale.into()),
            };
            dir::release(tx, fs, parent, &name);
            let Some(mut error) = refusal else { continue };
            let change = match asks.get(step as usize) {
                Some((_, PeerAction::Relink { changes })) => changes.get(index as usize),
                _ => None,
            };
            match change.map(|change| &change.effect) {
                Some(LinkEffect::Entered(_)) if error == MetaError::Posix(Errno::Exists) => {}
                Some(LinkEffect::Entered(entry)) => {
                    let mut old = dir::need_inode(tx, fs, parent)?;
                    dir::insert(tx, fs, &mut old, &name, entry.ino, entry.kind);
                    error = Errno::Stale.into();
                }
                _ => dir::remove_held(tx, fs, parent, &name)?,
            }
            // A link that a replay has kept beside its name is listed already.
            failed.retain(|(at, _)| *at != place);
            failed.push((place, error));
        }
        failed.sort_by_key(|(place, _)| *place);
        Ok(Next::Finish(MetaReply::Logged { failed: std::mem::take(failed), over: std::mem::take(over) }))
    }
}
