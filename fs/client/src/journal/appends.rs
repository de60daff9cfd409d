//! The commits of a file's appended data that is still dirty.
//!
//! An append that has been stored must not be sent again, because a replay would move it to the file's end. The shard keeps
//! a mutation's reply on its drives for as long as the client holds the mutation's number, so a later flush can ask for it.

use std::sync::Arc;

use forebay_direct::Record;
use forebay_types::InodeId;

use super::{Entry, Recorder};
use crate::ClientError;
use crate::file::File;
use crate::session::SequenceGuard;
use crate::shard::Shards;

struct SentAppend {
    ino: InodeId,
    end: u64,
    is_stored: bool,
    recorder: Recorder,
    /// Dropped before the number, so that a recovery never asks for a reply that is gone.
    record: Option<Record>,
    number: Arc<SequenceGuard>,
}

impl SentAppend {
    fn end_at(&mut self, end: u64) {
        self.end = end;
        self.record = self.recorder.add(&Entry::Append { ino: self.ino, end, sequence: self.number.id.sequence });
    }
}

#[derive(Default)]
pub(crate) struct SentAppends(Vec<SentAppend>);

impl SentAppends {
    /// Call it before the commit of appended data up to `end` is sent.
    pub fn add(&mut self, recorder: &Recorder, (ino, end): (InodeId, u64), number: Arc<SequenceGuard>) {
        let mut sent = SentAppend { ino, end, is_stored: false, recorder: recorder.clone(), record: None, number };
        sent.end_at(end);
        self.0.push(sent);
    }

    /// The data before `end` is no longer dirty.
    pub fn end_flush(&mut self, end: u64) {
        self.0.retain(|sent| sent.end > end);
    }

    pub fn truncate(&mut self, size: u64) {
        self.0.retain(|_| size > 0);
        self.0.iter_mut().filter(|sent| sent.end > size).for_each(|sent| sent.end_at(size));
    }
}

impl Shards {
    /// Up to which offset earlier commits have stored a file's appended data. The caller holds the flush lock.
    pub(crate) async fn appended_to(&self, file: &File) -> Result<u64, ClientError> {
        let unknown = || file.lock().journaled.appends.0.iter().find(|it| !it.is_stored).map(|it| it.number.clone());
        while let Some(number) = unknown() {
            // The replies to an earlier session are gone.
            let is_stored = number.id.session == self.session.id()
                && Box::pin(self.outcome(file.ino.shard(), &number)).await?.is_some();
            file.lock().journaled.appends.0.retain_mut(|sent| {
                sent.is_stored |= is_stored && sent.number.id == number.id;
                is_stored || sent.number.id != number.id
            });
        }
        Ok(file.lock().journaled.appends.0.iter().map(|sent| sent.end).max().unwrap_or(0))
    }
}
