//! Splits tables by inode number or by another key, so that threads that work on different files rarely meet.

use std::hash::{Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_types::{InodeId, limits};
use rustc_hash::FxHasher;

const PARTS: usize = 32;

/// Keeps neighbours out of each other's cache lines, which processors fetch in pairs.
#[derive(Default, Debug)]
#[repr(align(128))]
struct Part<T>(T);

/// A fixed number of `T`, of which each inode always uses the same one.
#[derive(Debug)]
pub struct ByInode<T>(Box<[Part<T>]>);

impl<T: Default> Default for ByInode<T> {
    fn default() -> Self {
        Self((0..PARTS).map(|_| Part::default()).collect())
    }
}

impl<T> ByInode<T> {
    /// The part that an inode uses.
    pub fn of(&self, ino: InodeId) -> &T {
        // The low bits name the metadata shard, which all files of a directory share.
        let number = ino.0 ^ (ino.0 >> limits::SHARD_BITS);
        &self.0[number as usize % PARTS].0
    }

    /// All parts, in a fixed order.
    pub fn parts(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|part| &part.0)
    }
}

impl<T> ByInode<Mutex<T>> {
    /// Locks the part that an inode uses. Hold one part at a time, because two inodes may share theirs.
    pub fn lock(&self, ino: InodeId) -> MutexGuard<'_, T> {
        self.of(ino).lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A fixed number of `T`, of which each key, such as a stripe, always uses the same one.
#[derive(Default, Debug)]
pub struct ByKey<T>(ByInode<T>);

impl<T> ByKey<T> {
    /// The part that a key uses.
    pub fn of(&self, key: &impl Hash) -> &T {
        let mut hasher = FxHasher::default();
        key.hash(&mut hasher);
        let hash = hasher.finish();
        &self.0.0[(hash ^ (hash >> 32)) as usize % PARTS].0
    }

    /// All parts, in a fixed order.
    pub fn parts(&self) -> impl Iterator<Item = &T> {
        self.0.parts()
    }
}

impl<T> ByKey<Mutex<T>> {
    /// Locks the part that a key uses. Hold one part at a time, because two keys may share theirs.
    pub fn lock(&self, key: &impl Hash) -> MutexGuard<'_, T> {
        self.of(key).lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "by_inode_tests.rs"]
mod tests;
