//! Reports which sessions and inodes a call has affected, and which inodes it has to wait for.

use std::collections::BTreeSet;

use forebay_types::SessionId;
use forebay_wire::lease::leased_inode;

use super::{Inode, LeaseTable};

/// What has happened in a lease table since [`LeaseTable::take_news`] was last called.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct News {
    /// The sessions that have a new revocation or have lost their registration, so that their polls must return.
    pub sessions: BTreeSet<SessionId>,
    /// The inodes whose waiting requests may be able to go on.
    pub inodes: BTreeSet<Inode>,
    /// The inodes that a call could not go on with. Each will appear in `inodes` when its state changes, unless only a
    /// [TTL](LeaseTable::next_end) is in the way. A request that waits without an obstacle must retry after any news.
    pub obstacles: Vec<Inode>,
    /// The number of leases that were evicted.
    pub evictions: u64,
}

impl LeaseTable {
    /// Makes the table collect news. The caller must take them after each call.
    #[must_use]
    pub fn with_news(self) -> Self {
        Self { news: Some(News::default()), ..self }
    }

    /// Returns the news, and starts over.
    pub fn take_news(&mut self) -> News {
        self.news.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn note_session(&mut self, session: SessionId) {
        if let Some(news) = &mut self.news {
            news.sessions.insert(session);
        }
    }

    pub(super) fn note_inode(&mut self, (fs, key): Inode) {
        if let Some(news) = &mut self.news {
            news.inodes.insert((fs, leased_inode(key)));
        }
    }

    pub(super) fn note_obstacle(&mut self, (fs, key): Inode) {
        if let Some(news) = &mut self.news {
            news.obstacles.push((fs, leased_inode(key)));
        }
    }
}
