//! The requests and long polls that wait for a shard's lease table to change, by what they wait for.
//!
//! A waiter registers under the same lock under which it has looked at the table, so it misses no change. It is woken
//! once, and then looks and registers again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use forebay_meta::News;
use forebay_types::{FsId, InodeId, SessionId};
use tokio::sync::Notify;

/// What a waiter waits for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Topic {
    /// A revocation for the session, or the end of its registration.
    Session(SessionId),
    /// A change in the leases or claims of an inode.
    Inode((FsId, InodeId)),
    /// Any change.
    Any,
}

#[derive(Default)]
pub(super) struct Waiters(HashMap<Topic, Vec<Weak<Notify>>>);

impl Waiters {
    pub fn add(&mut self, topic: Topic, waiter: &Arc<Notify>) {
        self.0.entry(topic).or_default().push(Arc::downgrade(waiter));
    }

    pub fn wake(&mut self, topic: Topic) {
        self.0
            .remove(&topic)
            .into_iter()
            .flatten()
            .filter_map(|waiter| waiter.upgrade())
            .for_each(|waiter| waiter.notify_one());
    }

    /// Wakes those whom the news concern.
    pub fn tell(&mut self, news: &News) {
        if news.sessions.is_empty() && news.inodes.is_empty() {
            return;
        }
        news.sessions.iter().for_each(|session| self.wake(Topic::Session(*session)));
        news.inodes.iter().for_each(|inode| self.wake(Topic::Inode(*inode)));
        self.wake(Topic::Any);
    }

    pub fn wake_all(&mut self) {
        let topics: Vec<Topic> = self.0.keys().copied().collect();
        topics.into_iter().for_each(|topic| self.wake(topic));
    }

    /// Forgets the waiters that have timed out, or were woken for another topic.
    pub fn prune(&mut self) {
        self.0.retain(|_, waiters| {
            waiters.retain(|waiter| waiter.strong_count() > 0);
            !waiters.is_empty()
        });
    }
}
