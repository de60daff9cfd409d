//! The log entries that pause a filesystem and take, delete or copy a snapshot. Each is safe to repeat at any later time.

use bytes::Bytes;
use forebay_types::{Errno, FsId, InodeId};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Mutation, Pause, SnapshotOp, SnapshotReply};

use super::state::{CopyState, CutRecord, SnapshotState};
use super::{copy, versions};
use crate::entry::Effect;
use crate::error::Fault;
use crate::key;
use crate::ops::make_root;
use crate::ops::purge::has_transactions;
use crate::session::Outcome;
use crate::tx::Tx;

/// The step of an id whose pause has ended for good.
const RESUMED: u32 = u32::MAX;
/// The most orphans that the end of a pause reports. The shard's next leader deletes any others.
const ORPHANS: usize = 4096;

/// Why a mutation must not be attempted, if it is for a snapshot or for a paused filesystem.
pub(crate) fn refusal(tx: &Tx<'_>, m: &Mutation) -> Option<MetaError> {
    if m.fs.is_snapshot() || m.fs.is_history() {
        return Some(Errno::ReadOnly.into());
    }
    let changes_rows = !matches!(
        m.op,
        MutateOp::Snapshot(_)
            | MutateOp::EndSession { .. }
            | MutateOp::AllocateStripes { .. }
            | MutateOp::AllocateTaggedStripes { .. }
            | MutateOp::GiveUpStripes { .. }
            | MutateOp::Dedup(_)
            | MutateOp::ReserveInodes { .. }
    );
    (changes_rows && tx.snapshots.pause(m.fs) == Some(Pause::Everything)).then_some(MetaError::Busy)
}

/// Refuses an operation that has started a transaction in a paused filesystem. The caller rolls it back.
pub(crate) fn admit_outcome(tx: &Tx<'_>, fs: FsId, outcome: Outcome) -> Result<Outcome, Fault> {
    match outcome {
        Outcome::Pending(_) if tx.snapshots.pause(fs).is_some() => Err(MetaError::Busy.into()),
        outcome => Ok(outcome),
    }
}

/// Applies a step.
pub(crate) fn apply(tx: &mut Tx<'_>, m: &Mutation, op: SnapshotOp) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    let (SnapshotOp::Pause { id, .. }
    | SnapshotOp::Cut { id, .. }
    | SnapshotOp::Resume { id }
    | SnapshotOp::Drop { id }
    | SnapshotOp::Copy { id, .. }
    | SnapshotOp::CopyFiles { id, .. }
    | SnapshotOp::CopyAndRecord { id, .. }) = op;
    if !id.is_snapshot() {
        return Err(Errno::Invalid.into());
    }
    let (fs, row) = (m.fs, tx.keys.snapshots(m.fs));
    let before: SnapshotState = tx.get("snapshot list", &row)?.unwrap_or_default();
    let mut state = before.clone();
    let is_done = match op {
        SnapshotOp::Pause { step, pause, .. } => {
            let is_current = step != RESUMED && (id, step) >= (state.last, state.step);
            if is_current {
                advance(&mut state, id, step, Some(pause));
            }
            !(is_current && has_transactions(tx, fs)?)
        }
        SnapshotOp::Cut { step, .. } => cut(tx, fs, &mut state, id, step).map(|()| true)?,
        SnapshotOp::Resume { .. } => resume(tx, fs, &mut state, id).map(|()| true)?,
        SnapshotOp::Drop { .. } => delete(tx, fs, &mut state, id)?,
        SnapshotOp::Copy { snapshot, .. } => copy_page(tx, m, &mut state, id, (snapshot, false))?,
        SnapshotOp::CopyFiles { snapshot, .. } => copy_page(tx, m, &mut state, id, (snapshot, true))?,
        SnapshotOp::CopyAndRecord { snapshot, .. } => {
            let is_done = copy_page(tx, m, &mut state, id, (snapshot, true))?;
            tx.put_raw(tx.keys.copy(fs, id, snapshot), Vec::new());
            is_done
        }
    };
    if state != before {
        tx.put(row, &state);
    }
    Ok(if is_done { MetaReply::Done } else { MetaReply::Snapshot(Box::new(SnapshotReply::NotYet)) })
}

fn advance(state: &mut SnapshotState, id: FsId, step: u32, pause: Option<Pause>) {
    if id != state.last {
        state.copy = CopyState::Idle;
    }
    (state.last, state.step, state.pause) = (id, step, pause);
}

fn cut(tx: &Tx<'_>, fs: FsId, state: &mut SnapshotState, id: FsId, step: u32) -> Result<(), Fault> {
    if state.cuts.iter().any(|cut| cut.id == id) {
        return Ok(());
    }
    if (state.last, state.step, state.pause) != (id, step, Some(Pause::Everything)) || has_transactions(tx, fs)? {
        return Err(Errno::Stale.into());
    }
    state.cuts.push(CutRecord { id, stripes_below: tx.counters()?.stripe });
    Ok(())
}

fn resume(tx: &mut Tx<'_>, fs: FsId, state: &mut SnapshotState, id: FsId) -> Result<(), Fault> {
    if id < state.last {
        return Ok(());
    }
    if state.pause.is_some() {
        // The pause refused to delete orphans, and a copy may have added some.
        let orphans = tx.scan(&tx.keys.of_fs(b'O', fs), ORPHANS)?;
        tx.effects.extend(orphans.iter().map(|(row, _)| Effect::Orphaned { fs, ino: key::ino_of(row) }));
    }
    advance(state, id, RESUMED, None);
    Ok(())
}

/// Returns whether the sweep has ended.
fn delete(tx: &mut Tx<'_>, fs: FsId, state: &mut SnapshotState, id: FsId) -> Result<bool, Fault> {
    resume(tx, fs, state, id)?;
    if let Some(place) = state.cuts.iter().position(|cut| cut.id == id) {
        state.cuts.remove(place);
        state.sweep = Some(Bytes::new());
    }
    if let Some(from) = state.sweep.take() {
        state.sweep = versions::sweep(tx, fs, state, &from)?;
    }
    Ok(state.sweep.is_none())
}

/// Returns whether the copy has ended.
fn copy_page(
    tx: &mut Tx<'_>,
    m: &Mutation,
    state: &mut SnapshotState,
    id: FsId,
    (snapshot, keeps_settings): (FsId, bool),
) -> Result<bool, Fault> {
    if id < state.last || (id == state.last && state.copy == CopyState::Finished) {
        return Ok(true);
    }
    if id > state.last || state.pause != Some(Pause::Everything) {
        return Err(Errno::Stale.into());
    }
    let from = if let CopyState::At(from) = &state.copy { from.clone() } else { Bytes::new() };
    state.copy = copy::page(tx, m.fs, snapshot, &from, keeps_settings)?.map_or(CopyState::Finished, CopyState::At);
    if state.copy == CopyState::Finished
        && tx.me == InodeId::ROOT.shard()
        && tx.get_raw(&tx.keys.inode(m.fs, InodeId::ROOT))?.is_none()
    {
        // A snapshot of a new filesystem may be older than its root.
        make_root::apply(tx, m)?;
    }
    Ok(state.copy == CopyState::Finished)
}
