//! Shares a limited number of connections, so that no caller can take all of them.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A caller gets a slot only while it holds fewer than are free. So it leaves half of what the others have left.
pub(super) struct Slots<K>(Mutex<State<K>>);

struct State<K> {
    free: usize,
    held: HashMap<K, usize>,
}

/// Frees its slot when dropped.
pub(super) struct Slot<K: Copy + Eq + Hash> {
    slots: Arc<Slots<K>>,
    caller: K,
}

impl<K: Copy + Eq + Hash> Slots<K> {
    pub fn new(free: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { free, held: HashMap::new() })))
    }

    pub fn take(self: &Arc<Self>, caller: K) -> Option<Slot<K>> {
        let mut state = self.lock();
        if state.held.get(&caller).copied().unwrap_or(0) >= state.free {
            return None;
        }
        state.free -= 1;
        *state.held.entry(caller).or_default() += 1;
        Some(Slot { slots: self.clone(), caller })
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Copy + Eq + Hash> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut state = self.slots.lock();
        state.free += 1;
        if let Some(held) = state.held.remove(&self.caller).filter(|held| *held > 1) {
            state.held.insert(self.caller, held - 1);
        }
    }
}

#[cfg(test)]
#[path = "slots_tests.rs"]
mod tests;
