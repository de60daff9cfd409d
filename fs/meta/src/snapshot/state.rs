//! The row that lists a filesystem's snapshots, and the shard's cache of those rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::FsId;
use forebay_wire::meta::Pause;
use serde::{Deserialize, Serialize};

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
}

static EMPTY: Snapshots = Snapshots { states: BTreeMap::new(), sources: BTreeMap::new() };

impl Snapshots {
    pub fn empty() -> &'static Self {
        &EMPTY
    }

    pub fn load(store: &dyn Store, keys: Keys) -> Result<Self, ShardError> {
        let (start, end) = keys.all(key::SNAPSHOTS);
        let (mut states, mut sources) = (BTreeMap::new(), BTreeMap::new());
        for (row, value) in store.scan(&start, &end, usize::MAX)? {
            let state: SnapshotState = decode("snapshot list", &value)?;
            let fs = key::fs_of(&row);
            sources.extend(state.cuts.iter().map(|cut| (cut.id, fs)));
            if !state.cuts.is_empty() || state.pause.is_some() {
                states.insert(fs, state);
            }
        }
        Ok(Self { states, sources })
    }

    /// Whether any filesystem has a snapshot.
    pub fn has_cuts(&self) -> bool {
        !self.sources.is_empty()
    }

    pub fn state(&self, fs: FsId) -> Option<&SnapshotState> {
        self.states.get(&fs)
    }

    pub fn pause(&self, fs: FsId) -> Option<Pause> {
        self.state(fs)?.pause
    }

    /// A filesystem's newest snapshot.
    pub fn newest(&self, fs: FsId) -> Option<FsId> {
        self.state(fs)?.cuts.last().map(|cut| cut.id)
    }

    /// The filesystem that a snapshot was taken of.
    pub fn source(&self, snapshot: FsId) -> Option<FsId> {
        self.sources.get(&snapshot).copied()
    }

    /// The sequence number from which this shard's stripes are in no snapshot; `None` without snapshots.
    pub fn stripes_below(&self) -> Option<u64> {
        self.states.values().filter_map(|state| state.cuts.last()).map(|cut| cut.stripes_below).max()
    }
}
