//! Until when the kernel believes names that it has been told.
//!
//! Names are told *briefly*, and end by themselves; or for *long*, and the kernel has to be told that they have ended.
//! Of the former only the last end in a directory is kept, of the latter each name. What the kernel renames it believes by its new name for as long
//! as it would have by the old one ([`Carried`]).

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_types::InodeId;
use rustc_hash::FxHashMap;

/// Ends of names told briefly that are kept before those that have passed are dropped.
const MOST_ENDS: usize = 1 << 16;
/// Names told for long at a time: about 20 MiB.
const MOST_NAMES: usize = 1 << 17;
/// Where there are so many, those that have ended are looked for no more often than this.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
/// How long the first name of a directory is worth telling for, and how much longer each further one: from 320 on, as long as a lease is good.
const FIRST_LIFE: Duration = Duration::from_secs(1);
const LIFE_PER_NAME: Duration = Duration::from_millis(25);

/// Names of a directory, each with its end.
pub(super) type Names = Vec<(Bytes, Instant)>;

/// What a name stands for, if anything, and until when the kernel believes that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub target: Option<InodeId>,
    pub until: Instant,
}

/// What a rename takes along to the new name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Carried {
    /// The old one, where it was told for long.
    pub long: Option<Name>,
    /// When it ends at the latest, where it may have been told briefly.
    pub brief: Option<Instant>,
}

/// See the module.
#[derive(Default)]
pub(super) struct Told {
    /// The last end of those told briefly in a directory.
    in_directory: FxHashMap<InodeId, Instant>,
    /// An inode's own.
    own: FxHashMap<InodeId, Instant>,
    /// Ends of both kinds that were taken, and are waited for.
    ending: FxHashMap<InodeId, Instant>,
    /// Names told for long, by directory.
    names: FxHashMap<InodeId, FxHashMap<Bytes, Name>>,
    /// The last name told for long of an inode.
    of_inode: FxHashMap<InodeId, (InodeId, Bytes)>,
    /// How many names there are.
    count: usize,
    swept: Option<Instant>,
}

impl Told {
    /// A name is told for a moment. `target`: what it stands for, if anything.
    pub fn tell_briefly(&mut self, dir: InodeId, target: Option<InodeId>, now: Instant, life: Duration) {
        if self.in_directory.len() + self.own.len() >= MOST_ENDS {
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

    /// How long another name of a directory is worth telling for. Two nodes that each have a directory locked while they wait for the
    /// other's go on only when its names end; and few names cost little to ask for again.
    pub fn worth(&self, dir: InodeId) -> Duration {
        FIRST_LIFE + LIFE_PER_NAME * self.names.get(&dir).map_or(0, FxHashMap::len) as u32
    }

    /// A name is told for long; false where there is no room, and it must not be. `target`: what it stands for, if anything.
    pub fn tell(&mut self, dir: InodeId, name: &Bytes, target: Option<InodeId>, now: Instant, life: Duration) -> bool {
        if self.count.max(self.of_inode.len()) >= MOST_NAMES && !self.sweep(now) {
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

    /// What the kernel may believe still of a name that it renames.
    pub fn carried(&self, dir: InodeId, name: &[u8], now: Instant) -> Carried {
        let long = self.names.get(&dir).and_then(|names| names.get(name)).copied();
        let brief = self.in_directory.get(&dir).copied().max(self.ending(dir));
        Carried { long: long.filter(|name| name.until > now), brief: brief.filter(|until| *until > now) }
    }

    /// It believes that of a new name; false where there is no room to keep it.
    pub fn carry(&mut self, dir: InodeId, name: &Bytes, Carried { long, brief }: Carried, now: Instant) -> bool {
        if let Some(until) = brief {
            self.tell_briefly(dir, None, now, until - now);
        }
        long.is_none_or(|Name { target, until }| self.tell(dir, name, target, now, until - now))
    }

    /// Drops what has ended; whether there is room then.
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
        self.count < MOST_NAMES
    }

    /// When the last of an inode's names ends that were told briefly, and of those in it where it is a directory.
    pub fn take_brief(&mut self, ino: InodeId) -> Option<Instant> {
        let end = self.in_directory.remove(&ino).max(self.own.remove(&ino)).max(self.ending(ino))?;
        self.ending.insert(ino, end);
        Some(end)
    }

    /// Until when the kernel believes names that were taken, and that this client does not believe any more.
    pub fn ending(&self, ino: InodeId) -> Option<Instant> {
        self.ending.get(&ino).copied()
    }

    /// An end that was taken has come.
    pub fn ended_briefly(&mut self, ino: InodeId, end: Instant) {
        if self.ending(ino) == Some(end) {
            self.ending.remove(&ino);
        }
    }

    /// A directory's names that were told for long. They stay until they have [`Self::ended`]: whoever else needs that waits too.
    pub fn names_in(&self, dir: InodeId) -> Names {
        self.names.get(&dir).into_iter().flatten().map(|(name, told)| (name.clone(), told.until)).collect()
    }

    /// The kernel has heard that names have ended. Those that it was told again meanwhile stay.
    pub fn ended(&mut self, dir: InodeId, names: &Names) {
        let Some(known) = self.names.get_mut(&dir) else { return };
        for (name, until) in names {
            if known.get(name).is_some_and(|told| told.until == *until) {
                known.remove(name);
                self.count -= 1;
            }
        }
        if known.is_empty() {
            self.names.remove(&dir);
        }
    }

    /// The name that was told for long of an inode, and its directory, among whose names it stays.
    pub fn take_name_of(&mut self, ino: InodeId) -> Option<(InodeId, Names)> {
        let (dir, name) = self.of_inode.remove(&ino)?;
        let until = self.names.get(&dir)?.get(&name)?.until;
        Some((dir, vec![(name, until)]))
    }
}

#[cfg(test)]
#[path = "told_tests.rs"]
mod tests;
