//! Segment cleaning: frees segments that are partly dead.
//!
//! The cleaner empties one victim at a time. It appends the victim's live chunks elsewhere under new sequence numbers,
//! and rewrites its needed tombstones with their old bounds. Once that is durable, the victim is freed like any other
//! empty segment. Victims are the sealed segments that gain the most space per byte copied, old ones first. A segment
//! with a corrupt chunk is left alone, so that the chunk's other blocks remain readable.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::Epoch;

use crate::core::{DriveCore, Effect, Pending, Purpose, ReadOutcome};
use crate::index::{ChunkKey, Entry};
use crate::layout::RECORD_MAX_BYTES;
use crate::record::{BLOCK, Chunk, RecordKind, Stream, TOMBSTONES_MAX, Tombstone};
use crate::space::{Origin, Privilege, RESERVE_PUT, Segment, State};

/// Maximum number of concurrent cleaner reads.
const MOVES_IN_FLIGHT: usize = 4;

/// The work needed to empty one segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CleanPlan {
    /// The segment to empty.
    pub victim: u32,
    /// Its live chunks, each with the sequence number of its record.
    pub moves: Vec<(ChunkKey, u64)>,
    /// Tombstones in it that are still needed.
    pub tombstones: Vec<Tombstone>,
    /// Bytes that emptying it frees.
    pub dead_bytes: u64,
}

/// A cleaning in progress.
#[derive(Clone, Debug)]
pub(crate) struct Cleaning {
    pub(crate) victim: u32,
    queue: Vec<(ChunkKey, u64)>,
    in_flight: usize,
    /// The cleaning is abandoned. It ends only when no read is in flight, because the next one may pick the same
    /// victim.
    given_up: bool,
}

impl Cleaning {
    fn give_up(&mut self) {
        self.queue.clear();
        self.given_up = true;
    }
}

impl DriveCore {
    /// Picks the best segment to empty, or `None` if free segments are plentiful or no segment is worth the copying.
    pub fn plan_clean(&self) -> Option<CleanPlan> {
        if self.space.free.len() + self.space.freeing > RESERVE_PUT + 1 {
            return None;
        }
        let layout = self.space.layout;
        let worth =
            if self.parked.is_empty() { u64::from(layout.segment_bytes / 8) } else { u64::from(RECORD_MAX_BYTES) };
        let room = self.space.guaranteed_free_bytes();
        let can_go = |segment: &Segment| {
            let (can_move, needed) = (segment.unapplied == 0 && !segment.immovable, segment.needed_bytes());
            segment.state == State::Sealed && can_move && needed > 0 && needed <= room
        };
        let all = (0..layout.segments).map(|number| (number, &self.space.segments[number as usize]));
        let worthy = all.filter(|(_, segment)| can_go(segment) && self.space.to_win(segment) >= worth);
        let (victim, dead_bytes) = self.cheapest(worthy.collect())?;
        let keys: BTreeSet<ChunkKey> = self.space.segments[victim as usize].keys.iter().collect();
        let live = |key: &ChunkKey| self.index.live.get(key).filter(|entry| entry.segment == victim);
        let moves = keys.iter().filter_map(|key| Some((*key, live(key)?.sequence))).collect();
        let tombstones = self.index.dead.iter().filter_map(|(key, dead)| match dead.tombstone {
            Some((segment, bound)) if segment == victim => Some(Tombstone { key: *key, bound }),
            _ => None,
        });
        let mut tombstones: Vec<Tombstone> = tombstones.collect();
        tombstones.sort_unstable_by_key(|tombstone| tombstone.key);
        Some(CleanPlan { victim, moves, tombstones, dead_bytes })
    }

    /// Returns the candidate with the best cost-benefit ratio, and the bytes it frees.
    ///
    /// Age counts as much as space: data that survived in an old segment is likely to stay, while a young segment may
    /// still empty by itself (Rosenblum and Ousterhout, 1992).
    fn cheapest(&self, worthy: Vec<(u32, &Segment)>) -> Option<(u32, u64)> {
        let in_use = self.space.segments.iter().filter(|segment| segment.state != State::Free);
        // Skip the sort when there is no choice: this runs on every request to a full drive.
        let mut generations: Vec<u64> = in_use.filter(|_| worthy.len() > 1).map(|segment| segment.generation).collect();
        generations.sort_unstable();
        let benefit = |segment: &Segment| {
            let younger = generations.len() - generations.partition_point(|of| *of <= segment.generation);
            u128::from(self.space.to_win(segment)) * (younger as u128 + 1) * (1 << 32)
                / u128::from(segment.needed_bytes())
        };
        let (victim, segment) = worthy.into_iter().max_by_key(|(number, segment)| (benefit(segment), *number))?;
        Some((victim, self.space.to_win(segment)))
    }

    /// Starts a cleaning if one is due, and advances the current one.
    pub(crate) fn clean(&mut self, effects: &mut Vec<Effect>) {
        self.cleaning.take_if(|cleaning| cleaning.given_up && cleaning.in_flight == 0);
        if self.cleaning.is_none() {
            let Some(plan) = self.plan_clean() else {
                return;
            };
            if !self.rewrite_tombstones(&plan, effects) {
                return;
            }
            self.cleaning = Some(Cleaning { victim: plan.victim, queue: plan.moves, in_flight: 0, given_up: false });
        }
        while let Some(cleaning) = self.cleaning.as_mut().filter(|cleaning| cleaning.in_flight < MOVES_IN_FLIGHT) {
            let Some((key, sequence)) = cleaning.queue.pop() else {
                return;
            };
            let entry = self.index.live.get(&key).filter(|entry| entry.sequence == sequence);
            if let Some(entry) = entry.filter(|_| !self.issued.contains_key(&key)) {
                cleaning.in_flight += 1;
                self.read(key, &entry, Purpose::Move, effects);
            }
        }
    }

    fn rewrite_tombstones(&mut self, plan: &CleanPlan, effects: &mut Vec<Effect>) -> bool {
        for some in plan.tombstones.chunks(TOMBSTONES_MAX) {
            let place = self.space.place(Stream::Tombstones, Origin::Cleaner, BLOCK as u32, Privilege::Relief);
            let Some(place) = place else {
                return false;
            };
            let sequence = self.append(place, RecordKind::Tombstones(some.to_vec()), Bytes::new(), effects);
            self.pending.push_back((sequence, Pending::Tombstones(place.segment, some.to_vec())));
        }
        true
    }

    /// Handles the completed read of a chunk that the cleaner is moving.
    pub(crate) fn moved(
        &mut self,
        key: ChunkKey,
        from: u64,
        victim: u32,
        outcome: ReadOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let Some(cleaning) = self.cleaning.as_mut().filter(|cleaning| cleaning.victim == victim) else {
            return;
        };
        cleaning.in_flight -= 1;
        let ReadOutcome::Good(Some((payload, crcs))) = outcome else {
            cleaning.give_up();
            let is_there = self.index.live.get(&key).is_some_and(|entry| entry.sequence == from);
            self.space.get(victim).immovable |= is_there;
            return;
        };
        // If the chunk was deleted or replaced meanwhile, a copy with a later sequence number would resurrect it.
        if self.failed || self.issued.contains_key(&key) {
            return;
        }
        let Some(old) = self.index.live.get(&key).filter(|entry| entry.sequence == from) else {
            return;
        };
        let bytes = old.record_bytes() as u32;
        let stream = Stream::Chunks(key.0.class());
        let Some(place) = self.space.place(stream, Origin::Cleaner, bytes, Privilege::Relief) else {
            self.cleaning.iter_mut().for_each(Cleaning::give_up);
            return;
        };
        let (geometry, epoch): (_, Epoch) = (old.geometry, old.epoch);
        let sequence = self.append(place, RecordKind::Chunk(Chunk { key, geometry, epoch, crcs }), payload, effects);
        let entry = Entry { segment: place.segment, offset: place.offset, sequence, ..old };
        self.pending.push_back((sequence, Pending::Moved { key, entry, from }));
    }
}

#[cfg(test)]
#[path = "clean_tests.rs"]
mod tests;
