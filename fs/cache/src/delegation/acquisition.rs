//! Acquisition (*adoption*) of files that other clients created in a delegated directory.
//!
//! Before such a file is removed or renamed, the client acquires it together with the files that follow it in the
//! directory, in growing batches. An acquired record is a snapshot from the time of the shard's reply. So a file is
//! skipped if this client has it open or is concurrently changing it on the shard. It is also skipped if its entry is no
//! longer in the mirror, as after a revocation or a split: a removal by name would then leave its record behind.
//!
//! Call [`DelegationCache::begin_acquisition`], send [`ReadOp::Adopt`](forebay_wire::meta::ReadOp::Adopt), then call
//! [`DelegationCache::end_acquisition`] even if the RPC failed. Only one acquisition may run at a time.
//! [`DelegationCache::begin_subtrees`] and [`DelegationCache::end_subtrees`] do the same for many directories at once.
//!
//! [`DelegationCache::begin_files`] and [`DelegationCache::end_files`] acquire a file by its number, wherever its entries are.
//! The files with the numbers around it come along, because tools walk a tree in about the order of its creation. The
//! [`Purpose`] decides whether they bring their extents, which thin files in the mirror get in the same way.
//! [`DelegationCache::directories_around`] guesses directories by their numbers too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_meta::ShardError;
use forebay_types::{FsId, InodeId, LeaseMode, Owner, SessionId, ShardId, Timestamp, limits};
use forebay_wire::meta::{AcquiredFile, DelegatedDirectory, MutateOp};

use super::{AGAIN_WITHIN_NS, DelegationCache, Nanos, REFUSED_FOR_NS, ShardState};

/// Size of the first batch in a directory, unless a whole tree is being removed.
const FIRST: usize = 8;
/// Growth factor of the batch size.
const GROWTH: usize = 8;
/// Maximum number of directories whose batch size is remembered.
const MAX_DIRECTORIES: usize = 1024;
/// A batch by numbers grows if it is at most this far from the shard's last one, in numbers and in time.
const NEAR: u64 = 4096;
const NEAR_NS: Nanos = 10_000_000_000;
/// After this many refused files in a row, the requests to their shard pause.
const REFUSALS: u32 = 3;
/// Stands for the files that a mutation in flight may find by name. No inode has this number.
pub(super) const ANY_FILE: InodeId = InodeId(0);

/// What files are acquired by number for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Links,
    Attributes,
    /// Changes of their data or size.
    Writing,
    /// Only thin files get their extents. No other file is taken.
    Reading,
}

impl Purpose {
    /// Whether the files must come with their extents.
    pub fn needs_extents(self) -> bool {
        matches!(self, Self::Writing | Self::Reading)
    }
}

/// A shard's last batch by numbers.
#[derive(Clone, Copy, Default, Debug)]
struct Window {
    around: u64,
    size: usize,
    at: Nanos,
    refusals: u32,
}

impl Window {
    /// The window after this one. It has `first_size` numbers unless it continues this one.
    fn next(self, around: u64, first_size: usize, now: Nanos) -> Self {
        let is_near = self.size > 0 && now < self.at + NEAR_NS && (1..NEAR).contains(&around.abs_diff(self.around));
        let size = if is_near && self.refusals == 0 { self.size * GROWTH } else { first_size };
        Self { around, size: size.min(limits::INODES_PER_ADOPTION), at: now, ..self }
    }

    /// `wanted`, followed by the other numbers that `is_free` accepts.
    fn inodes(self, wanted: InodeId, is_free: impl Fn(InodeId) -> bool) -> Vec<InodeId> {
        let first = self.around - self.around % self.size as u64;
        let others = (first..first + self.size as u64).map(|counter| InodeId::new(wanted.shard(), counter));
        [wanted].into_iter().chain(others.filter(|ino| *ino != wanted && is_free(*ino))).collect()
    }
}

/// The acquisition in flight and the batch size for each directory.
#[derive(Default, Debug)]
pub(super) struct Acquisitions {
    /// The acquisition in flight.
    in_flight: Option<InFlight>,
    /// The directory and start time of the last acquisition.
    last: Option<(InodeId, Nanos)>,
    /// The next batch size for each directory.
    next: BTreeMap<InodeId, usize>,
    windows: BTreeMap<ShardId, Window>,
    directory_windows: BTreeMap<ShardId, Window>,
    /// When a file outside the mirrors was last changed, or opened for writing.
    file_changed: Option<Nanos>,
}

impl Acquisitions {
    /// Records a change that the reply to the acquisition in flight may lack.
    pub fn touch(&mut self, ino: InodeId) {
        if let Some(acquisition) = &mut self.in_flight {
            acquisition.touched.insert(ino);
        }
    }

    /// A create on a shard ends a series of changes, because each such create has the log sent.
    pub fn note_fallback(&mut self, op: &MutateOp) {
        self.file_changed.take_if(|_| matches!(op, MutateOp::Create { .. }));
    }
}

impl ShardState {
    /// Whether `op` changes a loose file on its shard, and does not wait for a frozen mirror. Its caller may hold the file's
    /// flush lock, for which a revocation may be waiting.
    pub(super) fn must_not_hold_up(&self, op: &MutateOp) -> bool {
        let (ino, needs_extents) = match op {
            MutateOp::Commit { ino, .. } | MutateOp::Reserve { ino, .. } => (*ino, true),
            MutateOp::SetAttr { ino, set } => (*ino, set.size.is_some()),
            _ => return false,
        };
        self.mirror.is_loose(ino) && if self.mirror.has_full_file(ino) { self.seals > 0 } else { needs_extents }
    }
}

/// An acquisition in flight.
#[derive(Debug)]
struct InFlight {
    /// The directory, or the file that is acquired by its number.
    dir: InodeId,
    /// The name of the first file, unless whole subtrees are acquired.
    first: Bytes,
    /// Inodes named by mutations that were sent to shards since it began.
    touched: BTreeSet<InodeId>,
    /// The files that were in the mirror already.
    thin: BTreeSet<InodeId>,
}

impl InFlight {
    fn new(dir: InodeId, first: Bytes) -> Self {
        Self { dir, first, touched: BTreeSet::new(), thin: BTreeSet::new() }
    }
}

impl DelegationCache {
    /// Returns the files to acquire, all on one shard, so that an unlink or rename can run locally. Chooses only files
    /// that `may` accepts, and none if the mirror already exceeds `limit_bytes`.
    pub fn begin_acquisition(
        &mut self,
        op: &MutateOp,
        limit_bytes: usize,
        now: Nanos,
        may: impl Fn(InodeId) -> bool,
    ) -> Option<Vec<InodeId>> {
        let names = match op {
            MutateOp::Unlink { parent, name } => vec![(*parent, name)],
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                vec![(*parent, name), (*new_parent, new_name)]
            }
            _ => return None,
        };
        let may = |ino| may(ino) && self.is_quiet(ino, now);
        let (dir, first, files, most) = names.into_iter().find_map(|(dir, name)| {
            let shard = self.shards.get(&dir.shard())?;
            let wanted = shard.mirror.find(dir, name)?;
            let recently_refused = self.refused.get(&dir).is_some_and(|until| now < *until);
            if recently_refused
                || shard.seals > 0
                || shard.mirror.bytes() > limit_bytes
                || !shard.mirror.has_directory(dir)
            {
                return None;
            }
            let is_tree = |(other, at): (InodeId, Nanos)| other != dir && now < at + AGAIN_WITHIN_NS;
            let first = if self.acquisitions.last.is_some_and(is_tree) { FIRST * GROWTH } else { FIRST };
            let most = self.acquisitions.next.get(&dir).copied().unwrap_or(first);
            let files = shard.mirror.acquirable_files(dir, name, most, may).ok()?;
            (files.first() == Some(&wanted)).then(|| (dir, name.clone(), files, most))
        })?;
        if self.acquisitions.next.len() >= MAX_DIRECTORIES {
            self.acquisitions.next.clear();
        }
        self.acquisitions.next.insert(dir, (most * GROWTH).min(limits::INODES_PER_ADOPTION));
        self.acquisitions.last = Some((dir, now));
        self.acquisitions.in_flight = Some(InFlight::new(dir, first));
        Some(files)
    }

    /// The roots of the subtrees to request for a change of the directory `wanted`. Most are guesses. `None` if that cannot be
    /// delegated now.
    pub fn directories_around(&mut self, wanted: InodeId, now: Nanos) -> Option<Vec<InodeId>> {
        let is_free = |ino: InodeId| self.attr(ino).is_none() && !self.is_gone(ino) && self.is_quiet(ino, now);
        if !is_free(wanted) || self.refused.get(&wanted).is_some_and(|until| now < *until) {
            return None;
        }
        let last = self.acquisitions.directory_windows.get(&wanted.shard()).copied().unwrap_or_default();
        let window = last.next(wanted.counter(), 1, now);
        let dirs = window.inodes(wanted, is_free);
        self.acquisitions.directory_windows.insert(wanted.shard(), window);
        Some(dirs)
    }

    /// Starts the acquisition of the subtrees from `dir` on, unless its shard's mirror exceeds `limit_bytes`.
    pub fn begin_subtrees(&mut self, dir: InodeId, limit_bytes: usize) -> bool {
        let has_space = self.of(dir).is_none_or(|mirror| mirror.bytes() <= limit_bytes);
        // The shard chooses the inodes, so any mutation in flight may concern one.
        let touched = self.in_flight.keys().chain(self.doubtful.keys()).copied().collect();
        self.acquisitions.in_flight = has_space.then_some(InFlight { touched, ..InFlight::new(dir, Bytes::new()) });
        has_space
    }

    /// Installs the directories that `may_take_over` accepts, each with those of its files that `may` accepts.
    pub fn end_subtrees(
        &mut self,
        (of, shards): ((FsId, SessionId), u16),
        directories: &[DelegatedDirectory],
        (may_take_over, may): (impl Fn(InodeId) -> bool, impl Fn(InodeId) -> bool),
        now: Nanos,
    ) -> Result<(), ShardError> {
        let Some(InFlight { touched, .. }) = self.acquisitions.in_flight.take() else { return Ok(()) };
        for DelegatedDirectory { dir, delegated, files } in directories {
            let is_sealed = self.shards.get(&dir.shard()).is_some_and(|shard| shard.seals > 0);
            if is_sealed || self.has_directory(*dir) || touched.contains(dir) || !may_take_over(*dir) {
                continue;
            }
            self.add(of, *dir, shards, delegated, now)?;
            let Some(shard) = self.shards.get_mut(&dir.shard()).filter(|it| it.mirror.has_directory(*dir)) else {
                continue;
            };
            for (ino, record) in files {
                if !touched.contains(ino) && !self.gone.contains_key(ino) && may(*ino) {
                    shard.mirror.adopt(*ino, record)?;
                }
            }
        }
        Ok(())
    }

    /// Records a change of a file that cannot run locally. Returns whether it follows another one closely,
    /// so that more are likely.
    pub fn changes_many(&mut self, now: Nanos) -> bool {
        self.acquisitions.file_changed.replace(now).is_some_and(|at| now < at + AGAIN_WITHIN_NS)
    }

    /// Whether a file is in the mirror with its extents.
    pub fn has_full_file(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.has_full_file(ino))
    }

    /// See [`DelegatedTree::can_get_extents`](forebay_meta::DelegatedTree::can_get_extents).
    pub fn can_get_extents(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.can_get_extents(ino))
    }

    /// See [`DelegatedTree::is_new`](forebay_meta::DelegatedTree::is_new).
    pub fn is_new(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.is_new(ino))
    }

    /// Whether an unsent operation has deleted a file. False if that is not certain.
    pub fn is_deleted(&self, ino: InodeId) -> bool {
        self.is_gone(ino) && !self.unsent.contains_key(&ino)
    }

    /// Returns the numbers to acquire, starting with `wanted`. Of files outside the mirror, it chooses only those that `may`
    /// accepts. Chooses none if the mirror already exceeds `limit_bytes`.
    pub fn begin_files(
        &mut self,
        (wanted, purpose): (InodeId, Purpose),
        limit_bytes: usize,
        now: Nanos,
        may: impl Fn(InodeId) -> bool,
    ) -> Option<Vec<InodeId>> {
        let (id, around) = (wanted.shard(), wanted.counter());
        let (shard, last) = (self.shards.get(&id), self.acquisitions.windows.get(&id).copied().unwrap_or_default());
        let is_free = |ino: InodeId| {
            let fits = || match shard {
                Some(it) if it.mirror.knows(ino) && purpose.needs_extents() => it.mirror.can_get_extents(ino),
                Some(it) if it.mirror.knows(ino) => purpose == Purpose::Attributes && it.mirror.lacks_xattrs(ino),
                Some(it) if it.numbers.contains(&ino.counter()) => false,
                _ => purpose != Purpose::Reading && may(ino),
            };
            ino != ANY_FILE && !self.is_gone(ino) && self.is_quiet(ino, now) && fits()
        };
        let pauses = last.refusals >= REFUSALS && now < last.at + REFUSED_FOR_NS
            || self.refused.get(&wanted).is_some_and(|until| now < *until)
            || shard.is_some_and(|shard| shard.mirror.bytes() > limit_bytes);
        if pauses || !self.is_quiet(ANY_FILE, now) || !is_free(wanted) {
            return None;
        }
        // The tasks of a job array each write one file, beside those of the others.
        let window = last.next(around, if purpose == Purpose::Writing { 1 } else { FIRST }, now);
        let inodes = window.inodes(wanted, is_free);
        let thin = inodes.iter().copied().filter(|ino| self.has_file(*ino)).collect();
        self.acquisitions.windows.insert(id, window);
        self.acquisitions.in_flight = Some(InFlight { thin, ..InFlight::new(wanted, Bytes::new()) });
        Some(inodes)
    }

    /// Installs the files of a [reply](forebay_wire::meta::MetaReply::Acquired) that are still held. One that is not in the
    /// mirror must also be able to enter it. `is_open` says whether this client has the wanted one open.
    pub fn end_files(
        &mut self,
        (of, shards): ((FsId, SessionId), u16),
        (time, files, over): (Timestamp, &[AcquiredFile], &[Owner]),
        (is_held, can_enter, is_open): (impl Fn(InodeId) -> bool, impl Fn(InodeId) -> bool, bool),
        now: Nanos,
    ) -> Result<(), ShardError> {
        let Some(InFlight { dir: wanted, touched, thin, .. }) = self.acquisitions.in_flight.take() else {
            return Ok(());
        };
        let id = wanted.shard();
        if !files.is_empty() && !touched.contains(&ANY_FILE) && !self.replays(id) {
            let shard = self.state_of(of, id, shards);
            shard.clock = (time, now);
            for file in files.iter().filter(|file| !touched.contains(&file.ino) && is_held(file.ino)) {
                // The record of a thin file may lack local changes, such as its removal.
                let may = if thin.contains(&file.ino) { shard.mirror.knows(file.ino) } else { can_enter(file.ino) };
                if may {
                    shard.mirror.acquire(file)?;
                }
            }
            if is_open && !thin.contains(&wanted) {
                shard.mirror.note_open(wanted);
            }
            self.note_over(id, over.to_vec());
        }
        let (has, window) = (self.has_file(wanted), self.acquisitions.windows.entry(id).or_default());
        window.refusals = if has { 0 } else { window.refusals.saturating_add(1) };
        // Other nodes have the files around it.
        if files.len() == 1 {
            window.size = 1;
        }
        if files.first().is_none_or(|file| file.ino != wanted) {
            self.refused(wanted, now);
        }
        Ok(())
    }

    /// Allows the next removal in `dir` to unlink this file of another shard, which must have one link and not be open on
    /// this client.
    pub fn note_lone(&mut self, dir: InodeId, ino: InodeId) {
        if let Some(shard) = self.shards.get_mut(&dir.shard()) {
            shard.mirror.note_lone(ino);
        }
    }

    /// Installs the files from the shard's reply that `may` accepts, and returns whether there were any. If not, other
    /// clients are using the directory too, and requests for it pause for a while. `mode` returns the lease on a file.
    pub fn end_acquisition(
        &mut self,
        files: &[(InodeId, Bytes)],
        mode: impl Fn(InodeId) -> Option<LeaseMode>,
        may: impl Fn(InodeId) -> bool,
        now: Nanos,
    ) -> Result<bool, ShardError> {
        let Some(InFlight { dir, first, touched, .. }) = self.acquisitions.in_flight.take() else { return Ok(false) };
        let Some(mirror) = self.of(dir).filter(|mirror| mirror.has_directory(dir)) else { return Ok(false) };
        let sent = BTreeSet::from_iter(files.iter().map(|(ino, _)| *ino));
        let listed = BTreeSet::from_iter(mirror.acquirable_files(dir, &first, sent.len(), |ino| sent.contains(&ino))?);
        let mut any = false;
        for (ino, record) in files.iter().filter(|(ino, _)| listed.contains(ino)) {
            let Some(shard) = self.shards.get_mut(&ino.shard()).filter(|shard| shard.seals == 0) else { continue };
            // The shard still has files that were removed locally in the meantime.
            let is_old = touched.contains(ino) || self.gone.contains_key(ino);
            if !is_old && mode(*ino) == Some(LeaseMode::Exclusive) && may(*ino) {
                shard.mirror.adopt(*ino, record)?;
                any = true;
            }
        }
        if !any {
            self.refused(dir, now);
        }
        Ok(any)
    }
}

#[cfg(test)]
#[path = "acquisition_tests.rs"]
mod tests;
