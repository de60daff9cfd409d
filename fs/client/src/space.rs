//! Free space and usage (`statfs`).

pub(crate) mod freed;
mod quotas;
pub(crate) mod reserved;

use std::sync::Arc;
use std::time::Duration;

use forebay_types::{Cred, Errno, InodeId, Owner, Space, Statfs, limits};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::details::DriveSpace;
use forebay_wire::meta::{FsckRead, FsckReply, MetaCall, MetaReply, ReadOp};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::file::Files;
use crate::namespace::reader::NamespaceReader;
use crate::shard::Shards;

/// How long free space is cached. Many programs call `statfs` on every open (MPI-IO does, to detect the filesystem
/// type), and it queries all shards and the cluster group. Hosts report drive usage no more often than this.
const SPACE_TTL: Duration = Duration::from_secs(1);

/// Recent results, each with its time.
#[derive(Default)]
pub(crate) struct CachedSpace {
    statfs: Mutex<Option<(Instant, Statfs)>>,
    /// The last inode that `statfs` was called for, and the directory whose quota it is charged to.
    quota_dir: Mutex<Option<(Instant, InodeId, Option<InodeId>)>>,
    /// The unreserved bytes of the drives, less this client's small reservations since.
    unreserved: Mutex<Option<(Instant, u64)>>,
    is_freeing: Mutex<Option<(Instant, bool)>>,
}

impl CachedSpace {
    /// Whether the hosts are about to erase deleted data. A shard that does not answer soon counts as having none.
    pub(crate) async fn is_being_freed(&self, shards: &Shards) -> bool {
        // Concurrent callers share one query.
        let mut known = self.is_freeing.lock().await;
        if let Some((at, is_freeing)) = *known
            && at.elapsed() < SPACE_TTL
        {
            return is_freeing;
        }
        let Ok(map) = shards.cluster.map().await else { return false };
        let ask = |shard| {
            let op = ReadOp::Fsck(FsckRead::FreesSpace);
            let call = MetaCall::Read { fs: shards.fs, session: shards.session.id(), cred: Cred::ROOT, op };
            shards.call_in(RetryBudget::new(5 * SPACE_TTL), shard, call, None)
        };
        let answers = futures::future::join_all(map.shards.iter().map(|shard| ask(shard.id))).await;
        let is_freeing = answers
            .into_iter()
            .flatten()
            .any(|answer| matches!(answer.reply, MetaReply::Fsck(reply) if *reply == FsckReply::FreesSpace(true)));
        *known = Some((Instant::now(), is_freeing));
        is_freeing
    }
}

/// Measures a filesystem's free space.
pub(crate) struct SpaceMeter {
    pub shards: Shards,
    pub files: Arc<Files>,
    pub names: Arc<NamespaceReader>,
    pub cached_space: Arc<CachedSpace>,
    pub unreserved: Arc<reserved::Unreserved>,
}

impl SpaceMeter {
    /// [`Self::statfs`], from the cache if a recent result exists.
    pub async fn latest_space(&self) -> Result<Statfs, ClientError> {
        // Concurrent callers share one query.
        let mut known = self.cached_space.statfs.lock().await;
        if let Some((at, space)) = *known
            && at.elapsed() < SPACE_TTL
        {
            return Ok(space);
        }
        let space = self.statfs().await?;
        *known = Some((Instant::now(), space));
        Ok(space)
    }

    /// The directory whose quota an inode is charged to, from the cache if a recent result exists.
    pub async fn latest_quota_dir(&self, ino: InodeId) -> Result<Option<InodeId>, ClientError> {
        let known = *self.cached_space.quota_dir.lock().await;
        if let Some((_, _, dir)) = known.filter(|(at, of, _)| *of == ino && at.elapsed() < SPACE_TTL) {
            return Ok(dir);
        }
        let dir = match self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::QuotaDir { ino }).await {
            Ok(MetaReply::QuotaDir(dir)) => dir,
            // An unlinked open file: the directory that it is charged to is no longer known.
            Err(ClientError::Posix(Errno::NoEntry)) => None,
            Ok(_) => return Err(ClientError::UnexpectedReply { what: "QuotaDir" }),
            Err(error) => return Err(error),
        };
        *self.cached_space.quota_dir.lock().await = Some((Instant::now(), ino, dir));
        Ok(dir)
    }

    pub async fn statfs(&self) -> Result<Statfs, ClientError> {
        let ((mut space, usage), capacity) = futures::try_join!(self.unreserved_space(), self.shards.capacity())?;
        if let Some(capacity) = capacity {
            let used = self.shards.quota_usage(&[Owner::FILESYSTEM]).await?.first().map_or(0, |(used, _)| used.bytes);
            space.total_bytes = space.total_bytes.min(capacity);
            space.free_bytes = space.free_bytes.min(capacity.saturating_sub(used));
        }
        Ok(Statfs { used_inodes: usage.inodes, saved_bytes: usage.saved_bytes, ..space })
    }

    /// The space of the drives less what `fallocate` has reserved in any filesystem, and this filesystem's usage.
    pub async fn unreserved_space(&self) -> Result<(Statfs, Space), ClientError> {
        let (space, (usage, reserved)) = futures::try_join!(self.space(), self.usage_and_reserved())?;
        Ok((Statfs { free_bytes: space.free_bytes.saturating_sub(reserved), ..space }, usage))
    }

    /// The unreserved bytes for a small reservation of `len` bytes. While there are plenty, they come from a recent
    /// result, from which `len` is then deducted.
    pub async fn draw_unreserved(&self, len: u64) -> Result<u64, ClientError> {
        // Concurrent callers share one query.
        let mut known = self.cached_space.unreserved.lock().await;
        let (at, free) = match *known {
            Some((at, free)) if at.elapsed() < SPACE_TTL && free >= limits::LOGGED_RESERVE_FREE_BYTES => (at, free),
            _ => {
                let free = self.unreserved_space().await?.0.free_bytes;
                (Instant::now(), free)
            }
        };
        *known = Some((at, free.saturating_sub(len)));
        Ok(free)
    }

    /// Makes the next `statfs` ask again after a reservation. Unless that was [drawn](Self::draw_unreserved), the next
    /// small reservation asks again too.
    pub async fn forget_space(&self, was_drawn: bool) {
        *self.cached_space.statfs.lock().await = None;
        if !was_drawn {
            *self.cached_space.unreserved.lock().await = None;
        }
    }

    pub async fn usage(&self) -> Result<Space, ClientError> {
        Ok(self.usage_and_reserved().await?.0)
    }

    async fn usage_and_reserved(&self) -> Result<(Space, u64), ClientError> {
        let map = self.shards.cluster.map().await?;
        let root = Cred::ROOT;
        let parts = map.shards.iter().map(|shard| self.shards.read(shard.id, &root, ReadOp::Statfs));
        let (mut sum, mut reserved) = (Space::default(), 0_u64);
        for part in futures::future::try_join_all(parts).await? {
            let MetaReply::Statfs(part) = part else { return Err(ClientError::UnexpectedReply { what: "Statfs" }) };
            reserved = reserved.saturating_add(part.free_bytes);
            let part = Space { saved_bytes: part.saved_bytes, ..Space::new(part.total_bytes, part.used_inodes) };
            sum = sum.plus(part);
        }
        Ok((sum, reserved))
    }

    /// The space of the hot drives. Waits until half of them have reported to a new leader of the cluster group.
    pub async fn space(&self) -> Result<Statfs, ClientError> {
        let (cluster, mut attempts) = (&self.shards.cluster, self.shards.cluster.retry_budget());
        loop {
            let ClusterReply::Space(space) = cluster.ask(&ClusterRequest::Space).await? else {
                return Err(ClientError::UnexpectedReply { what: "Space" });
            };
            match space {
                Some(DriveSpace { total_bytes, free_bytes }) => {
                    return Ok(Statfs { total_bytes, free_bytes, ..Statfs::default() });
                }
                None => attempts.pause("most drives have not reported to the cluster group").await?,
            }
        }
    }
}
