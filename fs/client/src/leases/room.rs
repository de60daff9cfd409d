//! A client believes no more than [`ClientOptions::most_leases`](crate::ClientOptions::most_leases) inodes for long: it offers the oldest
//! to their leaders, which ask for them, and they are [given back](super::giving) as any other.
//!
//! A lease is taken sooner than it is given back. So what nobody has asked for yet is told [ahead](Ahead) only while there is room for it.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_cache::Old;
use forebay_net::call_lease;
use forebay_types::ShardId;
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use futures::future::join_all;

use super::{POLL_PAUSE, POLL_SLACK};
use crate::filesystem::Filesystem;

/// This part of all is made room of each time, as all have to be looked at for that.
const PART: usize = 16;
/// With this part too many, making room is far behind.
const FAR_BEHIND: usize = 4;
/// Inodes offered together: others who need one of them wait until it is its turn.
const OFFERED_AT_ONCE: usize = 1024;
/// Longest wait for what was offered to be asked for. What was not is offered again.
const ASKED_WITHIN: Duration = Duration::from_secs(2);

/// What is told before anybody wants it, and comes with a lease of each file.
#[derive(Clone, Copy)]
pub(crate) enum Ahead {
    /// Attributes that are likely to be wanted: room is made for them, unless that is far behind.
    Likely,
    /// Those of the later pages of a listing, so many: most who list a large directory want only names, so nothing has to go for them.
    Listed(u32),
}

impl Ahead {
    /// Whether a client has room for it that has so many leases, and should have so many at most.
    fn fits(self, leases: usize, most: usize) -> bool {
        match self {
            Self::Likely => leases <= most.saturating_add(most / FAR_BEHIND),
            Self::Listed(count) => leases + count as usize <= most,
        }
    }
}

impl Filesystem {
    /// Whether there is room for that.
    pub(crate) fn has_room(&self, ahead: Ahead) -> bool {
        ahead.fits(self.leases(), self.shards.leases.most)
    }

    /// How many inodes are believed.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.shards.leases.lock().len()
    }

    /// Makes room whenever there are too many leases, for ever.
    pub(crate) async fn keep_leases_few(self) {
        let leases = &self.shards.leases;
        loop {
            if self.leases() <= leases.most {
                leases.crowded.notified().await;
                continue;
            }
            let oldest = {
                let core = leases.lock();
                core.oldest(core.len().div_ceil(PART), leases.now())
            };
            let mut has_made_room = false;
            for some in oldest.chunks(OFFERED_AT_ONCE) {
                let mut by_shard: BTreeMap<ShardId, Vec<Old>> = BTreeMap::new();
                for old in some.iter().filter(|old| leases.lock().is_old(old)) {
                    by_shard.entry(old.ino.shard()).or_default().push(*old);
                }
                let offers = by_shard.into_iter().map(|(shard, old)| self.offer(shard, old));
                has_made_room |= join_all(offers).await.contains(&Some(()));
            }
            if !has_made_room {
                // Nobody announces when a leader can be reached again.
                tokio::time::sleep(POLL_PAUSE).await;
            }
        }
    }

    /// Offers leases to a shard's leader, and waits until they are being given back. `None` where they are not.
    async fn offer(&self, shard: ShardId, mut old: Vec<Old>) -> Option<()> {
        let (leases, cluster) = (&self.shards.leases, &self.shards.cluster);
        let peer = cluster.peer(&cluster.leader(&*cluster.known_map()?, shard)?.address);
        let (number, inodes) = (leases.lock().number(shard), old.iter().map(|old| old.ino).collect());
        let request = LeaseRequest::Offer { session: self.session(), shard, number, fs: self.id(), inodes };
        // Polls find out who leads, where this one does not.
        call_lease(&peer, &request, POLL_SLACK).await.ok().filter(|reply| *reply == LeaseReply::Done)?;
        let asked = async {
            loop {
                let given = leases.given.notified();
                while old.pop_if(|old| !leases.lock().is_old(old)).is_some() {}
                if old.is_empty() {
                    return;
                }
                given.await;
            }
        };
        tokio::time::timeout(ASKED_WITHIN, asked).await.ok()
    }
}

#[cfg(test)]
#[path = "room_tests.rs"]
mod tests;
