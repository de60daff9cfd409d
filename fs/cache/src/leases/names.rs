//! The names of directories that are believed. There is room for so many, and the oldest go for new ones: a name that is not here is asked for.
//!
//! Those that were told [ahead](Learned::Ahead) have room of their own. So a listing of millions takes nothing from the names that programs
//! use in other directories; and who has listed more than there is room for, as `ls -l` does, and asks for those that have gone, does not
//! drive out the ones that he comes to later.

use bytes::Bytes;
use forebay_types::InodeId;
use rustc_hash::FxHashMap;

use super::Target;

/// Most names that were used: as many as a client believes inodes.
const MOST_USED: usize = 1 << 18;
/// Most that were told ahead: several times the 100,000 that `find` reads before it looks at any.
const MOST_AHEAD: usize = 1 << 19;
/// Room for this part of them is made at a time, as all have to be looked at for that.
const PART: usize = 4;
/// A directory's table is made smaller where it has room for more than so many times its names, and one more.
const SLACK: usize = 8;

/// How a client came by a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Learned {
    /// Somebody has asked for it, or changed it.
    Used,
    /// It came with others, as in a listing.
    Ahead,
}

/// See the module. A name is in one of the two at most.
#[derive(Debug)]
pub(super) struct Names {
    used: Fifo,
    ahead: Fifo,
}

impl Default for Names {
    fn default() -> Self {
        Self::with_room_for(MOST_USED, MOST_AHEAD)
    }
}

impl Names {
    fn with_room_for(used: usize, ahead: usize) -> Self {
        Self { used: Fifo { most: used, ..Fifo::default() }, ahead: Fifo { most: ahead, ..Fifo::default() } }
    }

    pub fn get(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        self.used.get(dir, name).or_else(|| self.ahead.get(dir, name))
    }

    /// It stays at least until three quarters of the room for its kind were learned after it.
    pub fn insert(&mut self, dir: InodeId, name: &Bytes, target: Target, learned: Learned) {
        let (own, other) = match learned {
            Learned::Used => (&mut self.used, &mut self.ahead),
            Learned::Ahead => (&mut self.ahead, &mut self.used),
        };
        other.remove(dir, name);
        own.insert(dir, name, target);
    }

    pub fn remove(&mut self, dir: InodeId, name: &[u8]) {
        self.used.remove(dir, name);
        self.ahead.remove(dir, name);
    }

    pub fn remove_directory(&mut self, dir: InodeId) {
        self.used.remove_directory(dir);
        self.ahead.remove_directory(dir);
    }
}

/// What names stand for, each with how many were inserted up to it.
type Table = FxHashMap<Bytes, (Target, u64)>;

/// Names of one kind: first in, first out.
#[derive(Default, Debug)]
struct Fifo {
    most: usize,
    directories: FxHashMap<InodeId, Table>,
    len: usize,
    inserted: u64,
}

impl Fifo {
    fn get(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        self.directories.get(&dir)?.get(name).map(|(target, _)| *target)
    }

    fn insert(&mut self, dir: InodeId, name: &Bytes, target: Target) {
        if self.len >= self.most {
            self.make_room();
        }
        self.inserted += 1;
        let before = self.directories.entry(dir).or_default().insert(name.clone(), (target, self.inserted));
        self.len += usize::from(before.is_none());
    }

    fn make_room(&mut self) {
        let last_to_go = self.inserted - (self.most - self.most / PART) as u64;
        self.directories.retain(|_, table| {
            table.retain(|_, (_, number)| *number > last_to_go);
            fit(table);
            !table.is_empty()
        });
        self.len = self.directories.values().map(Table::len).sum();
    }

    fn remove(&mut self, dir: InodeId, name: &[u8]) {
        if let Some(table) = self.directories.get_mut(&dir)
            && table.remove(name).is_some()
        {
            self.len -= 1;
            fit(table);
        }
    }

    fn remove_directory(&mut self, dir: InodeId) {
        self.len -= self.directories.remove(&dir).map_or(0, |table| table.len());
    }
}

/// Memory follows names, also where directories stay believed that had many once.
fn fit(table: &mut Table) {
    if table.capacity() > (table.len() + 1) * SLACK {
        table.shrink_to_fit();
    }
}

#[cfg(test)]
#[path = "names_tests.rs"]
mod tests;
