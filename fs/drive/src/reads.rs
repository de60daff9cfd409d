//! Chunk reads. A segment is not reused while it is being read, and corruption found by a read is recorded.

use crate::core::{ChunkInfo, DriveCore, Effect, OpNumber, Purpose, ReadNumber, ReadOutcome, Refusal};
use crate::index::{ChunkKey, Entry};

/// Where a chunk's record is. A drive never uses a sequence number again, so an equal place has the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChunkPlace {
    /// The record's sequence number.
    pub sequence: u64,
    /// The device offset of its header block, which the chunk's blocks follow.
    pub device_offset: u64,
    /// The chunk's metadata.
    pub info: ChunkInfo,
}

impl DriveCore {
    /// Finds an intact chunk without keeping its segment from reuse. What the caller reads there is valid only if this
    /// returns the same place afterwards.
    pub fn locate(&self, key: ChunkKey) -> Option<ChunkPlace> {
        let entry = self.index.live.get(&key).filter(|entry| !entry.corrupt)?;
        let device_offset = self.layout().segment_offset(entry.segment) + u64::from(entry.offset);
        Some(ChunkPlace { sequence: entry.sequence, device_offset, info: info(&entry) })
    }

    pub(crate) fn get(&mut self, op: OpNumber, key: ChunkKey, effects: &mut Vec<Effect>) {
        match self.index.live.get(&key) {
            None => effects.push(Effect::Done(op, Err(Refusal::NotFound))),
            Some(entry) => self.read(key, &entry, Purpose::Get(op), effects),
        }
    }

    pub(crate) fn read(&mut self, key: ChunkKey, entry: &Entry, purpose: Purpose, effects: &mut Vec<Effect>) {
        self.last_read += 1;
        let (read, Entry { sequence, segment, offset, .. }) = (self.last_read, *entry);
        self.reads.insert(read, (key, sequence, segment, purpose));
        self.space.get(segment).readers += 1;
        effects.push(Effect::Read { read, purpose, key, sequence, segment, offset, info: info(entry) });
    }

    pub(crate) fn read_done(&mut self, read: ReadNumber, outcome: ReadOutcome, effects: &mut Vec<Effect>) {
        let Some((key, sequence, segment, purpose)) = self.reads.remove(&read) else {
            return;
        };
        self.space.get(segment).readers -= 1;
        if let (ReadOutcome::Corrupt, Some(entry)) = (&outcome, self.index.live.get(&key))
            && entry.sequence == sequence
            && !entry.corrupt
        {
            self.index.live.insert(key, Entry { corrupt: true, ..entry });
            self.stats.corrupt_chunks += 1;
            self.stats.damaged_chunks += 1;
            self.space.get(segment).immovable = true;
        }
        if purpose == Purpose::Move {
            self.moved(key, sequence, segment, outcome, effects);
        }
        self.free_if_empty(segment, effects);
    }
}

pub(crate) fn info(entry: &Entry) -> ChunkInfo {
    ChunkInfo { geometry: entry.geometry, epoch: entry.epoch, chunk_bytes: entry.payload_bytes }
}
