//! The steps that move data from old stripes to new ones, without changing what any file or snapshot reads.
//!
//! Both stripes hold the same bytes, so a rewrite may stop after any step. The new stripe is pinned by the session, and
//! the usual accounting frees whichever of the two ends without a reference.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_env::Key;
use forebay_types::{ByteRange, Errno, Extent, FsId, InodeId, Location, ObjectRef, StripeRef};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::dedup::StripeShape;
use forebay_wire::meta::rewrite::{EXTENTS_PER_REPOINT, MovedRun, REWRITE_PIN, RewriteOp};
use forebay_wire::meta::{MetaError, MetaReply, Mutation};
use forebay_wire::xattr;

use super::allocate;
use crate::data::references::stored_run;
use crate::data::{moved, pins, stripes};
use crate::error::Fault;
use crate::record::{ExtentRecord, decode};
use crate::snapshot::versions;
use crate::tx::Tx;

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, op: &RewriteOp) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    match op {
        RewriteOp::Allocate { tag, class, group } => return allocate::apply(tx, m, (*class, *tag), &[*group]),
        RewriteOp::Admit { shape, receipts } => admit(tx, m, shape, receipts)?,
        RewriteOp::Repoint { runs, extents } => repoint(tx, m.fs, runs, extents)?,
        RewriteOp::RepointEvicted { from, to, runs, extents } => repoint_evicted(tx, (from, to), runs, extents)?,
        RewriteOp::MarkMoved { stripes, shards } => moved::mark(tx, stripes, shards)?,
    }
    Ok(MetaReply::Done)
}

fn admit(tx: &mut Tx<'_>, m: &Mutation, shape: &StripeShape, receipts: &[Receipt]) -> Result<(), Fault> {
    let &StripeShape { stripe, geometry, chunk_bytes } = shape;
    let at = StripeRef { stripe, geometry, chunk_bytes, offset: 0 };
    if !stripes::fits(&at, 1) {
        return Err(Errno::Invalid.into());
    }
    stripes::admit(tx, m.id, &[Extent { range: ByteRange::new(0, 1), location: Location::Stripe(at) }], receipts)?;
    // The copy must be as safe as the stripe that it replaces.
    let missing = tx.stripe(stripe)?.map_or(0, |record| record.missing.count_ones()) as u8;
    if missing > 0 {
        let need = geometry.width() as u8;
        return Err(MetaError::NotDurable { stripe, have: need - missing, need }.into());
    }
    pins::add(tx, m.id.session, stripe, REWRITE_PIN)
}

fn repoint(tx: &mut Tx<'_>, fs: FsId, runs: &[MovedRun], extents: &[(InodeId, u64)]) -> Result<(), Fault> {
    if extents.len() > EXTENTS_PER_REPOINT || runs.iter().any(|run| !stripes::fits(&run.to, run.from.len.into())) {
        return Err(Errno::Invalid.into());
    }
    for MovedRun { to, .. } in runs {
        stripes::live(tx, to.stripe, (to.geometry, to.chunk_bytes))?.ok_or(Errno::Stale)?;
    }
    let mut changed = BTreeSet::new();
    for &(ino, offset) in extents {
        tx.local(ino)?;
        let row = tx.keys.extent(fs, ino, offset);
        for (version, value) in tx.scan(&versions::all_of(&row), usize::MAX)? {
            repoint_row(tx, runs, version, &value)?;
        }
        if let Some(value) = tx.get_raw(&row)?
            && repoint_row(tx, runs, row.clone(), &value)?
        {
            tx.repointed.insert(row);
            changed.insert(ino);
        }
    }
    changed.into_iter().try_for_each(|ino| raise_version(tx, fs, ino))
}

/// Points a row of the extent table at the copy of its data, and returns whether there is one.
fn repoint_row(tx: &mut Tx<'_>, runs: &[MovedRun], row: Key, value: &[u8]) -> Result<bool, Fault> {
    let Ok(mut extent) = decode::<ExtentRecord>("extent", value) else { return Ok(false) };
    let (Some(stored), Ok(len)) = (stored_run(&extent), i64::try_from(extent.len)) else { return Ok(false) };
    let Some(MovedRun { from, to }) = runs.iter().find(|run| run.from.contains(stored)) else { return Ok(false) };
    let copy = StripeRef { offset: to.offset + (stored.offset - from.offset), ..*to };
    match &mut extent.location {
        Location::Compressed(frame) => frame.at = copy,
        other => *other = Location::Stripe(copy),
    }
    tx.put(row, &extent);
    stripes::add_live(tx, from.stripe, -len)?;
    stripes::add_live(tx, to.stripe, len)?;
    Ok(true)
}

fn repoint_evicted(
    tx: &mut Tx<'_>,
    (from, to): (&str, &ObjectRef),
    runs: &[(ByteRange, u64)],
    extents: &[(FsId, InodeId, u64)],
) -> Result<(), Fault> {
    let fits = |(run, at): &(ByteRange, u64)| at.checked_add(run.len).is_some_and(|end| end <= to.object_bytes);
    if extents.len() > EXTENTS_PER_REPOINT || !runs.iter().all(fits) {
        return Err(Errno::Invalid.into());
    }
    for &(fs, ino, offset) in extents {
        tx.local(ino)?;
        let live = tx.keys.extent(fs, ino, offset);
        let mut rows = tx.scan(&versions::all_of(&live), usize::MAX)?;
        rows.extend(tx.get_raw(&live)?.map(|value| (live, value)));
        for (row, value) in rows {
            let Ok(ExtentRecord { len, location: Location::Object(at) }) = decode("extent", &value) else { continue };
            let has_it = |(run, _): &&(ByteRange, u64)| run.offset <= at.offset && at.offset + len <= run.end();
            if let Some((run, copy)) = runs.iter().find(has_it).filter(|_| at.key == from && at.tier == to.tier) {
                let location = Location::Object(ObjectRef { offset: copy + (at.offset - run.offset), ..to.clone() });
                tx.put(row.clone(), &ExtentRecord { len, location });
                tx.repointed.insert(row);
            }
        }
    }
    Ok(())
}

/// Makes clients fetch a file's extents again. The file still equals the object that it was recalled from.
fn raise_version(tx: &mut Tx<'_>, fs: FsId, ino: InodeId) -> Result<(), Fault> {
    let Some(mut inode) = tx.inode(fs, ino)? else { return Ok(()) };
    let row = tx.keys.xattr(fs, ino, xattr::ORIGIN.as_bytes());
    let origin = tx.get_raw(&row)?.and_then(|value| decode::<Bytes>("extended attribute", &value).ok());
    if let Some(origin) = origin.and_then(|origin| xattr::origin_for_next_version(&origin, inode.attr.version)) {
        tx.put(row, &Bytes::from(origin));
    }
    tx.put_inode(fs, &mut inode);
    Ok(())
}
