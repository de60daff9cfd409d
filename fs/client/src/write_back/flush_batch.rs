//! The dirty data that one flush is writing back.

use std::sync::Arc;

use bytes::Bytes;
use forebay_cache::WriteBuffer;
use forebay_types::ByteRange;
use tokio::time::Instant;

use super::WriteBack;
use super::{Prewritten, TO_END};
use crate::ClientError;
use crate::file::{File, FileState, Files, Touch};
use crate::grants::Admission;

/// Returns the data of a write, by offset, while the file is locked.
pub(crate) type Pieces<'a> = dyn FnMut(&mut FileState) -> Result<Vec<(u64, Bytes)>, ClientError> + Send + 'a;

/// Data that is being flushed. If this is dropped before the flush has [succeeded](Self::done), as on cancellation, the
/// data becomes dirty again.
pub(super) struct FlushBatch<'a> {
    files: &'a Files,
    pub file: &'a Arc<File>,
    pub buffer: Arc<WriteBuffer>,
    pub touch: Touch,
    /// Whether stripes too may be committed through the operation log, as at and after `close`.
    pub behind: bool,
    /// The file's count of lost locks when the data was taken.
    pub lost: u64,
    /// Prewritten stripes that may already hold some of the data.
    pub prewritten: Option<Prewritten>,
    /// Set for a write that has not returned yet. Its data never becomes dirty, and limits may refuse it.
    pub through: Option<Admission>,
    done: bool,
}

/// The range of each piece.
pub(super) fn ranges_of(data: &WriteBuffer) -> impl Iterator<Item = ByteRange> {
    data.pieces().map(|(at, piece)| ByteRange::new(at, piece.len() as u64))
}

impl WriteBack {
    /// Takes a file's dirty data before offset `end`, if there is any. The caller holds the flush lock.
    pub(super) fn take_dirty<'a>(&'a self, file: &'a Arc<File>, end: u64) -> Option<FlushBatch<'a>> {
        let mut state = file.lock();
        if state.dirty.pieces().next().is_none_or(|(first, _)| first >= end) {
            return None;
        }
        // A commit with padding must stay out of the operation log, because the shard may refuse it.
        let behind = self.shards.cluster.options().delegate && state.opens == 0 && state.padding.is_empty();
        let buffer = Arc::new(state.dirty.take_below(end));
        state.journaled.begin_flush(end);
        let prewritten = state.take_prewritten();
        state.flushing = Some(buffer.clone());
        state.flushing_touch = state.touch;
        if state.dirty.is_empty() {
            state.drop_dirty();
        }
        let (touch, lost) = (state.flushing_touch, file.times_lost());
        Some(FlushBatch {
            files: &self.files,
            file,
            buffer,
            touch,
            behind,
            lost,
            prewritten,
            through: None,
            done: false,
        })
    }

    /// Flushes a file, and then commits what `data` returns. If that fails or is cancelled, nothing of it is kept.
    pub(crate) async fn write_through(
        &self,
        file: &Arc<File>,
        (admission, touch): (Admission, Touch),
        data: &mut Pieces<'_>,
    ) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        self.flush_locked(file, TO_END).await?;
        let (buffer, lost) = {
            let (mut state, mut buffer) = (file.lock(), WriteBuffer::default());
            data(&mut state)?.into_iter().for_each(|(offset, piece)| buffer.write(offset, piece));
            if buffer.is_empty() {
                return Ok(());
            }
            self.files.add_dirty(buffer.bytes());
            (state.unleased_since_ms, state.flushing_touch) = (state.replays_since_ms(), touch);
            state.is_writing_through = true;
            (state.flushing.insert(Arc::new(buffer)).clone(), file.times_lost())
        };
        crate::journal::requests::note_write_through();
        let (files, through) = (&self.files, Some(admission));
        self.flush_taken(
            file,
            FlushBatch { files, file, buffer, touch, behind: false, lost, prewritten: None, through, done: false },
        )
        .await
    }
}

impl FlushBatch<'_> {
    /// Whether no lock was lost since the data was taken, so that no other client can have written to the file.
    pub fn is_valid(&self) -> bool {
        self.file.times_lost() == self.lost
    }

    /// At most `most` runs of the [padding](FileState::padding) in these ranges of its data.
    pub fn padding(&self, ranges: impl Iterator<Item = ByteRange>, most: usize) -> Vec<ByteRange> {
        let state = self.file.lock();
        let has_any = self.through.is_none() && !state.padding.is_empty();
        ranges.take_while(|_| has_any).flat_map(|range| state.padding.within(range)).take(most).collect()
    }

    /// Ends the flush: the data is committed, or no longer needed.
    pub fn done(mut self) {
        self.done = true;
        let mut state = self.file.lock();
        state.known.clear();
        if !state.padding.is_empty() {
            state.padding = state.padding.part(ranges_of(&state.dirty));
        }
        if self.through.is_none() {
            state.journaled.end_flush();
        }
        state.flushes += u64::from(state.local_size(0) > 0);
        (state.flushing, state.is_writing_through) = (None, false);
        state.flushing_touch = Touch::default();
        self.files.sub_dirty(self.buffer.bytes());
    }
}

impl Drop for FlushBatch<'_> {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut state = self.file.lock();
        (state.flushing, state.is_writing_through) = (None, false);
        let touch = std::mem::take(&mut state.flushing_touch);
        if !self.is_valid() || self.through.is_some() {
            // Other clients may have written since, or the writer gets the error.
            self.files.sub_dirty(self.buffer.bytes());
            return;
        }
        state.touch = state.touch.and(touch);
        let (before, older) = (state.dirty.bytes(), self.buffer.bytes());
        state.dirty.restore_unflushed((*self.buffer).clone());
        self.files.sub_dirty(before + older - state.dirty.bytes());
        state.dirty_since.get_or_insert_with(Instant::now);
    }
}
