//! Replaces a metadata store that is damaged or missing with an empty one, which the shards' leaders then fill.
//!
//! The old store may have acknowledged entries and given votes. So this needs a majority of every group without this
//! host, and the new replicas do not vote until their logs are as long as the longest of those.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use forebay_client::{ClientOptions, Cluster};
use forebay_consensus::StoredLog;
use forebay_env::Durability;
use forebay_net::{Role, call_cluster};
use forebay_storage::drive;
use forebay_storage::kv::OpenError;
use forebay_types::HostId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use forebay_wire::recovery::{RecoveryStep, StoredReplica};

use super::{HostConfig, HostError, Inner, identity, store};
use crate::drives::found::RECOVERY_FILE;

/// The file with the hosts' addresses, one per line.
const PEERS: &str = "peers";
/// The file that marks the store as damaged until it is replaced. It holds the error.
const MARK: &str = "meta-is-damaged";
/// The directory that keeps the last damaged store.
pub(super) const DAMAGED: &str = "meta.damaged";
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// What the other hosts know.
struct Survey {
    me: HostId,
    map: ClusterMap,
    level: Level,
    replicas: Vec<StoredReplica>,
}

async fn survey(config: &HostConfig) -> anyhow::Result<Survey> {
    let peers = std::fs::read_to_string(config.dir.join(PEERS)).context("the other hosts' addresses are unknown")?;
    let (seeds, options) = (peers.split_whitespace().map(String::from).collect(), ClientOptions::default());
    let cluster = Cluster::new(seeds, config.key.clone(), Role::Host, config.name.as_str(), options);
    let found = async { anyhow::Ok((cluster.current_map().await?, cluster.current_level().await?)) };
    let (map, level) = tokio::time::timeout(TIMEOUT, found).await.context("the cluster does not respond")??;
    level.require(Level::SERVING, "a new store")?;
    let me = map.host_named(&config.name).context("the cluster has no host of this name")?.id;
    let mut drives = config.drives.iter().filter_map(|spec| drive::inspect(&spec.path).ok());
    let is_mine = |uuid| map.drives.iter().any(|drive| (drive.host, drive.uuid) == (me, uuid));
    ensure!(drives.any(|there| is_mine(there.drive)), "none of the host's drives is here");

    let (mut replicas, request) = (Vec::new(), ClusterRequest::Recover(RecoveryStep::Inspect));
    for host in &map.hosts {
        if host.id != me
            && !host.is_lost()
            && let Ok(ClusterReply::Replicas(found)) =
                call_cluster(&cluster.peer(&host.address), &request, TIMEOUT).await
        {
            replicas.extend(found.into_iter().map(|replica| (host.id, replica)));
        }
    }
    for shard in &map.shards {
        let copies = || replicas.iter().filter(|(_, replica)| replica.shard == shard.id);
        let newest = copies().map(|(_, replica)| replica).max_by_key(|it| (it.last.term, it.last.index));
        let voters = newest.map_or(&[][..], |replica| &replica.voters);
        let found = copies().filter(|(host, _)| voters.contains(host)).count();
        ensure!(2 * found > voters.len(), "the other hosts are no majority of {}", shard.id);
    }
    Ok(Survey { me, map: (*map).clone(), level, replicas: replicas.into_iter().map(|(_, replica)| replica).collect() })
}

fn create(dir: &Path, Survey { me, map, level, replicas }: &Survey) -> anyhow::Result<()> {
    // With the mark, the next start repeats this after a crash.
    std::fs::File::options().create(true).append(true).open(dir.join(MARK))?;
    if dir.join(DAMAGED).exists() {
        std::fs::remove_dir_all(dir.join(DAMAGED))?;
    }
    if dir.join("meta").exists() {
        std::fs::rename(dir.join("meta"), dir.join(DAMAGED)).context("cannot move the store aside")?;
    }
    let kv = store::open(dir)?;
    store::migrate(&*kv, *level)?;
    let mut batch = identity::membership_batch(*me, map);
    store::put_cluster_level(&mut batch, *level);
    for shard in &map.shards {
        let copies = replicas.iter().filter(|replica| replica.shard == shard.id);
        let (term, floor) = copies.fold((0, 0), |(term, floor), it| (it.term.max(term), it.last.index.max(floor)));
        StoredLog::open(kv.clone(), shard.id)?.forget(&mut batch, term, floor)?;
    }
    store::write(&*kv, batch, Durability::Flushed)?;
    Ok(std::fs::remove_file(dir.join(MARK))?)
}

/// Marks the store for replacement if damage has kept the host from starting. Returns whether the mark is new.
pub(crate) fn mark_if_damaged(dir: &Path, error: &HostError) -> bool {
    matches!(error, HostError::Damaged(_) | HostError::Open(OpenError::Damaged { .. })) && mark(dir, &error.to_string())
}

fn mark(dir: &Path, error: &str) -> bool {
    !dir.join(MARK).exists() && std::fs::write(dir.join(MARK), error).is_ok()
}

/// Replaces the store if it is marked or missing. If that is not safe, the host tries the store as it is.
pub async fn replace_if_needed(config: &HostConfig) {
    let exists = |name| config.dir.join(name).exists();
    let is_missing = exists(PEERS) && !exists("meta/CURRENT");
    if exists(RECOVERY_FILE) || !(is_missing || exists(MARK)) {
        return;
    }
    match survey(config).await.and_then(|survey| create(&config.dir, &survey)) {
        Ok(()) => tracing::warn!("the metadata store was damaged or missing, and is copied from the other hosts"),
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "cannot replace the damaged or missing metadata store");
            // Opening a missing store creates one, after which the next start would not know.
            let _ = std::fs::File::options().create(true).append(true).open(config.dir.join(MARK));
        }
    }
}

impl Inner {
    /// Keeps the hosts' addresses outside the store. Returns once the store is damaged and a restart can replace it.
    pub(super) async fn store_damaged(&self) {
        let (dir, mut written) = (&self.config.dir, String::new());
        // The store has opened.
        let _ = std::fs::remove_file(dir.join(MARK));
        loop {
            if let Some(member) = self.member() {
                let peers: String = member.map.get().hosts.iter().map(|host| host.address.clone() + "\n").collect();
                if peers != written && tokio::fs::write(dir.join(PEERS), &peers).await.is_ok() {
                    written = peers;
                }
                if let Some(failure) = member.metadata.failure().filter(|_| self.kv.is_damaged())
                    && survey(&self.config).await.is_ok()
                    && mark(dir, &failure)
                {
                    return;
                }
            }
            // Nothing announces that the other hosts are a majority again.
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
