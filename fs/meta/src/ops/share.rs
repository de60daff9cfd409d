//! Maps extents of another shard's file into a file of this shard. First takes cross-shard references on the stripes
//! that this shard has no record of.

use std::collections::BTreeMap;

use forebay_types::{Errno, FsId, Location, StripeRef, limits};
use forebay_wire::meta::{Loan, MetaReply, Mutation, PeerAction, SharedBytes};

use super::commit;
use crate::data::{extents, stripes};
use crate::error::Fault;
use crate::namespace::access;
use crate::record::Inode;
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn::{self, Plan, borrow::Borrow};

/// `is_hot_copy` allows an immutable destination, if only cold data is replaced.
pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, shared: &SharedBytes, is_hot_copy: bool) -> Result<Outcome, Fault> {
    // Referencing arbitrary stripes would allow reading any data.
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    let need = if is_hot_copy { commit::need_movable } else { commit::need_writable };
    let file = need(tx, m, shared.ino)?;
    check(shared)?;
    if is_hot_copy && !replaces_cold_data(tx, m.fs, shared)? {
        access::need_mutable(&file)?;
    }
    let mut lacking = lacking(tx, shared)?;
    let Some(lender) = lacking.first().map(|(_, at)| at.stripe.shard()) else {
        return map(tx, m.fs, file, shared).map(Outcome::Done);
    };
    if lender == tx.me || lender.0 >= tx.shard_count {
        return Err(Errno::Stale.into());
    }
    // Handle one owning shard at a time. The caller requests the rest of the range again.
    let mut shared = shared.clone();
    if let Some(other) = lacking.iter().position(|(_, at)| at.stripe.shard() != lender) {
        shared.truncate(lacking[other].0);
        lacking.truncate(other);
    }
    let txn = txn::begin(tx)?;
    let loan = |StripeRef { stripe, geometry, chunk_bytes, .. }| (stripe, Loan { stripe, txn, geometry, chunk_bytes });
    let once_each: BTreeMap<_, _> = lacking.into_iter().map(|(_, at)| loan(at)).collect();
    let loans: Vec<Loan> = once_each.into_values().collect();
    let lend = PeerAction::Lend { loans: loans.clone() };
    let plan = Borrow { shared, version: file.attr.version, loans };
    txn::launch(tx, m, txn, Plan::Borrow(Box::new(plan)), vec![(lender, lend)])
}

/// Whether the whole range is in one cold object. A mover may replace that with a hot copy of the object, even in an
/// immutable file.
fn replaces_cold_data(tx: &Tx<'_>, fs: FsId, shared: &SharedBytes) -> Result<bool, Fault> {
    let there = extents::overlapping(tx, fs, shared.ino, shared.range, 2)?;
    let [only] = &there[..] else { return Ok(false) };
    Ok(matches!(only.location, Location::Object(_)) && only.range.intersect(shared.range) == Some(shared.range))
}

fn check(SharedBytes { range, extents, .. }: &SharedBytes) -> Result<(), Errno> {
    if range.offset.checked_add(range.len).is_none_or(|end| end > limits::FILE_SIZE_MAX) {
        return Err(Errno::TooBig);
    }
    extents::check(extents)?;
    let within = extents.iter().all(|extent| extent.range.intersect(*range) == Some(extent.range));
    if within && !range.is_empty() && extents.len() <= limits::EXTENTS_PER_COPY { Ok(()) } else { Err(Errno::Invalid) }
}

/// The references to stripes that are not live in this shard, each with the index of its extent.
pub(crate) fn lacking(tx: &Tx<'_>, shared: &SharedBytes) -> Result<Vec<(usize, StripeRef)>, Fault> {
    let mut lacking = Vec::new();
    for (place, extent) in shared.extents.iter().enumerate() {
        if let Some(at) = extent.location.stripe()
            && stripes::live(tx, at.stripe, (at.geometry, at.chunk_bytes))?.is_none()
        {
            lacking.push((place, at));
        }
    }
    Ok(lacking)
}

/// Maps the extents into the file. Their stripes must be live in this shard.
pub(crate) fn map(tx: &mut Tx<'_>, fs: FsId, mut file: Inode, shared: &SharedBytes) -> Result<MetaReply, Fault> {
    extents::clear(tx, fs, &mut file, shared.range)?;
    extents::put_all(tx, fs, &mut file, shared.range.offset, shared.extents.iter().cloned())?;
    file.attr.size = file.attr.size.max(shared.range.end());
    if !file.attr.sealed {
        tx.set_mtime(&mut file, tx.now);
        file.attr.ctime = tx.now;
    }
    access::drop_privileges(tx, fs, &mut file, shared.drop_privileges);
    tx.put_inode(fs, &mut file);
    Ok(MetaReply::Copied { bytes: shared.range.len, attr: file.attr })
}
