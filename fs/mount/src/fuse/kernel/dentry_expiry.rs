//! Tracks when the kernel's cached dentries expire.
//!
//! A *short-lived* dentry ("brief") just times out, so only the latest expiry per directory is kept. A *long-lived* one
//! ("long") must be expired by a notification, so each is kept by name. A renamed dentry keeps its old expiry under its
//! new name ([`CarriedExpiry`]).

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_types::InodeId;
use rustc_hash::FxHashMap;

/// Number of short-lived expiry times at which those in the past are dropped.
const MAX_EXPIRY_TIMES: usize = 1 << 16;
/// Maximum number of long-lived dentries, about 20 MiB.
const MAX_DENTRIES: usize = 1 << 17;
/// Minimum interval between scans for expired dentries while the table is full.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// Timeout of a directory's first long-lived dentry, and the increase for each further one. From 320 dentries on, the
/// lease is the limit.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_PER_ENTRY: Duration = Duration::from_millis(25);

/// Dentries of one directory, each with its expiry time.
pub(super) type Names = Vec<(Bytes, Instant)>;

/// A long-lived dentry: its inode (`None` if negative) and when it expires in the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub target: Option<InodeId>,
    pub until: Instant,
}

/// The expiry times that a renamed dentry keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CarriedExpiry {
    /// The old dentry, if it was long-lived.
    pub long: Option<Name>,
    /// Its latest possible expiry, if it may have been short-lived.
    pub brief: Option<Instant>,
}

/// Expiry times of the dentries that were sent to the kernel.
#[derive(Default)]
pub(super) struct DentryExpiry {
    /// Latest expiry of the short-lived dentries in each directory.
    in_directory: FxHashMap<InodeId, Instant>,
    /// Latest expiry of the short-lived dentries that refer to each inode.
    own: FxHashMap<InodeId, Instant>,
    /// Expiry times taken from the two maps above, which an invalidation is waiting for.
    ending: FxHashMap<InodeId, Instant>,
    /// Long-lived dentries, by directory.
    names: FxHashMap<InodeId, FxHashMap<Bytes, Name>>,
    /// The last long-lived dentry sent for each inode.
    of_inode: FxHashMap<InodeId, (InodeId, Bytes)>,
    /// Total number of dentries in `names`.
    count: usize,
    /// Replaces [`MAX_DENTRIES`].
    limit: Option<usize>,
    swept: Option<Instant>,
}

impl DentryExpiry {
    /// Lowers the number of long-lived dentries.
    pub fn limit(&mut self, count: usize) {
        self.limit = Some(count.min(MAX_DENTRIES));
    }

    /// Records a short-lived dentry. `target` is `None` for a negative one.
    pub fn record_short_lived(&mut self, dir: InodeId, target: Option<InodeId>, now: Instant, life: Duration) {
        if self.in_directory.len() + self.own.len() >= MAX_EXPIRY_TIMES {
            self.in_directory.retain(|_, until| *until > now);
            self.own.retain(|_, until| *until > now);
        }
        let until = now + life;
        let later = |known: &mut Instant| *known = until.max(*known);
        self.in_directory.entry(dir).and_modify(later).or_insert(until);
        if let Some(ino) = target {
            self.own.entry(ino).and_modify(later).or_insert(until);
        }
    }

    /// Returns the timeout for the directory's next long-lived dentry. It starts low because two nodes that each hold a
    /// directory locked while waiting for the other's continue only when the dentries expire, and because a few
    /// dentries are cheap to look up again.
    pub fn next_timeout(&self, dir: InodeId) -> Duration {
        FIRST_TIMEOUT + TIMEOUT_PER_ENTRY * self.names.get(&dir).map_or(0, FxHashMap::len) as u32
    }

    /// Records a long-lived dentry; `target` is `None` for a negative one. Returns false if the table is full, in which
    /// case the dentry must not get a long timeout.
    pub fn tell(&mut self, dir: InodeId, name: &Bytes, target: Option<InodeId>, now: Instant, life: Duration) -> bool {
        if self.count.max(self.of_inode.len()) >= self.limit.unwrap_or(MAX_DENTRIES) && !self.sweep(now) {
            return false;
        }
        if self.names.entry(dir).or_default().insert(name.clone(), Name { target, until: now + life }).is_none() {
            self.count += 1;
        }
        if let Some(ino) = target {
            self.of_inode.insert(ino, (dir, name.clone()));
        }
        true
    }

    /// Returns the expiry times still in effect for a dentry that is being renamed.
    pub fn carried(&self, dir: InodeId, name: &[u8], now: Instant) -> CarriedExpiry {
        let long = self.names.get(&dir).and_then(|names| names.get(name)).copied();
        let brief = self.in_directory.get(&dir).copied().max(self.ending(dir));
        CarriedExpiry { long: long.filter(|name| name.until > now), brief: brief.filter(|until| *until > now) }
    }

    /// Applies those expiry times to the new name. Returns false if the table is full.
    pub fn carry(
        &mut self,
        dir: InodeId,
        name: &Bytes,
        CarriedExpiry { long, brief }: CarriedExpiry,
        now: Instant,
    ) -> bool {
        if let Some(until) = brief {
            self.record_short_lived(dir, None, now, until - now);
        }
        long.is_none_or(|Name { target, until }| self.tell(dir, name, target, now, until - now))
    }

    /// Drops expired dentries. Returns whether the table then has space.
    fn sweep(&mut self, now: Instant) -> bool {
        if self.swept.is_some_and(|at| now < at + SWEEP_PAUSE) {
            return false;
        }
        self.swept = Some(now);
        for names in self.names.values_mut() {
            names.retain(|_, name| name.until > now);
        }
        self.names.retain(|_, names| !names.is_empty());
        let names = &self.names;
        self.of_inode.retain(|_, (dir, name)| names.get(dir).is_some_and(|names| names.contains_key(name)));
        self.count = self.names.values().map(FxHashMap::len).sum();
        self.count < self.limit.unwrap_or(MAX_DENTRIES)
    }

    /// Takes the latest expiry of the short-lived dentries that refer to `ino` or, for a directory, are in it.
    pub fn take_short_lived(&mut self, ino: InodeId) -> Option<Instant> {
        let end = self.in_directory.remove(&ino).max(self.own.remove(&ino)).max(self.ending(ino))?;
        self.ending.insert(ino, end);
        Some(end)
    }

    /// When the taken dentries, which the client has already invalidated, expire in the kernel.
    pub fn ending(&self, ino: InodeId) -> Option<Instant> {
        self.ending.get(&ino).copied()
    }

    /// Records that a taken expiry time has passed.
    pub fn short_lived_expired(&mut self, ino: InodeId, end: Instant) {
        if self.ending(ino) == Some(end) {
            self.ending.remove(&ino);
        }
    }

    /// A directory's long-lived dentries. They stay listed until [`Self::ended`], so concurrent invalidations wait too.
    pub fn names_in(&self, dir: InodeId) -> Names {
        self.names.get(&dir).into_iter().flatten().map(|(name, entry)| (name.clone(), entry.until)).collect()
    }

    /// The long-lived dentries that have not timed out, by directory, and when the last such short-lived one does.
    pub fn unexpired(&self, now: Instant) -> (Vec<(InodeId, Names)>, Option<Instant>) {
        let of = |dir: &InodeId| (*dir, self.names_in(*dir).into_iter().filter(|(_, until)| *until > now).collect());
        let long_lived = self.names.keys().map(of).filter(|(_, names): &(InodeId, Names)| !names.is_empty()).collect();
        let short_lived = self.in_directory.values().chain(self.own.values()).chain(self.ending.values());
        (long_lived, short_lived.copied().max().filter(|until| *until > now))
    }

    /// Those of [`Self::names_in`] that time out by `end`.
    pub fn names_due(&self, dir: InodeId, end: Instant) -> Names {
        let due = self.names.get(&dir).into_iter().flatten().filter(|(_, entry)| entry.until <= end);
        due.map(|(name, entry)| (name.clone(), entry.until)).collect()
    }

    /// Records that the kernel has expired these dentries. Those that were sent again meanwhile stay.
    pub fn ended(&mut self, dir: InodeId, names: &Names) {
        let Some(known) = self.names.get_mut(&dir) else { return };
        for (name, until) in names {
            if known.get(name).is_some_and(|entry| entry.until == *until) {
                known.remove(name);
                self.count -= 1;
            }
        }
        if known.is_empty() {
            self.names.remove(&dir);
        }
    }

    /// Takes the inode's long-lived dentry and returns it with its directory. It stays in that directory's list.
    pub fn take_name_of(&mut self, ino: InodeId) -> Option<(InodeId, Names)> {
        let (dir, name) = self.of_inode.remove(&ino)?;
        let until = self.names.get(&dir)?.get(&name)?.until;
        Some((dir, vec![(name, until)]))
    }
}

#[cfg(test)]
#[path = "dentry_expiry_tests.rs"]
mod tests;
