//! The guards that a request keeps until its reply. Most requests have one or none, so the list takes no lock.
#![allow(unsafe_code, reason = "a list of boxes behind an atomic pointer")]

use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering::SeqCst};

struct Node {
    _guard: Box<dyn Send>,
    next: *mut Node,
}

/// Owns its nodes. A thread reaches them only by taking the whole list, so their guards need not be `Sync`.
#[derive(Default)]
pub(super) struct Guards(AtomicPtr<Node>);

impl Guards {
    pub fn add(&self, guard: Box<dyn Send>) {
        let node = Box::into_raw(Box::new(Node { _guard: guard, next: null_mut() }));
        self.0.update(SeqCst, SeqCst, |first| {
            // SAFETY: the node is live, and no other thread can reach it before this update succeeds.
            unsafe { (*node).next = first };
            node
        });
    }

    /// Drops the guards, oldest first.
    pub fn clear(&self) {
        if self.0.load(SeqCst).is_null() {
            return;
        }
        let (mut next, mut nodes) = (self.0.swap(null_mut(), SeqCst), Vec::new());
        while !next.is_null() {
            // SAFETY: `add` has made the node from a box, and the swap has given the list to this thread alone.
            let node = unsafe { Box::from_raw(next) };
            next = node.next;
            nodes.push(node);
        }
        nodes.into_iter().rev().for_each(drop);
    }
}

impl Drop for Guards {
    fn drop(&mut self) {
        self.clear();
    }
}
