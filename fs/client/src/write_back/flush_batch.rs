//! The dirty data that one flush is writing back.

use std::sync::Arc;

use forebay_cache::WriteBuffer;
use tokio::time::Instant;

use super::Prewritten;
use super::WriteBack;
use crate::file::{File, Files, Touch};

/// Data that is being flushed. If this is dropped before the flush has [succeeded](Self::done), as on cancellation, the
/// data becomes dirty again.
pub(super) struct FlushBatch<'a> {
    files: &'a Files,
    pub file: &'a Arc<File>,
    pub buffer: Arc<WriteBuffer>,
    pub touch: Touch,
    /// Whether this is a write-back after `close`, so that the writer is not waiting.
    pub behind: bool,
    /// The file's count of lost leases when the data was taken.
    pub lost: u64,
    /// Prewritten stripes that may already hold some of the data.
    pub prewritten: Option<Prewritten>,
    done: bool,
}

impl WriteBack {
    /// Takes a file's dirty data before offset `end`, if there is any. The caller holds the flush lock.
    pub(super) fn take_dirty<'a>(&'a self, file: &'a Arc<File>, end: u64) -> Option<FlushBatch<'a>> {
        let mut state = file.lock();
        if state.dirty.pieces().next().is_none_or(|(first, _)| first >= end) {
            return None;
        }
        let behind = self.shards.cluster.options().delegate && state.opens == 0;
        let buffer = Arc::new(state.dirty.take_below(end));
        let prewritten = state.take_prewritten();
        state.flushing = Some(buffer.clone());
        state.flushing_touch = state.touch;
        if state.dirty.is_empty() {
            state.drop_dirty();
        }
        let (touch, lost) = (state.flushing_touch, file.times_lost());
        Some(FlushBatch { files: &self.files, file, buffer, touch, behind, lost, prewritten, done: false })
    }
}

impl FlushBatch<'_> {
    /// Whether no lease was lost since the data was taken, so that no other client can have written to the file.
    pub fn is_valid(&self) -> bool {
        self.file.times_lost() == self.lost
    }

    /// Ends the flush: the data is committed, or no longer needed.
    pub fn done(mut self) {
        self.done = true;
        let mut state = self.file.lock();
        state.known.clear();
        state.flushing = None;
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
        state.flushing = None;
        let touch = std::mem::take(&mut state.flushing_touch);
        if !self.is_valid() {
            // Discard the data, because other clients may have written since.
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
