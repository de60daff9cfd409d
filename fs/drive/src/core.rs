//! The drive's state machine: inputs, effects, and the decisions between them.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use forebay_types::{Epoch, Geometry, PgId, Uuid, limits};

use crate::clean::Cleaning;
use crate::index::{ChunkKey, Entry, Index};
use crate::layout::Layout;
use crate::reads::info;
use crate::record::{
    BLOCK, Chunk, Record, RecordKind, SEGMENT_HEAD_BYTES, SegmentHeader, SegmentUse, Stream, TOMBSTONES_MAX, Tombstone,
    fingerprint,
};
use crate::row::Tail;
use crate::segment_scan::ScannedRecord;
use crate::space::{Origin, Place, Privilege, Space, State};

/// Identifies a caller's request; returned in [`Effect::Done`] or [`Effect::Read`].
pub type OpNumber = u64;
/// Identifies a device read.
pub type ReadNumber = u64;

/// A chunk to store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkPut {
    /// Stripe and index.
    pub key: ChunkKey,
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// The writer's cluster map epoch.
    pub epoch: Epoch,
    /// The data: 1 to 64 blocks of 4096 bytes.
    pub payload: Bytes,
    /// CRC32C of each block; the caller has checked them.
    pub crcs: Vec<u32>,
    /// Whether it may take one of the free segments that other puts leave.
    pub uses_reserve: bool,
}

/// Metadata of a stored chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkInfo {
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// The writer's cluster map epoch.
    pub epoch: Epoch,
    /// Bytes of the whole chunk.
    pub chunk_bytes: u32,
}

/// A request or an I/O completion for the drive.
#[derive(Clone, Debug)]
pub enum Input {
    /// Store a chunk; done when durable.
    Put(OpNumber, ChunkPut),
    /// Locate a chunk. Answered by [`Effect::Read`] or a refusal.
    Get(OpNumber, ChunkKey),
    /// Erase chunks; done when the erasure is durable. A missing chunk counts as erased.
    Delete(OpNumber, Vec<ChunkKey>),
    /// An [`Effect::Write`] has completed or failed.
    WriteDone {
        /// The write's number.
        number: u64,
        /// Whether all of it was written.
        ok: bool,
    },
    /// The [`Effect::Flush`] has completed or failed.
    FlushDone {
        /// Whether everything written before it is durable.
        ok: bool,
    },
    /// An [`Effect::Read`] has ended, and the caller will not access the device for it again.
    ReadDone {
        read: ReadNumber,
        /// The read's result.
        outcome: ReadOutcome,
    },
    /// From now on, discard the segments that become free.
    EnableDiscard,
    /// The [`Effect::Discard`] of this segment has ended, or has failed.
    DiscardDone(u32),
    /// Record the durable sequence number before the drive is closed; done when that record is durable.
    Shutdown(OpNumber),
}

/// The result of a read.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// The chunk is intact. For [`Purpose::Move`] this carries its whole payload and block CRCs.
    Good(Option<(Bytes, Vec<u32>)>),
    /// The data differs from what was written.
    Corrupt,
    /// The read was abandoned, so the chunk's state is unknown.
    GivenUp,
}

/// The reason for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// An [`Input::Get`].
    Get(OpNumber),
    /// The cleaner is moving the chunk: read all of it and return the payload.
    Move,
}

/// An action that the device's owner must perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Write `head`, then `payload`, at `offset` in the segment. Concurrent writes never overlap.
    Write {
        /// Comes back in [`Input::WriteDone`].
        number: u64,
        segment: u32,
        /// Bytes from the segment's start.
        offset: u32,
        /// One or two blocks.
        head: Vec<u8>,
        /// Whole blocks, or nothing.
        payload: Bytes,
    },
    /// Make every completed write durable. At most one flush is in flight.
    Flush,
    /// Read the record at `offset`: its header block, then the requested payload blocks. The chunk is corrupt unless
    /// the header matches `key` and `sequence`.
    Read {
        /// Comes back in [`Input::ReadDone`].
        read: ReadNumber,
        /// The reason for the read.
        purpose: Purpose,
        key: ChunkKey,
        /// The record's sequence number.
        sequence: u64,
        segment: u32,
        /// Bytes from the segment's start.
        offset: u32,
        /// The chunk's metadata.
        info: ChunkInfo,
    },
    /// Tell the device that nothing in this segment is needed but its header. Its blocks may then read as anything.
    Discard(u32),
    /// A request has completed.
    Done(OpNumber, Result<Done, Refusal>),
}

/// The result of a successful request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Done {
    /// The request's effect is durable.
    Durable,
}

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The chunk is not on the drive.
    NotFound,
    /// The drive is full, and cleaning cannot free any space.
    NoSpace,
    /// The drive holds different data for this chunk, written under a later cluster map.
    StaleEpoch {
        /// The epoch of the stored chunk.
        held: Epoch,
    },
    /// The chunk violates a limit, which is a bug in the caller.
    Invalid,
    /// A write or flush of the device has failed; the drive takes no more writes.
    Failed,
}

/// A drive's statistics. Event counters start when the core is created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CoreStats {
    /// Total bytes available for chunk records.
    pub capacity_bytes: u64,
    /// Payload bytes of live chunks.
    pub live_bytes: u64,
    /// Bytes available to new chunks, now or after cleaning. Excludes space that was left when a chunk was refused.
    pub free_bytes: u64,
    /// Live chunks.
    pub chunks: u64,
    /// Chunks found corrupt.
    pub corrupt_chunks: u64,
    /// Corrupt chunks that are still live and have not been rewritten.
    pub damaged_chunks: u64,
    /// Bytes the cleaner copied.
    pub cleaned_bytes: u64,
    /// Bytes written for chunks, headers included.
    pub written_bytes: u64,
    /// Chunks stored.
    pub puts: u64,
    pub flushes: u64,
    pub segments: u32,
    /// Of those, free.
    pub free_segments: u32,
}

/// A state change that is applied once its write is durable.
#[derive(Clone, Debug)]
pub(crate) enum Pending {
    /// A segment has been opened.
    Opened,
    Chunk(ChunkKey, Entry),
    /// A copy of the record with sequence `from`.
    Moved {
        key: ChunkKey,
        entry: Entry,
        from: u64,
    },
    Tombstones(u32, Vec<Tombstone>),
    Mark(u32),
    Freed(u32),
    Ack(OpNumber),
}

/// The state that a key will have once all issued writes are durable.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Issued {
    Put { sequence: u64, fingerprint: u64, geometry: Geometry, epoch: Epoch },
    Deleted { sequence: u64 },
}

impl Issued {
    pub(crate) fn sequence(self) -> u64 {
        match self {
            Self::Put { sequence, .. } | Self::Deleted { sequence } => sequence,
        }
    }
}

/// A drive's state machine. Feed it every input in order and perform its effects; see the crate documentation.
#[derive(Debug)]
pub struct DriveCore {
    pub(crate) drive: Uuid,
    pub(crate) index: Index,
    pub(crate) space: Space,
    /// Highest sequence number assigned.
    pub(crate) last: u64,
    /// All writes up to this sequence number have completed.
    pub(crate) written: u64,
    /// Completed writes with sequence numbers above `written`.
    pub(crate) ended: BTreeSet<u64>,
    /// All writes up to this sequence number are durable.
    pub(crate) durable: u64,
    /// The sequence number of the last mark that covers a torn write, and the durable sequence number before the crash.
    /// Until all those marks are durable, records must report the latter. Otherwise a second crash would make an
    /// uncovered torn write look like corruption.
    pub(crate) covered: (u64, u64),
    /// The sequence number that the flush in flight will make durable.
    pub(crate) flushing: Option<u64>,
    /// State changes that await a flush, in sequence order.
    pub(crate) pending: VecDeque<(u64, Pending)>,
    pub(crate) issued: HashMap<ChunkKey, Issued>,
    /// Puts that wait for the cleaner; bounded by the caller's limit on requests in flight.
    pub(crate) parked: VecDeque<(OpNumber, ChunkPut)>,
    pub(crate) cleaning: Option<Cleaning>,
    pub(crate) reads: HashMap<ReadNumber, (ChunkKey, u64, u32, Purpose)>,
    pub(crate) last_read: ReadNumber,
    pub(crate) failed: bool,
    pub(crate) discards: bool,
    pub(crate) stats: CoreStats,
    /// Bytes that were unused when a chunk was last refused. They are too fragmented to hold a chunk.
    pub(crate) unusable_bytes: u64,
    /// [`CoreStats::live_bytes`] by placement group, without zero entries.
    pub(crate) group_bytes: BTreeMap<PgId, u64>,
}

impl DriveCore {
    /// Processes one input and appends the resulting effects.
    pub fn step(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Put(op, chunk) => self.put(op, chunk, effects),
            Input::Get(op, key) => self.get(op, key, effects),
            Input::Delete(op, keys) => self.delete(op, keys, effects),
            Input::WriteDone { number, ok } => self.write_done(number, ok, effects),
            Input::FlushDone { ok } => self.flush_done(ok, effects),
            Input::ReadDone { read, outcome } => self.read_done(read, outcome, effects),
            Input::EnableDiscard => self.discards = true,
            Input::DiscardDone(segment) => self.make_free(segment),
            Input::Shutdown(op) => self.shut_down(op, effects),
        }
        self.settle(effects);
        // The check's cost grows with the drive, and the small drives in tests show the same bugs.
        if cfg!(debug_assertions) && self.index.live.len() + self.index.dead.len() < 256 {
            self.check_invariants();
        }
    }

    /// Returns the metadata of a durable chunk.
    pub fn info(&self, key: ChunkKey) -> Option<ChunkInfo> {
        self.index.live.get(&key).as_ref().map(info)
    }

    /// Whether a chunk was found corrupt and has not been rewritten since.
    pub fn is_damaged(&self, key: ChunkKey) -> bool {
        self.index.live.get(&key).is_some_and(|entry| entry.corrupt)
    }

    /// Returns up to `limit` live chunks after `after` in key order, and whether that is the end. With `intact`, skips
    /// corrupt chunks.
    pub fn list(&self, after: Option<ChunkKey>, limit: usize, intact: bool) -> (Vec<ChunkKey>, bool) {
        let chunks = self.index.live.after(after);
        let mut keys = chunks.filter(|(_, entry)| !(intact && entry.corrupt)).map(|(key, _)| key);
        let page = keys.by_ref().take(limit).collect();
        (page, keys.next().is_none())
    }

    /// Returns the live payload bytes of each non-empty placement group, in group order.
    pub fn groups(&self) -> Vec<(PgId, u64)> {
        self.group_bytes.iter().map(|(pg, bytes)| (*pg, *bytes)).collect()
    }

    /// Returns the drive's statistics.
    pub fn stats(&self) -> CoreStats {
        let capacity_bytes = self.space.capacity_bytes();
        CoreStats {
            capacity_bytes,
            free_bytes: self.space.unused_bytes().saturating_sub(self.unusable_bytes),
            chunks: self.index.live.len() as u64,
            segments: self.space.segments.len() as u32,
            free_segments: self.space.free.len() as u32,
            ..self.stats
        }
    }

    /// Whether a write or flush has failed.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Returns the device's segment layout.
    pub fn layout(&self) -> Layout {
        self.space.layout
    }

    fn put(&mut self, op: OpNumber, chunk: ChunkPut, effects: &mut Vec<Effect>) {
        let bytes = chunk.payload.len();
        let blocks_fit = bytes.is_multiple_of(BLOCK) && (1..=limits::CHUNK_MAX_BYTES).contains(&bytes);
        if !blocks_fit || chunk.crcs.len() != bytes / BLOCK || usize::from(chunk.key.1) >= chunk.geometry.width() {
            return effects.push(Effect::Done(op, Err(Refusal::Invalid)));
        }
        if self.failed {
            return effects.push(Effect::Done(op, Err(Refusal::Failed)));
        }
        if let Some((print, geometry, held)) = self.held(chunk.key) {
            if print == fingerprint(&chunk.crcs) && geometry == chunk.geometry {
                return self.ack_when_all_is_durable(op, effects);
            }
            if chunk.epoch < held {
                return effects.push(Effect::Done(op, Err(Refusal::StaleEpoch { held })));
            }
        }
        if let Err(chunk) = self.append_chunk(op, chunk, effects) {
            self.parked.push_back((op, chunk));
        }
    }

    /// Returns the fingerprint, geometry and epoch that the key will have after all issued writes, or `None` if it will
    /// be absent or is corrupt.
    fn held(&self, key: ChunkKey) -> Option<(u64, Geometry, Epoch)> {
        match self.issued.get(&key) {
            Some(Issued::Put { fingerprint, geometry, epoch, .. }) => Some((*fingerprint, *geometry, *epoch)),
            Some(Issued::Deleted { .. }) => None,
            None => {
                let entry = self.index.live.get(&key).filter(|entry| !entry.corrupt)?;
                Some((entry.fingerprint, entry.geometry, entry.epoch))
            }
        }
    }

    /// Appends a validated chunk, or returns it if there is no space.
    pub(crate) fn append_chunk(
        &mut self,
        op: OpNumber,
        put: ChunkPut,
        effects: &mut Vec<Effect>,
    ) -> Result<(), ChunkPut> {
        let ChunkPut { key, geometry, epoch, .. } = put;
        let bytes = (BLOCK + put.payload.len()) as u32;
        let (stream, origin) = (Stream::Chunks(key.0.class()), Origin::Shard(key.0.shard()));
        let privilege = if put.uses_reserve { Privilege::Compaction } else { Privilege::Put };
        let Some(place) = self.space.place(stream, origin, bytes, privilege) else {
            return Err(put);
        };
        let fingerprint = fingerprint(&put.crcs);
        let chunk = Chunk { key, geometry, epoch, crcs: put.crcs };
        let payload_bytes = put.payload.len() as u32;
        let sequence = self.append(place, RecordKind::Chunk(chunk), put.payload, effects);
        let (segment, offset) = (place.segment, place.offset);
        let entry = Entry { segment, offset, payload_bytes, geometry, epoch, fingerprint, sequence, corrupt: false };
        self.pending.push_back((sequence, Pending::Chunk(key, entry)));
        self.pending.push_back((sequence, Pending::Ack(op)));
        self.issued.insert(key, Issued::Put { sequence, fingerprint, geometry, epoch });
        self.stats.puts += 1;
        self.stats.written_bytes += u64::from(bytes);
        // Each chunk that fits shows that the estimate of unusable space was too high.
        self.unusable_bytes /= 2;
        Ok(())
    }

    /// Emits the write of a record, preceded by the segment header if the segment was free. Returns the record's
    /// sequence number. The caller must add the record's state change to `pending`.
    pub(crate) fn append(&mut self, place: Place, kind: RecordKind, payload: Bytes, effects: &mut Vec<Effect>) -> u64 {
        let Place { segment, offset, opened } = place;
        if let Some(stream) = opened {
            let generation = self.next();
            self.space.get(segment).generation = generation;
            self.write_segment_header(segment, generation, SegmentUse::Used(stream), effects);
            self.pending.push_back((generation, Pending::Opened));
        }
        let (sequence, durable) = (self.next(), self.reportable_durable());
        let generation = self.space.get(segment).generation;
        let record = Record { segment, offset, generation, sequence, durable, kind };
        let head = record.encode();
        self.space.get(segment).note(&ScannedRecord::new(record), Tail::of(offset, &head));
        effects.push(Effect::Write { number: sequence, segment, offset, head, payload });
        sequence
    }

    pub(crate) fn write_segment_header(
        &mut self,
        segment: u32,
        generation: u64,
        used: SegmentUse,
        effects: &mut Vec<Effect>,
    ) {
        let head =
            SegmentHeader { segment, used, generation, durable: self.reportable_durable(), drive: self.drive }.encode();
        debug_assert_eq!(head.len(), SEGMENT_HEAD_BYTES);
        effects.push(Effect::Write { number: generation, segment, offset: 0, head, payload: Bytes::new() });
    }

    fn reportable_durable(&self) -> u64 {
        let (covered, before) = self.covered;
        if self.durable >= covered { self.durable } else { before }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn ack_when_all_is_durable(&mut self, op: OpNumber, effects: &mut Vec<Effect>) {
        if self.durable == self.last {
            effects.push(Effect::Done(op, Ok(Done::Durable)));
        } else {
            self.pending.push_back((self.last, Pending::Ack(op)));
        }
    }

    fn delete(&mut self, op: OpNumber, mut keys: Vec<ChunkKey>, effects: &mut Vec<Effect>) {
        if self.failed {
            return effects.push(Effect::Done(op, Err(Refusal::Failed)));
        }
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| match self.issued.get(key) {
            Some(Issued::Put { .. }) => true,
            Some(Issued::Deleted { .. }) => false,
            None => self.index.live.get(key).is_some(),
        });
        for some in keys.chunks(TOMBSTONES_MAX) {
            let place = self.space.place(Stream::Tombstones, Origin::Cleaner, BLOCK as u32, Privilege::Relief);
            let Some(place) = place else {
                return effects.push(Effect::Done(op, Err(Refusal::NoSpace)));
            };
            // The bound is the record's own sequence number, which follows the segment header's if one is written.
            let bound = self.last + 1 + u64::from(place.opened.is_some());
            let entries: Vec<Tombstone> = some.iter().map(|&key| Tombstone { key, bound }).collect();
            let sequence = self.append(place, RecordKind::Tombstones(entries.clone()), Bytes::new(), effects);
            debug_assert_eq!(sequence, bound);
            self.pending.push_back((sequence, Pending::Tombstones(place.segment, entries)));
            for &key in some {
                self.issued.insert(key, Issued::Deleted { sequence });
            }
        }
        self.ack_when_all_is_durable(op, effects);
    }

    fn shut_down(&mut self, op: OpNumber, effects: &mut Vec<Effect>) {
        if self.failed {
            return effects.push(Effect::Done(op, Err(Refusal::Failed)));
        }
        // The mark tells the next start that everything acknowledged so far is durable, so later damage to it is
        // reported as corruption and not mistaken for a torn write.
        if let Some(place) = self.space.place_mark() {
            let sequence = self.append(place, RecordKind::Mark { skip_bytes: 0 }, Bytes::new(), effects);
            self.pending.push_back((sequence, Pending::Mark(place.segment)));
        }
        self.ack_when_all_is_durable(op, effects);
    }

    pub(crate) fn free_if_empty(&mut self, segment: u32, effects: &mut Vec<Effect>) {
        if self.failed || !self.space.segments[segment as usize].is_freeable() {
            return;
        }
        let generation = self.next();
        self.space.get(segment).state = State::Freeing;
        self.space.freeing += 1;
        self.write_segment_header(segment, generation, SegmentUse::Free, effects);
        self.pending.push_back((generation, Pending::Freed(segment)));
    }
}

#[cfg(test)]
#[path = "core_tests.rs"]
mod tests;
