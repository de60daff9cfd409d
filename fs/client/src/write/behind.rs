//! Files that are written back after they were closed.
//!
//! Whoever closes a file that is small, in a directory that is delegated to this client, goes on at once, and its bytes follow. A few
//! writers take what has been closed by then, as much as fits into a stripe: the more is closed at a time, the more files
//! [share one](super::together). As with a local filesystem they are
//! durable after `fsync` only; others see them all the same, since they are written back before anybody else is let at the file.
//! Who has gone on cannot be told that there is no room. So this is done where there is enough as far as is known, quotas do not
//! stop what is on its way then, and after a failure files are waited for again for a while.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::{Errno, InodeId, LeaseMode, limits};
use forebay_wire::meta::SetAttr;
use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ClientError;
use crate::file::File;
use crate::filesystem::Filesystem;

/// Fewer bytes cost less in the log of their directory than in a stripe, however many files share it.
pub(super) const LEAST_BYTES: u64 = 1 << 10;
/// A file with more dirty bytes is waited for: beyond its quota an owner gets no more than this for each file on its way.
const MOST_BYTES: u64 = 1 << 20;
/// No more than this part of what may be dirty is on its way behind its writers.
const MOST_OF_DIRTY_LIMIT: u64 = 4;
/// Whoever closes a file while half of that is waits until it is less, but no longer than this without any news.
const PATIENCE: Duration = Duration::from_secs(1);
/// Writers, each with a stripe under way.
const WRITERS: usize = 8;
/// Files that share no stripe and are written back side by side by one of them.
const ALONE_AT_ONCE: usize = 16;
/// A file with more dirty bytes is worth a stripe; smaller ones are if there are as many as one change may map.
const ENOUGH_BYTES: u64 = limits::INLINE_MAX as u64;
/// Small files wait no longer than this for others to share a stripe with.
const GATHERED_FOR: Duration = Duration::from_millis(100);
/// For how long files are waited for after one could not be written back.
const WAIT_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// A file that was closed, with the dirty bytes that it had then.
struct Closed {
    file: Arc<File>,
    bytes: u64,
    since: Instant,
}

#[derive(Default)]
struct Waiting {
    files: VecDeque<Closed>,
    /// How many of them have enough bytes for a stripe.
    large: usize,
    /// Bytes of all, and of what writers have.
    bytes: u64,
    writers: usize,
    /// One of them waits for more files.
    gathers: bool,
}

impl Waiting {
    fn has_enough(&self) -> bool {
        self.large > 0 || self.files.len() >= limits::FILES_PER_COMMIT
    }

    fn pop(&mut self) -> Option<Closed> {
        let next = self.files.pop_front()?;
        self.large -= usize::from(next.bytes > ENOUGH_BYTES);
        Some(next)
    }
}

/// Files that are written back together, or beside each other.
#[derive(Default)]
struct Next {
    files: Vec<Arc<File>>,
    bytes: u64,
}

/// What a writer does next.
enum Task {
    Write(Next),
    /// Look again then: there is little, and more may come.
    Gather(Instant),
    End,
}

/// Files that were closed and wait to be written back.
#[derive(Default)]
pub(crate) struct Followers {
    waiting: Mutex<Waiting>,
    /// Some have been written back.
    news: watch::Sender<()>,
}

impl Followers {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bytes on their way.
    fn bytes(&self) -> u64 {
        self.lock().bytes
    }

    /// One more; whether another writer is to begin, which goes on until [`Self::next`] ends it.
    fn add(&self, file: Arc<File>) -> bool {
        let (bytes, since) = (file.lock().dirty.bytes(), Instant::now());
        let mut waiting = self.lock();
        waiting.files.push_back(Closed { file, bytes, since });
        waiting.large += usize::from(bytes > ENOUGH_BYTES);
        waiting.bytes += bytes;
        let begins = waiting.writers == 0 || waiting.writers < WRITERS && waiting.has_enough();
        waiting.writers += usize::from(begins);
        begins
    }

    /// What a writer does after `last`: it writes back files of one shard, with no more bytes than a stripe has if there are several.
    fn next(&self, last: &Next, stripe_bytes: u64) -> Task {
        let mut waiting = self.lock();
        waiting.bytes -= last.bytes;
        self.news.send_replace(());
        let due = waiting.files.front().map(|first| first.since + GATHERED_FOR);
        if let Some(due) = due.filter(|due| !waiting.has_enough() && !waiting.gathers && *due > Instant::now()) {
            waiting.gathers = true;
            return Task::Gather(due);
        }
        let is_seen_to = waiting.gathers && !waiting.has_enough();
        let first = if is_seen_to { None } else { waiting.pop() };
        let Some(first) = first else {
            waiting.writers -= 1;
            return Task::End;
        };
        let (shard, mut next) = (first.file.ino.shard(), Next { files: vec![first.file], bytes: first.bytes });
        let mut others = Vec::new();
        while next.bytes + LEAST_BYTES < stripe_bytes && next.files.len() < limits::FILES_PER_COMMIT {
            let Some(closed) = waiting.pop() else { break };
            let is_new = !next.files.iter().any(|one| Arc::ptr_eq(one, &closed.file));
            if closed.file.ino.shard() == shard && next.bytes + closed.bytes <= stripe_bytes && is_new {
                next.bytes += closed.bytes;
                next.files.push(closed.file);
            } else {
                others.push(closed);
            }
        }
        for closed in others.into_iter().rev() {
            waiting.large += usize::from(closed.bytes > ENOUGH_BYTES);
            waiting.files.push_front(closed);
        }
        Task::Write(next)
    }

    /// Who gathered looks again.
    fn gathered(&self) {
        self.lock().gathers = false;
    }
}

impl Filesystem {
    /// A program closes a file that it has written to: [`Self::flush`], unless the bytes may follow, which they do from
    /// [`Self::release`] on. Reports an earlier failure, once.
    pub async fn close(&self, ino: InodeId) -> Result<(), ClientError> {
        if !self.may_follow(ino) {
            return self.flush(ino).await;
        }
        // Who writes faster than drives do waits for them all, which costs less than each file by itself.
        let mut news = self.files.followers.news.subscribe();
        while self.files.followers.bytes() > self.most_behind() / 2
            && tokio::time::timeout(PATIENCE, news.changed()).await.is_ok()
        {}
        let earlier = self.files.find(ino).and_then(|file| file.lock().error.take());
        earlier.map_or(Ok(()), Err)
    }

    fn most_behind(&self) -> u64 {
        (self.shards.cluster.options().dirty_limit_bytes / MOST_OF_DIRTY_LIMIT).min(limits::UNHEARD_BYTES)
    }

    /// Whether a file has bytes that may be written back after it was closed.
    pub(crate) fn may_follow(&self, ino: InodeId) -> bool {
        let Some(file) = self.files.find(ino) else { return false };
        let options = self.shards.cluster.options();
        let dirty = file.lock().dirty.bytes();
        // What is that small goes into the log, which waits for nobody.
        options.delegate
            && (LEAST_BYTES..=MOST_BYTES).contains(&dirty)
            && self.files.followers.bytes() + self.shards.leases.delegations.look(forebay_cache::Mirrors::unheard_bytes)
                <= self.most_behind()
            && self.files.dirty_bytes() <= options.dirty_limit_bytes
            && !self.files.has_failed_behind(WAIT_AFTER_FAILURE)
            && self.shards.leases.mode(ino) == Some(LeaseMode::Exclusive)
            && self.shards.leases.delegations.may_grow(ino)
    }

    /// Whether a file's bytes may be written back after its attributes are set, as archivers set them before they close it: none of
    /// its bytes go out while what is returned is kept. The caller sees to it that they do not change a time that it sets.
    pub(crate) async fn bytes_may_stay<'f>(
        &self,
        file: &'f File,
        set: &SetAttr,
    ) -> Option<tokio::sync::MutexGuard<'f, ()>> {
        // Writing by somebody without privilege takes bits from a mode, which must not be taken from one that is set afterwards.
        let may = || self.may_follow(file.ino) && !(file.lock().touch.drop_privileges && set.mode.is_some());
        if !may() {
            return None;
        }
        let none_go_out = file.flush_lock.lock().await;
        may().then_some(none_go_out)
    }

    /// A file that was closed is written back soon.
    pub(crate) fn let_follow(&self, file: Arc<File>) {
        if self.files.followers.add(file) {
            tokio::spawn(self.clone().write_followers());
        }
    }

    async fn write_followers(self) {
        let this = &self;
        let mut next = Next::default();
        loop {
            let chunks = this.shards.cluster.known_map().map_or(1, |map| u64::from(map.geometry.data));
            next = match this.files.followers.next(&next, chunks * limits::CHUNK_MAX_BYTES as u64) {
                Task::Write(next) => next,
                Task::Gather(until) => {
                    // Nothing tells that no more files are about to be closed, so time is waited for. Once there are enough another writer begins,
                    // and who wants one of these sooner has it written back by itself.
                    tokio::time::sleep_until(until).await;
                    this.files.followers.gathered();
                    next = Next::default();
                    continue;
                }
                Task::End => return,
            };
            if next.files.len() > 1
                && let Err(error) = this.write_together(&next.files).await
            {
                tracing::debug!(files = next.files.len(), %error, "they do not share a stripe");
            }
            // What is dirty still goes by itself.
            let alone = |file: Arc<File>| async move {
                if let Err(error) = this.flush_file(&file).await {
                    this.not_written_behind(&file, error);
                }
                this.files.forget(file.ino);
            };
            futures::stream::iter(std::mem::take(&mut next.files)).for_each_concurrent(ALONE_AT_ONCE, alone).await;
        }
    }

    /// The bytes stay, are tried again like all that are old, and whoever closes or syncs the file next hears of it.
    fn not_written_behind(&self, file: &File, error: ClientError) {
        let ino = file.ino;
        if matches!(error, ClientError::Posix(Errno::NoEntry)) {
            // Removed while the kernel had not said yet that nobody has it open any more.
            tracing::debug!(%ino, "a file that was closed is gone");
        } else {
            tracing::warn!(%ino, %error, "a file that was closed is not written back yet");
            self.files.note_failure_behind();
        }
        file.lock().error = Some(error);
    }

    /// What a file has that was closed is written back before its name takes the place of another's: programs that replace a file so
    /// count on one of the two being there whole.
    pub(crate) async fn settle_closed(&self, ino: InodeId) -> Result<(), ClientError> {
        let is_closed = |file: &Arc<File>| {
            let state = file.lock();
            state.opens == 0 && !state.is_clean()
        };
        match self.files.find(ino).filter(is_closed) {
            Some(_) => self.settle(ino).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
#[path = "behind_tests.rs"]
mod tests;
