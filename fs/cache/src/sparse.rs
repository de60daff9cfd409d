//! A mutex for a table that is empty most of the time, and that every request has to check.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_types::InodeId;

use crate::ByInode;

/// The content of a [`SparseMutex`]. Its default must be empty.
pub trait Table {
    /// Whether every [`SparseMutex::if_used`] would find nothing in it.
    fn is_empty(&self) -> bool;
}

macro_rules! tables {
    ($($name:ident<$($parameter:ident),*>),*) => {
        $(impl<$($parameter),*> Table for $name<$($parameter),*> {
            fn is_empty(&self) -> bool {
                Self::is_empty(self)
            }
        })*
    };
}
tables!(HashMap<K, V, S>, BTreeMap<K, V>, BTreeSet<T>, Vec<T>, VecDeque<T>);

/// A mutex that a search skips while its table is empty and unlocked. The search then happens at that instant, in the
/// same order with all other locks and sequentially consistent atomics as if it had taken the lock.
#[derive(Default, Debug)]
pub struct SparseMutex<T> {
    table: Mutex<T>,
    /// Changes only under the lock.
    is_used: AtomicBool,
}

/// The lock of a [`SparseMutex`].
pub struct SparseGuard<'a, T: Table> {
    table: MutexGuard<'a, T>,
    is_used: &'a AtomicBool,
}

impl<T: Table> SparseMutex<T> {
    pub fn lock(&self) -> SparseGuard<'_, T> {
        self.guard(self.table.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Takes the lock if that needs no wait.
    pub fn try_lock(&self) -> Option<SparseGuard<'_, T>> {
        self.table.try_lock().ok().map(|table| self.guard(table))
    }

    fn guard<'a>(&'a self, table: MutexGuard<'a, T>) -> SparseGuard<'a, T> {
        if !self.is_used.load(SeqCst) {
            self.is_used.store(true, SeqCst);
        }
        SparseGuard { table, is_used: &self.is_used }
    }

    /// Runs `search` under the lock. For an empty table, returns the default without either.
    pub fn if_used<R: Default>(&self, search: impl FnOnce(&mut T) -> R) -> R {
        if self.is_used.load(SeqCst) { search(&mut self.lock()) } else { R::default() }
    }
}

impl<T: Table> ByInode<SparseMutex<T>> {
    /// Locks the part that an inode uses. Hold one part at a time, because two inodes may share theirs.
    pub fn lock(&self, ino: InodeId) -> SparseGuard<'_, T> {
        self.of(ino).lock()
    }
}

impl<T: Table> Deref for SparseGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.table
    }
}

impl<T: Table> DerefMut for SparseGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.table
    }
}

impl<T: Table> Drop for SparseGuard<'_, T> {
    fn drop(&mut self) {
        if self.table.is_empty() {
            self.is_used.store(false, SeqCst);
        }
    }
}

#[cfg(test)]
#[path = "sparse_tests.rs"]
mod tests;
