//! A bounded map of recently inserted items.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// A map that evicts its oldest key when it is full.
#[derive(Debug)]
pub(crate) struct RecentMap<K, T> {
    most: usize,
    items: HashMap<K, T>,
    /// Keys, oldest first. May include keys that were removed since.
    order: VecDeque<K>,
}

impl<K: Copy + Eq + Hash, T> RecentMap<K, T> {
    /// Creates a map of at most `most` items.
    pub fn new(most: usize) -> Self {
        Self { most, items: HashMap::new(), order: VecDeque::new() }
    }

    /// Inserts an item and returns whether the key was already present.
    pub fn note(&mut self, key: K, thing: T) -> bool {
        if self.items.insert(key, thing).is_some() {
            return true;
        }
        self.order.push_back(key);
        if self.order.len() > self.most
            && let Some(oldest) = self.order.pop_front()
        {
            self.items.remove(&oldest);
        }
        false
    }

    pub fn get(&self, key: K) -> Option<&T> {
        self.items.get(&key)
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut T> {
        self.items.get_mut(&key)
    }

    pub fn forget(&mut self, key: K) -> Option<T> {
        self.items.remove(&key)
    }
}

#[cfg(test)]
#[path = "recent_map_tests.rs"]
mod tests;
