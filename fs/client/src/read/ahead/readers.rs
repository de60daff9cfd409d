//! The table of sequential readers, each of which holds the [blocks](super::blocks) that it has yet to read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use forebay_cache::{STREAM_BEHIND_BYTES, SequentialStream};
use forebay_types::{ByteRange, FsId, InodeId};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::blocks::Block;

/// The most readers of one file. A further one replaces the one that has been idle longest.
const READERS_PER_FILE: usize = 64;

/// A file of a filesystem or of a snapshot.
pub(super) type FileKey = (FsId, InodeId);

/// A block, and the bytes of the file that it is held for.
pub(super) struct Held {
    pub range: ByteRange,
    /// How many more bytes of `range` are expected to be read.
    pub unread: u64,
    pub block: Arc<Block>,
}

pub(super) struct Reader {
    pub id: u64,
    pub stream: SequentialStream,
    pub held: VecDeque<Held>,
    used_at: Instant,
}

impl Reader {
    /// Counts a read, and drops the blocks that are used up or left behind. Returns the blocks that the read needs.
    pub fn consume(&mut self, read: ByteRange) -> Vec<Arc<Block>> {
        let (mut needed, passed) = (Vec::new(), self.stream.position().saturating_sub(STREAM_BEHIND_BYTES));
        self.held.retain_mut(|held| {
            let overlap = ByteRange::between(held.range.offset.max(read.offset), held.range.end().min(read.end()));
            held.unread = held.unread.saturating_sub(overlap.len);
            needed.extend((!overlap.is_empty()).then(|| held.block.clone()));
            held.unread > 0 && held.range.end() > passed
        });
        needed
    }
}

#[derive(Default)]
pub(super) struct Readers {
    by_file: FxHashMap<FileKey, Vec<Reader>>,
    last_id: u64,
}

impl Readers {
    /// The reader to which a read at `offset` belongs. It is new if no other is near.
    pub fn at(&mut self, file: FileKey, offset: u64) -> &mut Reader {
        let (readers, now) = (self.by_file.entry(file).or_default(), Instant::now());
        let near =
            readers.iter().enumerate().filter_map(|(index, reader)| Some((reader.stream.distance(offset)?, index)));
        let index = near.min().map(|(_, index)| index).unwrap_or_else(|| {
            if readers.len() >= READERS_PER_FILE
                && let Some(oldest) = (0..readers.len()).min_by_key(|index| readers[*index].used_at)
            {
                readers.swap_remove(oldest);
            }
            self.last_id += 1;
            let stream = SequentialStream::new(offset);
            readers.push(Reader { id: self.last_id, stream, held: VecDeque::new(), used_at: now });
            readers.len() - 1
        });
        readers[index].used_at = now;
        &mut readers[index]
    }

    pub fn with_id(&mut self, file: FileKey, id: u64) -> Option<&mut Reader> {
        self.by_file.get_mut(&file)?.iter_mut().find(|reader| reader.id == id)
    }

    pub fn forget(&mut self, file: FileKey) {
        self.by_file.remove(&file);
    }

    /// Drops the readers that have been idle for this long. Returns whether any are left.
    pub fn expire(&mut self, idle: Duration) -> bool {
        let now = Instant::now();
        self.by_file.retain(|_, readers| {
            readers.retain(|reader| now < reader.used_at + idle);
            !readers.is_empty()
        });
        !self.by_file.is_empty()
    }
}
