//! Merges the changed bytes of mapped pages into a file that other nodes may have changed too.
//!
//! Writing only the changed bytes would cut an array of numbers into an extent per number. So the client reads the
//! current data, applies the changes, and buffers the result under the exclusive lease if the file's version is still
//! the one that it read. That happens in the background, because the node that holds the lease may be waiting for the
//! write-back of these very pages.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use forebay_direct::Record;
use forebay_types::InodeId;
use futures::future::BoxFuture;

use super::check_end;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::{File, FileState};
use crate::filesystem::Filesystem;
use crate::journal::Entry;

/// Bytes of pages that are merged in one step.
const BATCH_BYTES: usize = 8 << 20;
/// Write-back waits while more bytes of a file's pages than this are queued.
const QUEUE_BYTES: usize = 64 << 20;
/// Attempts to merge a batch, before the client writes its changed bytes one run at a time.
const TRIES: u32 = 32;
/// The smallest page of any kernel.
const PAGE_BYTES: usize = 4096;

/// Pages before and after an application's stores.
#[derive(Clone)]
struct Patch {
    offset: u64,
    before: Bytes,
    after: Bytes,
    /// The file's count of lost locks when the patch was queued.
    locks_lost: u64,
    /// When it was queued, by the clock of the leases.
    queued_at: u64,
    _record: Option<Arc<Record>>,
}

impl Patch {
    fn bytes(&self) -> Range<u64> {
        self.offset..self.offset + self.after.len() as u64
    }

    /// Applies the changed bytes to `data`, which is the file's data from `offset` on. Skips those past its end.
    fn apply(&self, offset: u64, data: &mut [u8]) {
        let target = data.iter_mut().skip((self.offset - offset) as usize);
        for (byte, (before, after)) in target.zip(self.before.iter().zip(&self.after)) {
            *byte = if before == after { *byte } else { *after };
        }
    }

    /// [`Self::apply`] that keeps the bytes which another node has changed too. Returns whether there were any.
    fn apply_late(&self, offset: u64, data: &mut [u8]) -> bool {
        let mut conflicts = false;
        let pages = self.before.chunks(PAGE_BYTES).zip(self.after.chunks(PAGE_BYTES));
        for (target, (before, after)) in data[(self.offset - offset) as usize..].chunks_mut(PAGE_BYTES).zip(pages) {
            // A mount that has no copy of a page passes its complement.
            let is_unknown = before.iter().zip(after).all(|(before, after)| *before == !after);
            for (byte, (before, after)) in target.iter_mut().zip(before.iter().zip(after)) {
                if is_unknown || byte == before {
                    *byte = *after;
                }
                conflicts |= before != after && byte != after;
            }
        }
        conflicts
    }

    /// The runs of changed bytes, each with its offset.
    fn runs(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let differs = |at: &usize| self.before[*at] != self.after[*at];
            let start = (end..self.after.len()).find(differs)?;
            end = (start..self.after.len()).find(|at| !differs(at)).unwrap_or(self.after.len());
            Some((self.offset + start as u64, self.after.slice(start..end)))
        })
    }
}

pub(super) fn check_pages(offset: u64, (before, after): (&[u8], &[u8])) -> Result<(), ClientError> {
    if before.len() == after.len() { check_end(offset, after.len()) } else { Err(forebay_types::Errno::Invalid.into()) }
}

/// The disjoint ranges that the patches cover, in order.
fn spans(patches: &[Patch]) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = patches.iter().map(Patch::bytes).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    let mut spans: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match spans.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => spans.push(range),
        }
    }
    spans
}

/// A file's patches that are not in its write buffer yet, oldest first. A task runs while there are any.
#[derive(Default)]
pub(crate) struct MergeQueue {
    patches: VecDeque<Patch>,
    bytes: usize,
    /// The number of patches that have left the queue.
    done: u64,
}

impl MergeQueue {
    pub fn is_empty(&self) -> bool {
        self.patches.is_empty()
    }

    fn next_batch(&self) -> Vec<Patch> {
        let mut bytes = 0;
        let fits = |patch: &&Patch| {
            let had_room = bytes < BATCH_BYTES;
            bytes += patch.after.len();
            had_room
        };
        self.patches.iter().take_while(fits).cloned().collect()
    }

    fn finish(&mut self, count: usize) {
        self.bytes -= self.patches.drain(..count).map(|patch| patch.after.len()).sum::<usize>();
        self.done += count as u64;
    }
}

impl File {
    /// Waits until the patches that are queued now have been merged.
    pub(crate) async fn until_merged(&self) {
        let last = {
            let merges = &self.lock().merges;
            (!merges.is_empty()).then(|| merges.done + merges.patches.len() as u64)
        };
        if let Some(last) = last {
            Box::pin(self.until_queue(|merges| merges.done >= last)).await;
        }
    }

    async fn until_queue(&self, is_so: impl Fn(&MergeQueue) -> bool) {
        loop {
            let merged = self.merged.notified();
            if is_so(&self.lock().merges) {
                return;
            }
            merged.await;
        }
    }
}

impl Filesystem {
    /// Writes the bytes of `after` that differ from `before`, and keeps what other nodes have written to the rest. It
    /// does not extend the file. Both must have the same length.
    ///
    /// This returns before the bytes are written, and an error is reported like one of write-back. Later writes,
    /// flushes and unlocks wait for them; a read must follow [`Self::until_merged`]. While too much is queued, this
    /// waits, but only until `let_go` completes.
    ///
    /// # Errors
    /// The range is past the maximum file size, the lengths differ, or [a lock was lost](Self::check_mapped_stores).
    pub async fn merge_pages(
        &self,
        ino: InodeId,
        offset: u64,
        (before, after): (Bytes, Bytes),
        let_go: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        check_pages(offset, (&before, &after))?;
        let file = self.files.get(ino);
        let (locks_lost, queued_at) = (file.times_lost(), self.shards.leases.now());
        // After the count was taken, so that one of the two shows a loss.
        self.check_mapped_stores(ino)?;
        // A copy, because a request's buffer can be much larger than its data.
        let mut both = Bytes::from([before, after].concat());
        let _record = self.shards.leases.recorder.add_with(&Entry::Patch { ino, offset }, &mut both).map(Arc::new);
        let patch =
            Patch { offset, before: both.split_to(both.len() / 2), after: both, locks_lost, queued_at, _record };
        {
            let merges = &mut file.lock().merges;
            if merges.is_empty() {
                self.files.merging.lock().insert(ino);
                tokio::spawn(self.clone().merge_task(file.clone()));
            }
            merges.bytes += patch.after.len();
            merges.patches.push_back(patch);
        }
        tokio::select! {
            biased;
            () = file.until_queue(|merges| merges.bytes <= QUEUE_BYTES) => {}
            () = let_go => {}
        }
        Ok(())
    }

    /// Fails if the file's mapped stores may have been made under a lock that was lost. They must be discarded.
    pub fn check_mapped_stores(&self, ino: InodeId) -> Result<(), ClientError> {
        if self.shards.locks.refuses_stores(ino) { Err(ClientError::LeaseLost { ino }) } else { Ok(()) }
    }

    /// Whether pages from [`Self::merge_pages`] are still queued.
    pub fn is_merging(&self, ino: InodeId) -> bool {
        self.files.merging.if_used(|files| files.contains(&ino))
    }

    /// The files that [are merging](Self::is_merging).
    pub fn merging_files(&self) -> Vec<InodeId> {
        self.files.merging.lock().iter().copied().collect()
    }

    /// Waits until reads see the pages that [`Self::merge_pages`] has taken so far.
    pub async fn until_merged(&self, ino: InodeId) {
        if let Some(file) = self.is_merging(ino).then(|| self.files.find(ino)).flatten() {
            file.until_merged().await;
        }
    }

    /// Boxed, because the compiler cannot prove `Send` for callers that spawn so deep a future.
    fn merge_task(self, file: Arc<File>) -> BoxFuture<'static, ()> {
        Box::pin(self.merge_queued(file))
    }

    async fn merge_queued(self, file: Arc<File>) {
        loop {
            let batch = file.lock().merges.next_batch();
            let merged = self.merge_batch(&file, &batch).await;
            let mut state = file.lock();
            if let Err(error) = merged {
                tracing::warn!(ino = %file.ino, %error, "cannot write back mapped pages");
                self.files.losses.report_data(file.ino, &mut state, error);
            }
            state.merges.finish(batch.len());
            file.merged.notify_waiters();
            if state.merges.is_empty() {
                self.files.merging.lock().remove(&file.ino);
                return;
            }
        }
    }

    /// An error means that the stores are lost.
    async fn merge_batch(&self, file: &Arc<File>, batch: &[Patch]) -> Result<(), ClientError> {
        let locks_lost = batch[0].locks_lost;
        let range =
            forebay_types::ByteRange::new(batch[0].offset, batch.iter().map(|patch| patch.after.len() as u64).sum());
        let mut runs =
            |_: &mut FileState| file.check_locks(locks_lost).map(|()| batch.iter().flat_map(Patch::runs).collect());
        if !self.admit_pages(file, range, &mut runs).await {
            return Ok(());
        }
        let mut attempts = RetryBudget::new(self.shards.cluster.options().timeout);
        for _ in 0..TRIES {
            match self.try_merge(file, batch).await {
                // After a failed flush the data stays dirty.
                Ok(Some(unsent)) => return self.write_back.flush_if_over_limit(file, unsent).await.or(Ok(())),
                Ok(None) if attempts.pause("other nodes write the file").await.is_ok() => {}
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(ino = %file.ino, %error, "cannot merge mapped pages");
                    break;
                }
            }
        }
        {
            let mut state = file.lock();
            file.check_locks(locks_lost)?;
            for (offset, run) in batch.iter().flat_map(Patch::runs) {
                self.write_back.buffer_data((file.ino, &mut state), offset, (None, run));
            }
        }
        self.keeper.settle_for_others(file.ino).await;
        Ok(())
    }

    /// Returns the memory of the file's unsent data, or `None` if the file changed or another node has the lease.
    async fn try_merge(&self, file: &Arc<File>, batch: &[Patch]) -> Result<Option<u64>, ClientError> {
        let ino = file.ino;
        if !self.writes_behind(ino) {
            // This makes the other nodes flush, and their changes would fail the attempt.
            self.want_exclusive(ino, true).await?;
        }
        let version = self.getattr(ino).await?.version;
        let read = |span: Range<u64>| async move {
            let data = self.read(ino, span.start, (span.end - span.start) as u32).await?;
            Ok::<_, ClientError>((span.start, Vec::from(data)))
        };
        let current = futures::future::try_join_all(spans(batch).into_iter().map(read)).await?;
        if !self.writes_behind(ino) {
            self.want_exclusive(ino, true).await?;
        }
        let mut state = file.lock();
        let is_same = self.writes_behind(ino) && self.shards.leases.attr(ino).is_some_and(|now| now.version == version);
        // The merged data lacks a write that is being committed, and would undo it.
        if !is_same || state.is_writing_through {
            return Ok(None);
        }
        file.check_locks(batch[0].locks_lost)?;
        let (mut unsent, mut conflicts) = (0, false);
        for (offset, mut data) in current.into_iter().filter(|(_, data)| !data.is_empty()) {
            let span = forebay_types::ByteRange::new(offset, data.len() as u64);
            // A write that began before the patches were queued may have been buffered since the read.
            state.unstored(span).read(offset, &mut data);
            let before = data.clone();
            let inside = batch.iter().filter(|patch| (span.offset..span.end()).contains(&patch.offset));
            for patch in inside {
                if self.shards.leases.may_predate_outage(ino.shard(), patch.queued_at) {
                    conflicts |= patch.apply_late(offset, &mut data);
                } else {
                    patch.apply(offset, &mut data);
                }
            }
            unsent = self.write_back.buffer_pages((file.ino, &mut state), offset, (&before, data.into()));
        }
        if conflicts {
            tracing::error!(%ino, "dropped mapped stores that conflict with another node's changes");
            self.files.losses.report_data(ino, &mut state, ClientError::LeaseLost { ino });
        }
        Ok(Some(unsent))
    }
}

#[cfg(test)]
#[path = "merge_tests.rs"]
mod tests;
