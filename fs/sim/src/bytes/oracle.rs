//! The oracle: what applications wrote and which drives acknowledged each chunk. All checks compare against it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use forebay_drive::ChunkKey;
use forebay_erasure::{StripeLayout, compress};
use forebay_types::{ByteRange, DriveId, Extent, InodeId, Location, OpId, StripeId, StripeRef};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaReply, MutateOp};

use super::world::MS;
use crate::check::news::AppliedMutation;
use crate::check::{Rule, Violation};

/// How long old file versions are kept. A leader may have to confirm its leadership before its reply goes out.
const KEPT_NS: u64 = 2_000 * MS;

/// A stripe as it was written.
pub(super) struct WrittenStripe {
    pub layout: StripeLayout,
    /// All chunks, including parity.
    pub chunks: Vec<Bytes>,
    /// Whether a file has ever referenced it.
    committed: bool,
}

/// An undo record for one change to a file.
struct UndoRecord {
    at_ns: u64,
    /// The file's version after the change.
    version: u64,
    len: usize,
    /// The overwritten data, by offset.
    pieces: Vec<(usize, Vec<u8>)>,
}

/// A file's recent history.
#[derive(Default)]
struct FileHistory {
    changes: VecDeque<UndoRecord>,
    /// The oldest version that can still be reconstructed.
    since: u64,
    /// The version of the last change that was acknowledged to its originator.
    ended: u64,
}

/// The expected state of all files and chunks.
#[derive(Default)]
pub(super) struct Oracle {
    /// The contents of each file.
    pub files: BTreeMap<InodeId, Vec<u8>>,
    past: BTreeMap<InodeId, FileHistory>,
    pub stripes: BTreeMap<StripeId, WrittenStripe>,
    /// The drives that acknowledged each chunk and have not lost it since.
    held: BTreeMap<ChunkKey, BTreeSet<DriveId>>,
    /// The drives that lost an acknowledged chunk and have not received it again.
    lost: BTreeMap<ChunkKey, BTreeSet<DriveId>>,
    /// A drive that loses or misdirects writes. Its contents are unknown, so no other drive may lose anything.
    pub unsound: Option<DriveId>,
    /// Applied mutations, with the files that they changed and the resulting versions.
    done: BTreeMap<OpId, Vec<(InodeId, u64)>>,
    pub operations: usize,
    pub answered: usize,
    pub violations: Vec<Violation>,
}

impl Oracle {
    pub fn violated(&mut self, rule: Rule, detail: String) {
        self.violations.push(Violation { rule, detail });
    }

    pub fn write(&mut self, stripe: StripeId, layout: StripeLayout, chunks: Vec<Bytes>) {
        if self.stripes.get(&stripe).is_some_and(|written| written.chunks != chunks) {
            self.violated(Rule::OneContent, format!("{stripe} is written again with other data"));
        }
        self.stripes.insert(stripe, WrittenStripe { layout, chunks, committed: false });
    }

    /// Returns the data that an extent references.
    fn bytes_of(&self, extent: &Extent) -> Vec<u8> {
        let len = extent.range.len as usize;
        let data_of = |at: &StripeRef| -> Vec<u8> {
            self.stripes.get(&at.stripe).map_or_else(Vec::new, |written| {
                written.chunks[..usize::from(at.geometry.data)].iter().flatten().copied().collect()
            })
        };
        match &extent.location {
            Location::Inline(bytes) => bytes.to_vec(),
            Location::Stripe(at) => data_of(at)[at.offset as usize..][..len].to_vec(),
            Location::Compressed(frame) => {
                let (window, data) = (frame.window(len as u32), data_of(&frame.at));
                let stored = Bytes::copy_from_slice(&data[window.stored.start as usize..window.stored.end as usize]);
                compress::decompress(frame, &window, stored).expect("it was compressed so").to_vec()
            }
            Location::Hole | Location::Object(_) => vec![0; len],
        }
    }

    /// Saves ranges of a file before a change.
    fn remember(&mut self, ino: InodeId, version: u64, now: u64, places: impl Iterator<Item = (usize, usize)>) {
        let Some(file) = self.files.get(&ino) else { return };
        let piece = |(start, end): (usize, usize)| (start, file[start.min(file.len())..end.min(file.len())].to_vec());
        let before = UndoRecord { at_ns: now, version, len: file.len(), pieces: places.map(piece).collect() };
        let past = self.past.entry(ino).or_default();
        past.changes.push_back(before);
        while let Some(old) = past.changes.pop_front_if(|before| before.at_ns + KEPT_NS < now) {
            past.since = old.version;
        }
    }

    /// Returns a file's contents at a version, or `None` if the file is gone or that version is forgotten.
    pub fn file_at(&self, ino: InodeId, version: u64) -> Option<Vec<u8>> {
        let mut file = self.files.get(&ino)?.clone();
        let Some(past) = self.past.get(&ino) else { return Some(file) };
        for before in past.changes.iter().rev().take_while(|before| before.version > version) {
            file.resize(before.len, 0);
            for (start, bytes) in &before.pieces {
                let start = (*start).min(file.len());
                file[start..start + bytes.len()].copy_from_slice(bytes);
            }
        }
        (version >= past.since).then_some(file)
    }

    /// Records that a mutation's originator has received its reply.
    pub fn told(&mut self, id: OpId) {
        for (ino, version) in self.done.get(&id).into_iter().flatten() {
            let past = self.past.entry(*ino).or_default();
            past.ended = past.ended.max(*version);
        }
    }

    /// The minimum version that a read starting now must see.
    pub fn ended(&self, ino: InodeId) -> u64 {
        self.past.get(&ino).map_or(0, |past| past.ended)
    }

    /// Records that a shard applied a mutation or repeated its reply.
    pub fn carried_out(&mut self, AppliedMutation { mutation, reply, versions }: &AppliedMutation, now: u64) {
        if matches!(reply, MetaReply::Error(_)) || self.done.contains_key(&mutation.id) {
            return;
        }
        match (&mutation.op, reply) {
            (MutateOp::Create { .. }, MetaReply::Entry { ino, created: true, .. }) => {
                self.files.insert(*ino, Vec::new());
            }
            (MutateOp::Commit { extents, size_at_least, .. }, _) => {
                for at in versions {
                    self.commit(*at, extents, *size_at_least as usize, now);
                }
            }
            (MutateOp::CommitAll { files, .. }, _) => {
                for (file, at) in files.iter().zip(versions) {
                    self.commit(*at, &file.extents, file.size_at_least as usize, now);
                }
            }
            (MutateOp::Share(shared), MetaReply::Copied { bytes, attr }) => {
                let range = ByteRange::new(shared.range.offset, *bytes);
                let copied = shared.extents.iter().filter_map(|extent| extent.clip(range));
                let over_a_hole: Vec<Extent> =
                    [Extent { range, location: Location::Hole }].into_iter().chain(copied).collect();
                self.commit((attr.ino, attr.version), &over_a_hole, range.end() as usize, now);
            }
            (MutateOp::Exchange { ino, replace, .. }, _) => self.exchange(*ino, replace),
            (MutateOp::SetAttr { set, .. }, _) => {
                for &(ino, version) in versions {
                    let Some(size) = set.size else { continue };
                    self.remember(ino, version, now, std::iter::once((size as usize, usize::MAX)));
                    self.files.entry(ino).and_modify(|file| file.resize(size as usize, 0));
                }
            }
            _ => {}
        }
        let is_packed = matches!(mutation.op, MutateOp::Exchange { .. });
        self.done.insert(mutation.id, if is_packed { Vec::new() } else { versions.clone() });
    }

    fn note_committed(&mut self, extent: &Extent) {
        if let Some(written) = extent.location.stripe().and_then(|at| self.stripes.get_mut(&at.stripe)) {
            written.committed = true;
        }
    }

    fn commit(&mut self, (ino, version): (InodeId, u64), extents: &[Extent], size_at_least: usize, now: u64) {
        let place = |extent: &Extent| (extent.range.offset as usize, extent.range.end() as usize);
        self.remember(ino, version, now, extents.iter().map(place));
        let parts: Vec<(usize, Vec<u8>)> =
            extents.iter().map(|extent| (extent.range.offset as usize, self.bytes_of(extent))).collect();
        extents.iter().for_each(|extent| self.note_committed(extent));
        let file = self.files.entry(ino).or_default();
        file.resize(file.len().max(size_at_least), 0);
        for (offset, bytes) in parts {
            file[offset..offset + bytes.len()].copy_from_slice(&bytes);
        }
    }

    fn exchange(&mut self, ino: InodeId, replace: &[Extent]) {
        for extent in replace {
            let (bytes, range) = (self.bytes_of(extent), extent.range);
            let same = |file: &Vec<u8>| file.get(range.offset as usize..range.end() as usize) == Some(&bytes);
            if !self.files.get(&ino).is_none_or(same) {
                let detail = format!("{ino} was changed by defragmentation: {range:?}");
                self.violated(Rule::BytesRight, detail);
            }
            self.note_committed(extent);
        }
    }

    /// Records that a drive acknowledged a chunk as durable.
    pub fn keeps(&mut self, drive: DriveId, key: ChunkKey) {
        self.held.entry(key).or_default().insert(drive);
        self.lost.entry(key).or_default().remove(&drive);
    }

    pub fn erases(&mut self, drive: DriveId, keys: &[ChunkKey]) {
        for key in keys {
            self.held.entry(*key).or_default().remove(&drive);
        }
    }

    /// Chunks that a drive has.
    pub fn held_by(&self, drive: DriveId) -> Vec<ChunkKey> {
        self.held.iter().filter(|(_, drives)| drives.contains(&drive)).map(|(key, _)| *key).collect()
    }

    /// A drive loses a chunk.
    pub fn loses(&mut self, drive: DriveId, key: ChunkKey) {
        self.held.entry(key).or_default().remove(&drive);
        self.lost.entry(key).or_default().insert(drive);
    }

    /// Whether the durability guarantee would hold if this drive lost everything. Each committed stripe must keep
    /// enough chunks on drives where readers look. A stripe being written may lose at most one acknowledged chunk,
    /// because it can be committed with only one chunk to spare.
    pub fn can_lose(&self, map: &ClusterMap, drive: DriveId) -> bool {
        if self.unsound.is_some_and(|unsound| unsound != drive) {
            return false;
        }
        let is_in = |of: &BTreeMap<ChunkKey, BTreeSet<DriveId>>, key: ChunkKey, drive: DriveId| {
            of.get(&key).is_some_and(|drives| drives.contains(&drive))
        };
        self.stripes.iter().all(|(stripe, written)| {
            let Some(group) = map.group(stripe.pg()) else { return true };
            let (data, parity) = (usize::from(written.layout.geometry.data), written.layout.geometry.parity);
            let indexes = 0..written.layout.geometry.width() as u8;
            if !written.committed {
                let gone = |index: &u8| {
                    let key = (*stripe, *index);
                    self.lost.get(&key).is_some_and(|drives| !drives.is_empty()) || is_in(&self.held, key, drive)
                };
                return indexes.filter(gone).count() <= usize::from(parity.min(1));
            }
            let stays = |index: &u8| {
                let key = (*stripe, *index);
                let now = group.drives[usize::from(*index)];
                let before = || {
                    now != drive
                        && !is_in(&self.lost, key, now)
                        && group.holders(*index).skip(1).any(|other| other != drive && is_in(&self.held, key, other))
                };
                (now != drive && is_in(&self.held, key, now)) || before()
            };
            indexes.filter(stays).count() >= data
        })
    }

    /// Forgets a stripe that is unreferenced and erased.
    pub fn forget(&mut self, stripe: StripeId) {
        self.stripes.remove(&stripe);
    }
}
