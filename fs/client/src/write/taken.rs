//! Dirty bytes of a file on their way out.

use std::sync::Arc;

use forebay_cache::WriteBuffer;
use tokio::time::Instant;

use super::Prewritten;
use crate::file::{File, Touch};
use crate::filesystem::Filesystem;

/// Bytes that are being written back. Until that has [succeeded](Self::done) they are dirty again when this is dropped, also
/// where it was abandoned midway.
pub(super) struct Taken<'a> {
    fs: &'a Filesystem,
    pub file: &'a Arc<File>,
    pub buffer: Arc<WriteBuffer>,
    pub touch: Touch,
    /// Whether who has written them has gone on.
    pub behind: bool,
    /// Times the file's lease had been lost when they were taken.
    pub lost: u64,
    /// Stripes that may already hold some of them.
    pub prewritten: Option<Prewritten>,
    done: bool,
}

impl Filesystem {
    /// Takes a file's dirty bytes before byte `end`, if there are any; the caller holds its flush lock.
    pub(super) fn take_dirty<'a>(&'a self, file: &'a Arc<File>, end: u64) -> Option<Taken<'a>> {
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
        Some(Taken { fs: self, file, buffer, touch, behind, lost, prewritten, done: false })
    }
}

impl Taken<'_> {
    /// Whether nobody else can have written to the file since.
    pub fn is_good(&self) -> bool {
        self.file.times_lost() == self.lost
    }

    /// The file's map names them, or nobody wants them any more.
    pub fn done(mut self) {
        self.done = true;
        let mut state = self.file.lock();
        state.known.clear();
        state.flushing = None;
        state.flushing_touch = Touch::default();
        self.fs.files.sub_dirty(self.buffer.bytes());
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut state = self.file.lock();
        state.flushing = None;
        let touch = std::mem::take(&mut state.flushing_touch);
        if !self.is_good() {
            // Others may have written since.
            self.fs.files.sub_dirty(self.buffer.bytes());
            return;
        }
        state.touch = state.touch.and(touch);
        let (before, older) = (state.dirty.bytes(), self.buffer.bytes());
        state.dirty.give_back((*self.buffer).clone());
        self.fs.files.sub_dirty(before + older - state.dirty.bytes());
        state.dirty_since.get_or_insert_with(Instant::now);
    }
}
