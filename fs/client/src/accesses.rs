//! When files were read, on its way to their shards.
//!
//! Nobody waits for that: times are gathered for a moment, and each shard is told of many files at once. Until it has
//! been, this node sees what it is going to hear. Of files that are delegated to this client nobody else hears anything, so their times
//! are kept for longer, as Linux does it with `lazytime`: they go into the log before anything else changes the file, and never where it
//! is removed before that.
//!
//! Listing a directory and reading a symlink count too, but are not worth taking a directory from anybody: they are told only of what is still
//! believed then, so that nobody else works there.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_types::{Cred, InodeId, ShardId, Timestamp, limits};
use forebay_wire::meta::MutateOp;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::file::wall_clock;
use crate::filesystem::Filesystem;
use crate::shard::Shards;

/// How long accesses are gathered.
const GATHERED_FOR: Duration = Duration::from_millis(100);
/// How long accesses of files that are delegated are kept: as long as Linux keeps what is dirty (`dirty_expire_centisecs`).
const KEPT_FOR: Duration = Duration::from_secs(30);
/// So many are told without waiting for more; who reads on waits for nobody.
const MANY: usize = 4 * limits::ACCESSES_PER_MESSAGE;
/// Most that are kept: those beyond are lost, as nobody may be let run out of memory for them.
const MOST: usize = 1 << 16;

#[derive(Default)]
struct State {
    /// Of files that are delegated.
    kept: FxHashMap<InodeId, Timestamp>,
    waiting: FxHashMap<InodeId, Timestamp>,
    /// Those of them that are directories or symlinks.
    looks: Vec<InodeId>,
    on_their_way: FxHashMap<InodeId, Timestamp>,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Accesses {
    state: Mutex<State>,
    /// Some are kept.
    kept: Notify,
    /// So many are that there may soon be no room for more.
    many_kept: Notify,
    /// There are some.
    some: Notify,
    /// There are many.
    many: Notify,
    /// One at a time tells.
    telling: tokio::sync::Mutex<()>,
}

/// The last read counts.
fn note(times: &mut FxHashMap<InodeId, Timestamp>, ino: InodeId, at: Timestamp) {
    let known = times.entry(ino).or_insert(at);
    *known = at.max(*known);
}

impl Accesses {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A file that is delegated was read.
    fn keep(&self, ino: InodeId, at: Timestamp) {
        let mut state = self.lock();
        if state.kept.len() >= MOST {
            return;
        }
        note(&mut state.kept, ino, at);
        let many = state.kept.len() >= MOST / 2;
        drop(state);
        self.kept.notify_one();
        if many {
            self.many_kept.notify_one();
        }
    }

    /// Whether any are kept that may have to go into the log before a mutation.
    pub fn are_kept_for(&self, op: &MutateOp) -> bool {
        let kept = &self.lock().kept;
        !kept.is_empty()
            && (matches!(op, MutateOp::Rename { .. }) || op.inodes().iter().any(|ino| kept.contains_key(ino)))
    }

    /// A file is delegated no more: its shard is to hear when it was read.
    pub fn let_go(&self, ino: InodeId) {
        let kept = self.lock().kept.remove(&ino);
        if let Some(at) = kept {
            self.add(ino, at);
        }
    }

    /// A file was read, as its shard is to hear.
    fn add(&self, ino: InodeId, at: Timestamp) {
        let mut state = self.lock();
        if state.waiting.len() >= MOST {
            return;
        }
        note(&mut state.waiting, ino, at);
        let many = state.waiting.len() >= MANY;
        drop(state);
        self.some.notify_one();
        if many {
            self.many.notify_one();
        }
    }

    /// [`Self::add`] of a directory or a symlink.
    fn add_look(&self, ino: InodeId, at: Timestamp) {
        self.add(ino, at);
        let mut state = self.lock();
        if state.looks.len() < MOST {
            state.looks.push(ino);
        }
    }

    /// When a file was read, as its shard may not have heard yet.
    pub fn of(&self, ino: InodeId) -> Option<Timestamp> {
        let state = self.lock();
        [&state.kept, &state.waiting, &state.on_their_way].into_iter().filter_map(|of| of.get(&ino)).max().copied()
    }

    fn take(&self) -> BTreeMap<ShardId, Vec<(InodeId, Timestamp)>> {
        let mut state = self.lock();
        state.on_their_way = std::mem::take(&mut state.waiting);
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for (ino, at) in &state.on_their_way {
            by_shard.entry(ino.shard()).or_default().push((*ino, *at));
        }
        by_shard
    }
}

impl Shards {
    /// Files that a mutation is about to change may have been read before: that goes into the log first.
    pub(crate) async fn log_accesses_before(&self, op: &MutateOp) {
        let mut files = op.inodes();
        if let MutateOp::Rename { parent, name, new_parent, new_name, .. } = op {
            let names = [(*parent, name), (*new_parent, new_name)];
            let named = self.leases.delegations.look(|here| names.map(|(dir, name)| here.find(dir, name)));
            files.extend(named.into_iter().flatten());
        }
        let read: Vec<_> = {
            let kept = &mut self.accesses.lock().kept;
            files.into_iter().filter_map(|ino| kept.remove_entry(&ino)).collect()
        };
        self.log_accesses(read).await;
    }

    /// Puts times into the log. Of what is not here any more nobody has to hear: it was removed, or its shard has been told.
    async fn log_accesses(&self, read: Vec<(InodeId, Timestamp)>) {
        for (ino, at) in read {
            if let Err(error) = self.run_here(&MutateOp::Accessed { ino, at }).await {
                return tracing::debug!(%error, "times of last access are lost");
            }
        }
    }

    /// Puts all times that are kept into the log.
    pub(crate) async fn log_all_accesses(&self) {
        let kept = std::mem::take(&mut self.accesses.lock().kept);
        self.log_accesses(kept.into_iter().collect()).await;
    }
}

impl Filesystem {
    /// The file is being read by a program: its time of last access follows, with the last [`Self::release`].
    pub fn accessed(&self, ino: InodeId) {
        if let Some(file) = self.files.find(ino) {
            file.lock().read_at = Some(wall_clock());
        }
    }

    /// A program has listed a directory, or read a symlink.
    pub fn looked_into(&self, ino: InodeId) {
        let (shards, at) = (&self.shards, wall_clock());
        let counts = shards.leases.attr(ino).is_some_and(|attr| self.seen_here(attr).access_counts(at));
        if counts && shards.mutate_at_once(&Cred::ROOT, &MutateOp::Accessed { ino, at }).is_none() {
            shards.accesses.add_look(ino, at);
        }
    }

    /// The shard is going to be told of a read, where that has not been done and counts.
    pub async fn tell_access(&self, ino: InodeId) {
        let Some(file) = self.files.find(ino) else { return };
        let known = self.shards.leases.attr(ino);
        let at = file.lock().access_to_tell(known.as_ref());
        let Some(at) = at else { return };
        if self.shards.leases.delegations.has_file(ino) {
            self.shards.accesses.keep(ino, at);
        } else {
            self.shards.accesses.add(ino, at);
        }
    }

    /// Tells shards of all reads so far; what they cannot be told is lost.
    pub(crate) async fn tell_accesses(&self) {
        let _one_at_a_time = self.shards.accesses.telling.lock().await;
        let looks = std::mem::take(&mut self.shards.accesses.lock().looks);
        let leases = &self.shards.leases;
        for ino in
            looks.into_iter().filter(|ino| leases.mode(*ino).is_none() || leases.delegations.attr(*ino).is_some())
        {
            self.shards.accesses.lock().waiting.remove(&ino);
        }
        let by_shard = self.shards.accesses.take();
        let messages = by_shard.iter().flat_map(|(shard, files)| {
            let parts = files.chunks(limits::ACCESSES_PER_MESSAGE);
            parts.map(|part| (*shard, MutateOp::AccessedAll { files: part.to_vec() }))
        });
        let told = messages.map(|(shard, op)| async move {
            if let Err(error) = self.shards.mutate(shard, &Cred::ROOT, op).await {
                tracing::debug!(%shard, %error, "times of last access are lost");
            }
        });
        futures::future::join_all(told).await;
        self.shards.accesses.lock().on_their_way.clear();
    }

    /// Puts times that were kept for long enough into the log, for ever.
    pub(crate) async fn end_kept_accesses(self) {
        loop {
            self.shards.accesses.kept.notified().await;
            // Time is all there is to wait for, unless room runs out: nobody announces that a file is not going to be removed.
            let _ = tokio::time::timeout(KEPT_FOR, self.shards.accesses.many_kept.notified()).await;
            self.shards.log_all_accesses().await;
        }
    }

    /// Tells shards of reads, for ever.
    pub(crate) async fn keep_telling_accesses(self) {
        loop {
            self.shards.accesses.some.notified().await;
            // Nobody announces that there are no more.
            let _ = tokio::time::timeout(GATHERED_FOR, self.shards.accesses.many.notified()).await;
            self.tell_accesses().await;
        }
    }
}

#[cfg(test)]
#[path = "accesses_tests.rs"]
mod tests;
