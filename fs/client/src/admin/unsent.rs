//! Finds the nodes whose changes a copy would lack: they have lost their leases, and have not flushed since.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_types::{Cred, FsId, InodeId, SessionId, ShardId, limits};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaReply, ReadOp, SnapshotRead, SnapshotReply};
use forebay_wire::tier::TierError;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::{ClientError, Cluster, Filesystem};

/// How long a copy waits for such nodes. Nothing announces their flush, so it asks at intervals.
const PATIENCE: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_millis(250);
/// The most nodes that an error names.
const NAMED: usize = 10;

impl Cluster {
    /// The sessions of a filesystem's mounts, each with its client and whether it is silent.
    pub async fn mounts(&self, fs: FsId) -> Result<Vec<(SessionId, String, bool)>, ClientError> {
        match self.ask(&ClusterRequest::Mounts(fs)).await? {
            ClusterReply::Mounts(mounts) => Ok(mounts),
            _ => Err(ClientError::UnexpectedReply { what: "Mounts" }),
        }
    }

    /// Waits until no mount is among the sessions that `ask` returns, which are the shards' replies to
    /// [`SnapshotRead::Unsent`]. With `among`, only those sessions count. Returns whether it had to wait. Fails with
    /// [`TierError::Held`], which names `what` and the nodes, if that takes too long.
    pub async fn await_unsent<R>(
        &self,
        fs: FsId,
        what: &str,
        among: Option<&[SessionId]>,
        ask: impl Fn() -> R,
    ) -> Result<bool, ClientError>
    where
        R: Future<Output = Result<Vec<MetaReply>, ClientError>>,
    {
        if self.current_level().await? < Level::NEWEST {
            return Ok(false);
        }
        let (until, mut has_waited) = (Instant::now() + PATIENCE, false);
        loop {
            let mut sessions = BTreeSet::new();
            for reply in ask().await? {
                let reply = if let MetaReply::Snapshot(reply) = reply { Some(*reply) } else { None };
                let Some(SnapshotReply::Unsent(found)) = reply else {
                    return Err(ClientError::UnexpectedReply { what: "Unsent" });
                };
                sessions.extend(found.into_iter().filter(|session| among.is_none_or(|among| among.contains(session))));
            }
            let mounts = if sessions.is_empty() { Vec::new() } else { self.mounts(fs).await? };
            let nodes = BTreeSet::from_iter(mounts.into_iter().filter(|it| sessions.contains(&it.0)).map(|it| it.1));
            let Some(first) = nodes.first().cloned() else { return Ok(has_waited) };
            if Instant::now() >= until {
                let more = if nodes.len() > NAMED { ", ..." } else { "" };
                let map = self.map().await?;
                let name = map.filesystems.iter().find(|entry| entry.id == fs).map_or("FS", |entry| &entry.name);
                let holder = format!(
                    "node {}{more}, which is silent or cannot store its writes, and may have files that it has not sent: \
                     bring it back, or give them up with 'forebay fs forget-node {name} {first}'",
                    Vec::from_iter(nodes.into_iter().take(NAMED)).join(", ")
                );
                return Err(TierError::Held { path: what.to_owned(), holder }.into());
            }
            has_waited = true;
            sleep(INTERVAL).await;
        }
    }
}

impl Filesystem {
    /// Ends the sessions of a node that is silent, which gives up its unsent writes. Returns their number.
    pub async fn forget_node(&self, node: &str) -> Result<u64, ClientError> {
        self.cluster().require_level(Level::NEWEST, "forgetting a node").await?;
        let mut mounts = self.cluster().mounts(self.id()).await?;
        mounts.retain(|(_, client, is_silent)| client == node && *is_silent);
        if mounts.is_empty() {
            return Err(ClusterError::NotFound { what: "silent node".into(), name: node.to_owned() }.into());
        }
        for (session, ..) in &mounts {
            self.fence(*session).await?;
        }
        Ok(mounts.len() as u64)
    }

    /// [`Cluster::await_unsent`] for these inodes. Read them first: that takes the leases from a node which is silent.
    pub async fn await_unsent(
        &self,
        what: &str,
        inodes: &[InodeId],
        among: Option<&[SessionId]>,
    ) -> Result<bool, ClientError> {
        let mut inodes = inodes.to_vec();
        inodes.sort_unstable_by_key(|ino| ino.shard());
        let inodes = &inodes;
        let ask = || async move {
            let mut shards = Vec::new();
            for of_shard in inodes.chunk_by(|one, next| one.shard() == next.shard()) {
                shards.push(unsent_of(self, of_shard[0].shard(), of_shard));
            }
            Ok(try_join_all(shards).await?.concat())
        };
        self.cluster().await_unsent(self.id(), what, among, ask).await
    }
}

async fn unsent_of(fs: &Filesystem, shard: ShardId, inodes: &[InodeId]) -> Result<Vec<MetaReply>, ClientError> {
    let root = &Cred::ROOT;
    let ask = |inodes| fs.shards.read(shard, root, ReadOp::Snapshot(SnapshotRead::Unsent { inodes }));
    let mut replies = Vec::new();
    // Usually the shard has no such session, which one request shows.
    if ask(None).await? != MetaReply::Snapshot(Box::new(SnapshotReply::Unsent(Vec::new()))) {
        for batch in inodes.chunks(limits::INODES_PER_STAT) {
            replies.push(ask(Some(batch.to_vec())).await?);
        }
    }
    Ok(replies)
}
