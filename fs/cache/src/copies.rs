//! Which files a node has whole copies of, for its kernel to read by itself (FUSE passthrough), and which opens go by them.
//!
//! The kernel cannot be made to let go of a copy, so only [sealed](forebay_types::Attr::sealed) files have one: it stays right for ever. A file is
//! copied when half as many bytes were read of it as it has, so nodes that each read their slice of a large one copy nothing. Room is made as in the
//! [read cache](crate::ReadCacheIndex): of what was of no use for long, or since a job began.
//!
//! Invariants: all opens of a file at one time go by its copy or none does, as the kernel refuses anything else; a copy stays while its file is open;
//! copies take no more than there is room for, those that are being made included.
//!
//! Protocol of the shell: [`Copies::open`] and [`Copies::release`] for every file, [`Copies::read`] for sealed ones. When that wants a copy:
//! [`Copies::begin`] until there is nothing to, and [`Copies::end`] for each.

use std::collections::{BTreeMap, VecDeque};

use forebay_types::InodeId;
use forebay_types::limits::BLOCK_BYTES;
use forebay_wire::node::PassthroughStatus;
use rustc_hash::FxHashMap;

use crate::latest::Latest;
use crate::read_cache::PATIENCE;

/// Most copies: the kernel holds an inode, a dentry and a file for each, about 1.5 KiB. None counts for less than this part of the room.
const MOST_FILES: u64 = 1 << 20;
/// Files of which it is remembered how much was read, and that may wait to be copied.
const MOST_WATCHED: usize = 1 << 16;

/// A file that is to be copied now.
#[derive(PartialEq, Eq, Debug)]
pub struct ToCopy<C> {
    /// Which.
    pub ino: InodeId,
    /// Its size in bytes.
    pub size: u64,
    /// Copies that make room for it: to be dropped first.
    pub evicted: Vec<C>,
}

#[derive(Debug)]
struct Kept<C> {
    copy: C,
    bytes: u64,
    /// The turn of its last use.
    used: u64,
}

#[derive(Debug)]
struct Open {
    count: u32,
    by_copy: bool,
}

/// See the module. `C` is what keeps a copy there.
#[derive(Debug)]
pub struct Copies<C> {
    capacity_bytes: u64,
    used_bytes: u64,
    kept: FxHashMap<InodeId, Kept<C>>,
    /// What is kept by its last use, with how many bytes had been missed by then.
    by_use: BTreeMap<u64, (InodeId, u64)>,
    open: FxHashMap<InodeId, Open>,
    /// Bytes that were read of files without a copy.
    watched: Latest<InodeId, u64>,
    /// With their sizes.
    wanted: VecDeque<(InodeId, u64)>,
    /// With the room that they take.
    making: FxHashMap<InodeId, u64>,
    turn: u64,
    /// The last turn before a job began.
    job_began: u64,
    missed_bytes: u64,
    opens: u64,
}

impl<C> Copies<C> {
    /// With room for so many bytes.
    #[must_use]
    pub fn new(capacity_bytes: u64) -> Self {
        Self {
            capacity_bytes,
            used_bytes: 0,
            kept: FxHashMap::default(),
            by_use: BTreeMap::new(),
            open: FxHashMap::default(),
            watched: Latest::new(MOST_WATCHED),
            wanted: VecDeque::new(),
            making: FxHashMap::default(),
            turn: 0,
            job_began: 0,
            missed_bytes: 0,
            opens: 0,
        }
    }

    /// A file is opened; the copy that this goes by, if any.
    pub fn open(&mut self, ino: InodeId) -> Option<&C> {
        let kept = self.kept.get(&ino);
        let open = self.open.entry(ino).or_insert(Open { count: 0, by_copy: kept.is_some() });
        open.count += 1;
        self.opens += u64::from(open.by_copy);
        kept.filter(|_| open.by_copy).map(|kept| &kept.copy)
    }

    /// The end of one [`Self::open`].
    pub fn release(&mut self, ino: InodeId) {
        let Some(open) = self.open.get_mut(&ino) else { return };
        open.count -= 1;
        if open.count == 0 {
            self.open.remove(&ino);
            self.touch(ino);
        }
    }

    fn touch(&mut self, ino: InodeId) {
        let Some(kept) = self.kept.get_mut(&ino) else { return };
        self.turn += 1;
        self.by_use.remove(&std::mem::replace(&mut kept.used, self.turn));
        self.by_use.insert(self.turn, (ino, self.missed_bytes));
    }

    fn has(&self, ino: InodeId) -> bool {
        self.kept.contains_key(&ino) || self.making.contains_key(&ino)
    }

    /// `len` bytes were read of a sealed file of `size` bytes; whether a copy is wanted because of that.
    pub fn read(&mut self, ino: InodeId, size: u64, len: u64) -> bool {
        if self.has(ino) || size > self.capacity_bytes {
            return false;
        }
        self.missed_bytes += len;
        let read = self.watched.get(ino).map_or(len, |before| before + len);
        let is_wanted = read >= size.div_ceil(2) && self.wanted.len() < MOST_WATCHED;
        self.watched.note(ino, if is_wanted { 0 } else { read });
        self.wanted.extend(is_wanted.then_some((ino, size)));
        is_wanted
    }

    /// The next file that is wanted and that there is room for, which is taken until [`Self::end`].
    pub fn begin(&mut self) -> Option<ToCopy<C>> {
        loop {
            let (ino, size) = self.wanted.pop_front()?;
            let bytes = size.next_multiple_of(BLOCK_BYTES as u64).max(self.capacity_bytes / MOST_FILES);
            if !self.has(ino)
                && let Some(evicted) = self.make_room(bytes)
            {
                self.used_bytes += bytes;
                self.making.insert(ino, bytes);
                return Some(ToCopy { ino, size, evicted });
            }
        }
    }

    /// Gives up as many copies as it takes for so many bytes to be free; none where that cannot be had.
    fn make_room(&mut self, bytes: u64) -> Option<Vec<C>> {
        let patience = self.capacity_bytes.saturating_mul(PATIENCE);
        let idle = self
            .by_use
            .iter()
            .take_while(|(turn, (_, missed))| **turn <= self.job_began || self.missed_bytes - missed >= patience);
        let mut idle = idle.map(|(_, (ino, _))| *ino).filter(|ino| !self.open.contains_key(ino));
        let (mut left, mut victims) = (self.used_bytes, Vec::new());
        while left + bytes > self.capacity_bytes {
            let ino = idle.next()?;
            left -= self.kept.get(&ino)?.bytes;
            victims.push(ino);
        }
        self.used_bytes = left;
        let evicted = victims.iter().filter_map(|ino| self.kept.remove(ino)).map(|kept| {
            self.by_use.remove(&kept.used);
            kept.copy
        });
        Some(evicted.collect())
    }

    /// What [was begun](Self::begin) is whole, or could not be made.
    pub fn end(&mut self, ino: InodeId, copy: Option<C>) {
        let Some(bytes) = self.making.remove(&ino) else { return };
        match copy {
            Some(copy) => drop(self.kept.insert(ino, Kept { copy, bytes, used: 0 })),
            None => self.used_bytes -= bytes,
        }
        self.touch(ino);
    }

    /// A job begins on this node: what is not used from now on makes room.
    pub fn begin_job(&mut self) {
        self.job_began = self.turn;
    }

    /// How much is here, and of how much use it was.
    #[must_use]
    pub fn usage(&self) -> PassthroughStatus {
        let Self { capacity_bytes, used_bytes, opens, .. } = *self;
        PassthroughStatus { capacity_bytes, used_bytes, files: self.kept.len() as u64, opens }
    }
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
