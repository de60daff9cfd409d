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
//! The files with the numbers around it come along, because tools walk a tree in about the order of its creation.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_meta::ShardError;
use forebay_types::{FsId, InodeId, LeaseMode, SessionId, ShardId, Timestamp, limits};
use forebay_wire::meta::{AcquiredFile, DelegatedDirectory, MutateOp};

use super::{AGAIN_WITHIN_NS, DelegationCache, Nanos, REFUSED_FOR_NS};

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

/// A shard's last batch by numbers.
#[derive(Clone, Copy, Default, Debug)]
struct Window {
    around: u64,
    size: usize,
    at: Nanos,
    refusals: u32,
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
    /// When the attributes of a file outside the mirrors were last changed.
    attributes_changed: Option<Nanos>,
}

impl Acquisitions {
    /// Records a change that the reply to the acquisition in flight may lack.
    pub fn touch(&mut self, ino: InodeId) {
        if let Some(acquisition) = &mut self.in_flight {
            acquisition.touched.insert(ino);
        }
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
        self.acquisitions.in_flight = Some(InFlight { dir, first, touched: BTreeSet::new() });
        Some(files)
    }

    /// Starts the acquisition of the subtrees from `dir` on, unless its shard's mirror exceeds `limit_bytes`.
    pub fn begin_subtrees(&mut self, dir: InodeId, limit_bytes: usize) -> bool {
        let has_space = self.of(dir).is_none_or(|mirror| mirror.bytes() <= limit_bytes);
        // The shard chooses the inodes, so any mutation in flight may concern one.
        let touched = self.in_flight.keys().chain(self.doubtful.keys()).copied().collect();
        self.acquisitions.in_flight = has_space.then_some(InFlight { dir, first: Bytes::new(), touched });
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

    /// Records a change of a file's attributes that cannot run locally. Returns whether it follows another one closely,
    /// so that more are likely.
    pub fn changes_many(&mut self, now: Nanos) -> bool {
        self.acquisitions.attributes_changed.replace(now).is_some_and(|at| now < at + AGAIN_WITHIN_NS)
    }

    /// Returns the numbers to acquire, starting with `wanted`. Chooses only those that `may` accepts, and none if the mirror
    /// already exceeds `limit_bytes`.
    pub fn begin_files(
        &mut self,
        wanted: InodeId,
        limit_bytes: usize,
        now: Nanos,
        may: impl Fn(InodeId) -> bool,
    ) -> Option<Vec<InodeId>> {
        let (id, around) = (wanted.shard(), wanted.counter());
        let (shard, last) = (self.shards.get(&id), self.acquisitions.windows.get(&id).copied().unwrap_or_default());
        let is_free = |ino: InodeId| {
            let is_here = shard.is_some_and(|it| it.mirror.knows(ino) || it.numbers.contains(&ino.counter()));
            ino != ANY_FILE && !is_here && !self.is_gone(ino) && self.is_quiet(ino, now) && may(ino)
        };
        let pauses = last.refusals >= REFUSALS && now < last.at + REFUSED_FOR_NS
            || self.refused.get(&wanted).is_some_and(|until| now < *until)
            || shard.is_some_and(|shard| shard.mirror.bytes() > limit_bytes);
        if pauses || !self.is_quiet(ANY_FILE, now) || !is_free(wanted) {
            return None;
        }
        let grows = last.refusals == 0 && now < last.at + NEAR_NS && around.abs_diff(last.around) < NEAR;
        let size = if grows { last.size * GROWTH } else { 0 }.clamp(FIRST, limits::INODES_PER_ADOPTION);
        let first = around - around % size as u64;
        let others = (first..first + size as u64).map(|counter| InodeId::new(id, counter));
        let inodes = [wanted].into_iter().chain(others.filter(|ino| *ino != wanted && is_free(*ino))).collect();
        self.acquisitions.windows.insert(id, Window { around, size, at: now, ..last });
        self.acquisitions.in_flight = Some(InFlight { dir: wanted, first: Bytes::new(), touched: BTreeSet::new() });
        Some(inodes)
    }

    /// Installs the files from the shard's reply, which had this `time`, that `may` accepts. Returns whether the wanted one
    /// is among them.
    pub fn end_files(
        &mut self,
        (of, shards): ((FsId, SessionId), u16),
        (time, files): (Timestamp, &[AcquiredFile]),
        may: impl Fn(InodeId) -> bool,
        now: Nanos,
    ) -> Result<bool, ShardError> {
        let Some(InFlight { dir: wanted, touched, .. }) = self.acquisitions.in_flight.take() else { return Ok(false) };
        let id = wanted.shard();
        if !files.is_empty() && !touched.contains(&ANY_FILE) && !self.replays(id) {
            let shard = self.state_of(of, id, shards);
            shard.clock = (time, now);
            for file in files.iter().filter(|file| !touched.contains(&file.ino) && may(file.ino)) {
                shard.mirror.acquire(file)?;
            }
        }
        let (has, window) = (self.has_file(wanted), self.acquisitions.windows.entry(id).or_default());
        window.refusals = if has { 0 } else { window.refusals.saturating_add(1) };
        if files.first().is_none_or(|file| file.ino != wanted) {
            self.refused(wanted, now);
        }
        Ok(has)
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
        let Some(InFlight { dir, first, touched }) = self.acquisitions.in_flight.take() else { return Ok(false) };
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
