//! Quota accounting and enforcement: each owner's usage in this shard is counted, and may grow only within its budget.
//!
//! Usage is counted once at the end of each log entry, from the inodes that it changed, so no operation can omit it. An
//! operation that exceeds a budget is refused atomically: with [`Errno::Quota`] if no more budget is available,
//! otherwise with [`MetaError::Busy`]. [`Effect::Wanted`] tells the shell how much was needed, so that it can obtain
//! more.
//!
//! A client's operation log ([`MutateOp::Logged`]) is never refused, because applications have already seen its
//! operations succeed. Instead, each delegation and each reply to a log lists the owners with less budget left than a
//! log can hold, and the client sends their operations synchronously. An owner exceeds its limit only if several logs
//! draw on one budget at once or the budget is cut meanwhile, and by no more than those logs hold. Moving data between
//! drives and cold tiers, and reassigning inodes to another quota directory, are not refused either.
//!
//! A filesystem's capacity is the quota of [`Owner::FILESYSTEM`]. A shard counts that owner only while it has a budget
//! for it. Exceeding it fails with [`Errno::NoSpace`], also when data is recalled from a cold tier.
//!
//! [`share`] divides a quota into budgets.

pub(crate) mod share;

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Errno, FsId, Owner, Space, limits};
use forebay_wire::grant::Owners;
use forebay_wire::meta::{Allowance, Budget, MetaError, MutateOp, OwnerUsage, QuotaChange};
use serde::{Deserialize, Serialize};

use crate::entry::Effect;
use crate::error::{Fault, ShardError};
use crate::record::{Inode, decode};
use crate::tx::Tx;

/// A budget, with the number of the decision that set it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct BudgetRecord {
    pub number: u64,
    pub budget: Budget,
}

/// Whether budgets are enforced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Enforce {
    /// No owner may grow beyond its budget.
    Yes,
    /// Only the filesystem's capacity is enforced.
    Capacity,
    /// All but the capacity, so that the stager can write its control files and clean up a full filesystem.
    Quotas,
    /// Budgets are ignored.
    No,
    /// Budgets are ignored and rows may be corrupt: usage is counted where it is readable, and the final repair
    /// recounts it.
    Mend,
}

/// Whether budgets are enforced for a mutation.
pub(crate) fn enforced(op: &MutateOp) -> Enforce {
    match op {
        MutateOp::Repair(_) | MutateOp::Purge { .. } | MutateOp::Snapshot(_) => Enforce::Mend,
        MutateOp::Exchange { .. } | MutateOp::ExchangeAll { .. } | MutateOp::ExchangeUnlessLast { .. } => {
            Enforce::Capacity
        }
        MutateOp::Create { content: Some(_), .. } => Enforce::Quotas,
        MutateOp::Logged { .. }
        | MutateOp::Replay(_)
        | MutateOp::Commit { behind: true, .. }
        | MutateOp::CommitAll { .. }
        | MutateOp::Rewrite(_)
        | MutateOp::Quota(_) => Enforce::No,
        _ => Enforce::Yes,
    }
}

/// What an inode is charged against its owners' quotas.
pub(crate) fn space(inode: &Inode) -> Space {
    let bytes = inode.attr.allocated_bytes.saturating_sub(inode.attr.cold_bytes);
    Space { saved_bytes: inode.attr.saved_bytes, ..Space::new(bytes, 1) }
}

/// What an inode adds to its filesystem's usage. A partition does not count as an inode.
pub(crate) fn usage_of(inode: &Inode) -> Space {
    Space { saved_bytes: inode.attr.saved_bytes, ..Space::new(inode.attr.allocated_bytes, u64::from(!inode.is_part())) }
}

/// The owners that an inode is charged to. A partition has none, because its directory is charged.
pub(crate) fn owners(inode: &Inode) -> impl Iterator<Item = Owner> {
    let attr = &inode.attr;
    let all = [Some(Owner::User(attr.uid)), Some(Owner::Group(attr.gid)), inode.quota_dir.map(Owner::Directory)];
    let counts = !inode.is_part();
    all.into_iter().flatten().filter(move |_| counts)
}

/// The owners under which writes to a file are granted.
pub(crate) fn grant_owners(inode: &Inode) -> Owners {
    Owners { uid: inode.attr.uid, gid: inode.attr.gid, quota_dir: inode.quota_dir }
}

/// [`owners`], and the filesystem.
pub(crate) fn owners_and_filesystem(inode: &Inode) -> impl Iterator<Item = Owner> {
    owners(inode).chain((!inode.is_part()).then_some(Owner::FILESYSTEM))
}

/// Every usage row that an inode counts in, with its part of it.
pub(crate) fn charges(inode: &Inode) -> impl Iterator<Item = (Owner, Space)> {
    let (charged, unused_bytes) = (space(inode), inode.reservation.unused_bytes);
    let reserved = (unused_bytes > 0).then(|| (Owner::RESERVED, Space::new(unused_bytes, 0)));
    owners_and_filesystem(inode).map(move |owner| (owner, charged)).chain(reserved)
}

/// Starts counting the filesystem's usage in this shard. It is the sum over all users.
pub(crate) fn count_filesystem(tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
    let users = (tx.keys.owner(fs, Owner::User(0)), tx.keys.of_fs(b'V', fs).1);
    let mut sum = Space::default();
    for (_, value) in tx.scan(&users, usize::MAX)? {
        // A corrupt count stays wrong until fsck finds it.
        sum = sum.plus(decode("owner's usage", &value).unwrap_or_default());
    }
    if sum != Space::default() {
        tx.put(tx.keys.owner(fs, Owner::FILESYSTEM), &sum);
    }
    Ok(())
}

/// Whether this shard counts the filesystem's usage as that of an owner.
pub(crate) fn has_capacity(tx: &Tx<'_>, fs: FsId) -> Result<bool, Fault> {
    Ok(tx.get_raw(&tx.keys.budget(fs, Owner::FILESYSTEM))?.is_some())
}

#[derive(Clone, Copy, Default)]
struct Change {
    bytes: i64,
    inodes: i64,
    saved_bytes: i64,
}

impl Change {
    fn add(&mut self, space: Space, sign: i64) {
        self.bytes += sign * space.bytes as i64;
        self.inodes += sign * space.inodes as i64;
        self.saved_bytes += sign * space.saved_bytes as i64;
    }

    fn grows(self) -> bool {
        self.bytes > 0 || self.inodes > 0
    }
}

type Changes = BTreeMap<(FsId, Owner), Change>;

/// The change in each owner's usage since the entry began.
fn changes(tx: &Tx<'_>, enforce: Enforce) -> Result<Changes, ShardError> {
    let mut changes = Changes::new();
    tx.changed_inodes(|fs, inode, sign| {
        let inode = match inode {
            Err(_) if enforce == Enforce::Mend => return Ok(()),
            inode => inode?,
        };
        for (owner, space) in charges(&inode) {
            changes.entry((fs, owner)).or_default().add(space, sign);
        }
        Ok(())
    })?;
    changes.retain(|_, change| (change.bytes, change.inodes, change.saved_bytes) != (0, 0, 0));
    Ok(changes)
}

/// Adds the entry's changes to the owners' usage. Call it once, at the end of each entry.
pub(crate) fn settle(tx: &mut Tx<'_>, enforce: Enforce) -> Result<(), Fault> {
    for ((fs, owner), change) in changes(tx, enforce)? {
        if owner == Owner::FILESYSTEM && !has_capacity(tx, fs)? {
            continue;
        }
        let key = tx.keys.owner(fs, owner);
        let before: Space = match tx.get("owner's usage", &key) {
            Err(Fault::Broken(_)) if enforce == Enforce::Mend => continue,
            before => before?.unwrap_or_default(),
        };
        // A corrupt count stays wrong until fsck finds it.
        let after = before.changed(change.bytes, change.inodes, change.saved_bytes);
        let only_this = if owner == Owner::FILESYSTEM { Enforce::Capacity } else { Enforce::Quotas };
        if [Enforce::Yes, only_this].contains(&enforce) && change.grows() {
            need_room(tx, fs, owner, &change, after)?;
        }
        if after == Space::default() {
            tx.delete(key);
        } else {
            tx.put(key, &after);
        }
    }
    Ok(())
}

/// Fails if the entry's changes so far exceed a budget. Does not update the usage.
pub(crate) fn check(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let before = tx.savepoint();
    let settled = settle(tx, Enforce::Yes);
    tx.rollback(before);
    settled
}

fn need_room(tx: &mut Tx<'_>, fs: FsId, owner: Owner, change: &Change, after: Space) -> Result<(), Fault> {
    let Some(BudgetRecord { budget, .. }) = budget(tx, fs, owner)? else { return Ok(()) };
    let beyond = |after: u64, change: i64, allowance: Option<Allowance>| {
        allowance.filter(|allowance| change > 0 && after > allowance.up_to)
    };
    let bytes = beyond(after.bytes, change.bytes, budget.bytes);
    let inodes = beyond(after.inodes, change.inodes, budget.inodes);
    if bytes.is_none() && inodes.is_none() {
        return Ok(());
    }
    // Report both quantities, so that the budget for one is not moved elsewhere while waiting for the other.
    let grown = |change: i64, after: u64| if change > 0 { after } else { 0 };
    let wanted = Space::new(grown(change.bytes, after.bytes), grown(change.inodes, after.inodes));
    tx.wanted = Some(Effect::Wanted { fs, owner, wanted });
    let is_last = [bytes, inodes].into_iter().flatten().any(|allowance| allowance.is_last);
    let errno = if owner == Owner::FILESYSTEM { Errno::NoSpace } else { Errno::Quota };
    Err(if is_last { errno.into() } else { MetaError::Busy.into() })
}

pub(crate) fn budget(tx: &Tx<'_>, fs: FsId, owner: Owner) -> Result<Option<BudgetRecord>, Fault> {
    tx.get("budget", &tx.keys.budget(fs, owner))
}

/// An owner's usage and budget in this shard. `wanted` is left empty, because it is not part of the state.
pub(crate) fn usage(tx: &Tx<'_>, fs: FsId, owner: Owner) -> Result<OwnerUsage, Fault> {
    let used = tx.get("owner's usage", &tx.keys.owner(fs, owner))?.unwrap_or_default();
    let budget = budget(tx, fs, owner)?.map(|record| (record.number, record.budget));
    Ok(OwnerUsage { used, budget, wanted: Space::default() })
}

/// Those of `owners` whose budget is too [tight](is_tight) for an operation log.
pub(crate) fn over(tx: &Tx<'_>, fs: FsId, owners: impl Iterator<Item = Owner>) -> Result<Vec<Owner>, Fault> {
    let mut over = Vec::new();
    for owner in owners {
        if is_tight(&usage(tx, fs, owner)?) {
            over.push(owner);
        }
    }
    Ok(over)
}

/// Whether a client's log could take an owner beyond its budget.
pub(crate) fn is_tight(usage: &OwnerUsage) -> bool {
    is_tight_with(usage, Change::default())
}

/// [`is_tight`], with what is being added counted in.
fn is_tight_with(usage: &OwnerUsage, change: Change) -> bool {
    let Some((_, budget)) = usage.budget else { return false };
    let used = usage.used.changed(change.bytes, change.inodes, 0);
    let tight = |used: u64, unheard: u64, allowance: Option<Allowance>| {
        allowance.is_some_and(|a| a.is_last || a.up_to.saturating_sub(used) < unheard)
    };
    tight(used.bytes, limits::UNHEARD_BYTES, budget.bytes)
        || tight(used.inodes, limits::UNHEARD_OPS as u64, budget.inodes)
}

/// The owners whose usage grows with this entry and whose budget is then too tight for an operation log.
pub(crate) fn over_by_growth(tx: &Tx<'_>, fs: FsId) -> Result<Vec<Owner>, Fault> {
    let mut over = Vec::new();
    if !tx.any(&tx.keys.of_fs(b'W', fs))? {
        return Ok(over);
    }
    for ((of, owner), change) in changes(tx, Enforce::No)? {
        if of == fs && change.grows() && is_tight_with(&usage(tx, fs, owner)?, change) {
            over.push(owner);
        }
    }
    Ok(over)
}

/// Whether the entry grows the usage of any of `owners`.
pub(crate) fn grows_any(tx: &Tx<'_>, owners: &BTreeSet<Owner>) -> Result<bool, ShardError> {
    if owners.is_empty() {
        return Ok(false);
    }
    Ok(changes(tx, Enforce::No)?.iter().any(|((_, owner), change)| owners.contains(owner) && change.grows()))
}

/// Fails with `CrossDevice` unless an inode charged to `quota_dir` may be placed in `into`, which must have the same
/// quota directory.
pub(crate) fn need_same(quota_dir: Option<forebay_types::InodeId>, into: &Inode) -> Result<(), Errno> {
    if quota_dir == into.quota_dir { Ok(()) } else { Err(Errno::CrossDevice) }
}

/// Whether a change concerns quota definitions, which only shard 0 stores.
pub(crate) fn changes_definitions(change: &QuotaChange) -> bool {
    !matches!(change, QuotaChange::Share { .. } | QuotaChange::Assign { .. })
}
