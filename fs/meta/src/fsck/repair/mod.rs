//! Applies fsck repairs.
//!
//! Each repair first rechecks the damage as far as this shard can, and treats undecodable rows as missing. Individual
//! rows take precedence over a row that totals them. Repairs may leave counts too high, and those are corrected last: a
//! count that is too low could let live data be deleted.

mod accounts;
mod inode;
mod names;

use forebay_env::Key;
use forebay_types::{Errno, FileKind, FsId, InodeId, LifetimeClass, Space};
use forebay_wire::meta::{Held, MetaReply, Mutation, QuotaState, Repair, TxnId};

use super::look::{holder, readable};
use crate::entry::Effect;
use crate::error::{Fault, ShardError};
use crate::key::{self, Range};
use crate::namespace::access::Inherited;
use crate::namespace::dir::{self, NewInode};
use crate::namespace::split::Names;
use crate::quota::BudgetRecord;
use crate::record::{
    CookieRecord, Counters, Dentry, ExtentRecord, FragmentedRecord, Inode, Record, SlotRecord, StripeRecord, TxnRecord,
    decode,
};
use crate::snapshot::versions;
use crate::tx::Tx;

/// Rows read at a time.
const PAGE: usize = 1024;

/// Applies a repair.
pub(crate) fn apply(tx: &mut Tx<'_>, m: &Mutation, repair: &Repair) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    for ino in repair.inodes() {
        tx.local(ino)?;
    }
    let fs = m.fs;
    match repair {
        Repair::Row { key } => row(tx, key)?,
        Repair::Inode { ino } => inode::apply(tx, fs, *ino)?,
        Repair::Orphan { ino, version } => orphan(tx, fs, *ino, *version)?,
        Repair::Links { ino, version, names } => names::links(tx, fs, *ino, *version, *names)?,
        Repair::Parent { ino, version, parent } => names::parent(tx, fs, *ino, *version, *parent)?,
        Repair::Name { dir, name, ino, kind } => names::name(tx, fs, (*dir, name), *ino, *kind)?,
        Repair::Attach { dir, ino, kind } => names::attach(tx, fs, *dir, *ino, *kind)?,
        Repair::Hold(hold) => {
            let txn = hold.txn;
            let over = txn.source != tx.me || tx.get_raw(&tx.keys.txn(txn.number))?.is_none();
            if over && holder(tx, hold)? == Some(txn) {
                match &hold.what {
                    Held::Name { dir, name } => dir::release(tx, hold.fs, *dir, name),
                    Held::Move { dir, ino } => tx.delete(tx.keys.moving(hold.fs, *dir, *ino)),
                    Held::Split { ino } => {
                        if let Some(mut inode) = readable::<Inode>(tx, &tx.keys.inode(hold.fs, *ino))? {
                            if let Names::Split(split) = &mut inode.names {
                                split.txn = None;
                            }
                            tx.put_inode(hold.fs, &mut inode);
                            // Resume the split.
                            tx.effects.push(Effect::Crowded { fs: hold.fs, dir: *ino });
                        }
                    }
                    Held::Directory { ino } => {
                        if let Some(mut inode) = readable::<Inode>(tx, &tx.keys.inode(hold.fs, *ino))? {
                            inode.dying = None;
                            tx.put_inode(hold.fs, &mut inode);
                        }
                    }
                }
            }
        }
        Repair::Stray { dir, name, ino } => names::stray(tx, fs, *dir, name, *ino)?,
        Repair::LonePart { ino, version } => names::lone_part(tx, fs, *ino, *version)?,
        Repair::Part { ino, dir, index, of, facts } => names::part(tx, fs, *ino, (*dir, *index, *of), facts)?,
        Repair::Stripes { stripes } => accounts::stripes(tx, stripes)?,
        Repair::Loans { loans } => accounts::loans(tx, loans)?,
        Repair::Usage => accounts::usage(tx, fs)?,
        Repair::Counters => accounts::counters(tx)?,
    }
    Ok(MetaReply::Done)
}

/// A callback that receives a row's key and value.
type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Fault> + 'a;

/// Visits the rows of a range, a page at a time.
fn each(tx: &Tx<'_>, (start, end): &Range, visit: &mut Visit<'_>) -> Result<(), Fault> {
    let mut start = start.clone();
    loop {
        let page = tx.scan(&(start.clone(), end.clone()), PAGE)?;
        for (key, value) in &page {
            visit(key, value)?;
        }
        let Some((last, _)) = page.last().filter(|_| page.len() == PAGE) else { return Ok(()) };
        start = [&last[..], &[0]].concat().into();
    }
}

/// Removes an undecodable or misplaced row. Counters, usage and stripe records are needed immediately, so they are
/// rebuilt in the same log entry.
fn row(tx: &mut Tx<'_>, key: &[u8]) -> Result<(), Fault> {
    let (prefix, _) = tx.keys.everything();
    let whole: Key = [&prefix[..], key].concat().into();
    let Some(value) = tx.get_raw(&whole)? else { return Ok(()) };
    if versions::is_version(key) {
        versions::repair(tx, whole, &value);
        return Ok(());
    }
    if is_sound(tx, key, &value) {
        return Ok(());
    }
    tx.delete(whole.clone());
    match key.first() {
        Some(b'C') => accounts::counters(tx),
        Some(b'F' | b'V') => accounts::usage(tx, key::fs_of(&whole)),
        Some(&key::HINTS) => crate::data::dedup::add_totals(tx, key::fs_of(&whole), 0, -1),
        Some(b'S') => accounts::stripes(tx, &[key::stripe_of(&whole)]),
        _ => Ok(()),
    }
}

/// Whether a row is decodable and correctly placed. Rows of tables that the scan does not check count as sound.
fn is_sound(tx: &Tx<'_>, key: &[u8], value: &[u8]) -> bool {
    fn reads<T: Record>(value: &[u8]) -> bool {
        decode::<T>("row", value).is_ok()
    }
    let readable = match key.first() {
        Some(b'C') => reads::<Counters>(value),
        Some(b'D') => reads::<Dentry>(value),
        Some(b'E') => reads::<ExtentRecord>(value),
        Some(b'F') => reads::<Space>(value),
        Some(b'H') => reads::<SlotRecord>(value),
        Some(b'I') => reads::<Inode>(value),
        Some(b'J') => reads::<FragmentedRecord>(value),
        Some(b'K') => reads::<CookieRecord>(value),
        Some(b'M' | b'N') => reads::<TxnId>(value),
        Some(b'S') => reads::<StripeRecord>(value),
        Some(b'V') => reads::<Space>(value) && key::owner_at(key.get(5..).unwrap_or_default()).is_some(),
        Some(b'W') => reads::<BudgetRecord>(value),
        Some(b'Y') => reads::<QuotaState>(value),
        Some(&key::HINTS) => crate::data::dedup::sound(key, value).is_some(),
        Some(&key::LOANS) => super::loans::sound(tx.me, key, value).is_some(),
        Some(b'T') => {
            let number = key::number(key, 1);
            decode::<TxnRecord>("row", value).is_ok_and(|r| r.round.txn == TxnId { source: tx.me, number })
        }
        // This includes a list of snapshots: without it, their rows would no longer be saved.
        _ => true,
    };
    readable && super::examine::belongs(tx.me, key)
}

fn orphan(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, version: u64) -> Result<(), Fault> {
    let key = tx.keys.orphan(fs, ino);
    let listed = tx.get_raw(&key)?.is_some();
    let inode: Option<Inode> = readable(tx, &tx.keys.inode(fs, ino))?;
    match inode {
        Some(inode) if inode.attr.nlink == 0 && !listed && inode.attr.version == version => {
            tx.put_raw(key, Vec::new());
            tx.effects.push(Effect::Orphaned { fs, ino });
        }
        Some(inode) if inode.attr.nlink == 0 => {}
        _ if listed => tx.delete(key),
        _ => {}
    }
    Ok(())
}

/// Builds a replacement for a lost inode. It belongs to the superuser, and is private (except the root) until an admin
/// has reviewed it.
fn replacement_inode(tx: &Tx<'_>, ino: InodeId, kind: FileKind) -> Inode {
    let mode = match kind {
        FileKind::Directory if ino == InodeId::ROOT => 0o755,
        FileKind::Directory => 0o700,
        _ => 0o600,
    };
    let inherited = Inherited { gid: 0, mode, acl: None, default_acl: None };
    let class = LifetimeClass::default();
    let mut inode =
        dir::born(tx, NewInode { ino, kind, parent: InodeId::ROOT, uid: 0, class, quota_dir: None, inherited });
    // Higher than the lost inode's version, which changed less than a million times per second.
    inode.attr.version = u64::try_from(tx.now.secs).unwrap_or(0).saturating_mul(1_000_000);
    inode
}

/// The inode's record, if it exists and can be decoded.
fn inode_of(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Option<Inode>, ShardError> {
    readable(tx, &tx.keys.inode(fs, ino))
}
