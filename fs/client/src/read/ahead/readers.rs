//! The table of sequential readers, each of which holds the [blocks](super::blocks) that it has yet to read.

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::{ReadHistory, STREAM_BEHIND_BYTES, SequentialStream};
use forebay_types::{ByteRange, FsId, InodeId};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::blocks::Block;

/// The most readers of one file. A further one replaces the one that has been idle longest.
const READERS_PER_FILE: usize = 64;

/// A block, and the bytes of the file that it is held for.
pub(super) struct Held {
    pub range: ByteRange,
    /// How many more bytes of `range` are expected to be read.
    pub unread: u64,
    pub block: Arc<Block>,
}

struct Reader {
    id: u64,
    stream: SequentialStream,
    held: Vec<Held>,
    used_at: Instant,
}

/// The readers of one file.
#[derive(Default)]
pub(super) struct FileReaders {
    /// The one that has been idle longest comes first.
    readers: Vec<Reader>,
    history: ReadHistory,
    last_id: u64,
}

impl FileReaders {
    /// Records a read. Returns the reader to which it belongs, which is new if no other is near, and the bytes to fetch.
    pub fn advance(&mut self, read: ByteRange, window_bytes: u64) -> (u64, Option<ByteRange>) {
        let distances = self.readers.iter().map(|reader| reader.stream.distance(read.offset));
        let nearest = distances.enumerate().filter_map(|(index, distance)| Some((distance?, index))).min();
        let (id, mut stream, held) = match nearest.map(|(_, index)| self.readers.remove(index)) {
            Some(Reader { id, stream, held, .. }) => (id, stream, held),
            None => {
                self.last_id += 1;
                (self.last_id, SequentialStream::new(read.offset), Vec::new())
            }
        };
        if self.readers.len() >= READERS_PER_FILE {
            self.readers.remove(0);
        }
        let others = self.readers.iter().map(|reader| &reader.stream);
        let wanted = stream.advance(read, window_bytes, &mut self.history, others);
        self.readers.push(Reader { id, stream, held, used_at: Instant::now() });
        (id, wanted)
    }

    /// Gives new blocks to a reader, counts its read, and drops the blocks that are used up or left behind. Returns the
    /// blocks that the read needs. They may be those of another reader, whose record has ended before them.
    pub fn consume(&mut self, id: u64, read: ByteRange, mut added: Vec<Held>) -> Vec<Arc<Block>> {
        let (mut needed, mut used_bytes) = (Vec::new(), 0);
        let fetched_bytes = added.iter().map(|held| held.unread).sum();
        for reader in self.readers.iter_mut().filter(|reader| reader.id == id || !reader.stream.is_repeating()) {
            if reader.id == id {
                reader.held.append(&mut added);
            }
            let passed = reader.stream.position().saturating_sub(STREAM_BEHIND_BYTES);
            reader.held.retain_mut(|held| {
                if let Some(overlap) = held.range.intersect(read) {
                    used_bytes += overlap.len.min(held.unread);
                    held.unread = held.unread.saturating_sub(overlap.len);
                    needed.push(held.block.clone());
                }
                held.unread > 0 && held.range.end() > passed
            });
        }
        self.history.settle(fetched_bytes, used_bytes);
        needed
    }
}

/// The files that are being read, of a filesystem or of its snapshots.
#[derive(Default)]
pub(super) struct Readers(pub FxHashMap<(FsId, InodeId), FileReaders>);

impl Readers {
    /// Drops the files and the single readers that have been idle for this long. Returns whether any are left.
    pub fn expire(&mut self, file_idle: Duration, reader_idle: Duration) -> bool {
        let now = Instant::now();
        self.0.retain(|_, file| {
            file.readers.retain(|reader| now < reader.used_at + reader_idle);
            file.readers.last().is_some_and(|reader| now < reader.used_at + file_idle)
        });
        !self.0.is_empty()
    }
}

#[cfg(test)]
#[path = "readers_tests.rs"]
mod tests;
