//! The row that lists a filesystem's snapshots, and the shard's cache of those rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::FsId;
use forebay_wire::meta::{MutateOp, Pause, PeerStep, SnapshotOp};
use serde::{Deserialize, Serialize};

use crate::entry::Input;
use crate::error::ShardError;
use crate::key::{self, Keys};
use crate::record::decode;
use crate::store::Store;

/// A filesystem's row in table `s`. It outlives the filesystem, because it refuses delayed steps.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) struct SnapshotState {
    /// The snapshots, oldest first.
    pub cuts: Vec<CutRecord>,
    /// The highest id that a step has named.
    pub last: FsId,
    /// The highest step of `last`.
    pub step: u32,
    pub pause: Option<Pause>,
    /// The row at which the sweep of versions continues, if one is running.
    pub sweep: Option<Bytes>,
    /// The progress of `last`, if that is a clone or a restore.
    pub copy: CopyState,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct CutRecord {
    pub id: FsId,
    /// This shard's stripes from this sequence number on were allocated after the cut.
    pub stripes_below: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) enum CopyState {
    #[default]
    Idle,
    /// The copy continues at this row.
    At(Bytes),
    Finished,
}

impl SnapshotState {
    /// The snapshots with ids above `after` and up to `until`.
    pub fn cuts_between(&self, after: FsId, until: FsId) -> &[CutRecord] {
        let up_to = |id: FsId| self.cuts.partition_point(|cut| cut.id <= id);
        self.cuts.get(up_to(after)..up_to(until)).unwrap_or_default()
    }
}

/// The stored states of the filesystems that have snapshots or are paused.
#[derive(Debug)]
pub(crate) struct Snapshots {
    states: BTreeMap<FsId, SnapshotState>,
    /// The filesystem of each snapshot.
    sources: BTreeMap<FsId, FsId>,
    /// The filesystems whose rows cannot be decoded. They may have any snapshots and any pause.
    unreadable: BTreeMap<FsId, ShardError>,
}

static EMPTY: Snapshots = Snapshots { states: BTreeMap::new(), sources: BTreeMap::new(), unreadable: BTreeMap::new() };

impl Snapshots {
    pub fn empty() -> &'static Self {
        &EMPTY
    }

    pub fn load(store: &dyn Store, keys: Keys) -> Result<Self, ShardError> {
        let (start, end) = keys.all(key::SNAPSHOTS);
        let (mut states, mut sources, mut unreadable) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (row, value) in store.scan(&start, &end, usize::MAX)? {
            let fs = key::fs_of(&row);
            let state = match decode::<SnapshotState>("snapshot list", &value) {
                Ok(state) => state,
                Err(error) => {
                    unreadable.insert(fs, error);
                    continue;
                }
            };
            sources.extend(state.cuts.iter().map(|cut| (cut.id, fs)));
            if !state.cuts.is_empty() || state.pause.is_some() {
                states.insert(fs, state);
            }
        }
        Ok(Self { states, sources, unreadable })
    }

    /// Fails if a filesystem's row cannot be decoded.
    pub fn need_readable(&self, fs: FsId) -> Result<(), ShardError> {
        self.unreadable.get(&fs).cloned().map_or(Ok(()), Err)
    }

    /// Fails if an input's result may depend on a row that cannot be decoded. A leader then refuses the input. A replica
    /// that must apply it stops, because the others may be able to read the row.
    pub fn admit(&self, input: &Input) -> Result<(), ShardError> {
        match input {
            Input::Mutate(m) => match &m.op {
                MutateOp::EndSession { .. } => Ok(()),
                MutateOp::Snapshot(
                    SnapshotOp::Copy { snapshot, .. }
                    | SnapshotOp::CopyFiles { snapshot, .. }
                    | SnapshotOp::CopyAndRecord { snapshot, .. },
                ) => {
                    self.source(*snapshot)?;
                    self.need_readable(m.fs)
                }
                _ => self.need_readable(m.fs),
            },
            Input::Peer(PeerStep { fs, .. }) | Input::Reap { fs, .. } | Input::Split { fs, .. } => {
                self.need_readable(*fs)
            }
            _ => Ok(()),
        }
    }

    /// Whether any filesystem has a snapshot, or may have one.
    pub fn has_cuts(&self) -> bool {
        !self.sources.is_empty() || !self.unreadable.is_empty()
    }

    /// Whether a filesystem has a snapshot, or may have one.
    pub fn has_cuts_of(&self, fs: FsId) -> bool {
        self.newest(fs).is_some() || self.unreadable.contains_key(&fs)
    }

    pub fn state(&self, fs: FsId) -> Option<&SnapshotState> {
        self.states.get(&fs)
    }

    pub fn pause(&self, fs: FsId) -> Option<Pause> {
        self.state(fs)?.pause
    }

    pub fn has_pauses(&self) -> bool {
        self.states.values().any(|state| state.pause.is_some())
    }

    /// A filesystem's newest snapshot.
    pub fn newest(&self, fs: FsId) -> Option<FsId> {
        self.state(fs)?.cuts.last().map(|cut| cut.id)
    }

    /// The filesystem that a snapshot was taken of. Fails if only an unreadable row could list the snapshot.
    pub fn source(&self, snapshot: FsId) -> Result<Option<FsId>, ShardError> {
        match (self.sources.get(&snapshot), self.unreadable.values().next()) {
            (None, Some(error)) => Err(error.clone()),
            (found, _) => Ok(found.copied()),
        }
    }
}
