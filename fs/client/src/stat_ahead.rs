//! Attributes that are asked for before anybody wants them: the core ([`StatAhead`]) says whose, here their shards are asked.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{Missed, StatAhead};
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::{MetaCall, ReadOp};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Attempts;
use crate::filesystem::Filesystem;
use crate::leases::Ahead;

/// Longest wait for many files at once: who wants one of them asks for it alone then.
const WAIT: Duration = Duration::from_secs(1);

/// The core, for all tasks.
#[derive(Default)]
pub(crate) struct Stats {
    core: Mutex<StatAhead>,
    /// Some were asked for.
    news: Notify,
}

impl Stats {
    pub fn lock(&self) -> MutexGuard<'_, StatAhead> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// Attributes of an inode, where they are asked for together with others; `None` where it is to be asked for alone.
    pub(crate) async fn stat_with_others(&self, ino: InodeId) -> Option<Attr> {
        if !self.has_room(Ahead::Likely) {
            return None;
        }
        let until = Instant::now() + WAIT;
        loop {
            // Before looking: no news are missed.
            let news = self.stats.news.notified();
            let missed = self.stats.lock().missed(ino);
            match missed {
                Missed::Alone => return self.shards.leases.attr(ino),
                Missed::UnderWay => timeout_at(until, news).await.ok()?,
                // Others wait for it too, so it is carried out whoever stops waiting.
                Missed::Ask(all) => drop(tokio::spawn(self.clone().stat_ahead(all))),
            }
        }
    }

    async fn stat_ahead(self, inodes: Vec<InodeId>) {
        let Some(shard) = inodes.first().map(|ino| ino.shard()) else { return };
        let leases = &self.shards.leases;
        // Of what is delegated to this client its shard may know less.
        let is_unknown = |ino: &InodeId| leases.attr(*ino).is_none() && !leases.delegations.is_gone(*ino);
        let unknown: Vec<InodeId> = inodes.iter().copied().filter(is_unknown).collect();
        let op = ReadOp::GetAttrs { inodes: unknown };
        let call = MetaCall::Read { fs: self.id(), session: self.session(), cred: Cred::ROOT, op };
        // What it tells is in its grants.
        if let Err(error) = self.shards.call_in(Attempts::once(WAIT), shard, call, None).await {
            tracing::debug!(%shard, %error, "attributes were not told ahead");
        }
        self.stats.lock().ended(&inodes);
        self.stats.news.notify_waiters();
    }
}
