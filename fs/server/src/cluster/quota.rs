//! Distributes quota budgets among the shards. Runs on the leader of shard 0, which stores the quota definitions.
//!
//! In each round the leader collects every shard's usage for each owner that has a quota, and sends the shards their
//! new budgets ([`forebay_meta::decide`]). Each decision names its predecessor, so if two hosts briefly both act as
//! leader, one of them is rejected. A shard that does not reply keeps its budget.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_meta::{Decision, decide};
use forebay_types::{Errno, FsId, InodeId, Owner, ShardId, Space, Timestamp, limits};
use forebay_wire::meta::{Budget, OwnerUsage, QuotaChange, QuotaState};

use crate::host::Member;

/// Time between rounds.
const INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a request to a shard. If its leader has died, the next round retries.
const TIMEOUT: Duration = Duration::from_secs(2);

type Usage = BTreeMap<ShardId, OwnerUsage>;

/// The session and the collected usage for one filesystem's quotas.
struct QuotaDistributor {
    fs: Filesystem,
    /// The usage that each shard reported last.
    usage: BTreeMap<Owner, Usage>,
    /// For a removed directory, a snapshot from which a restore could bring it back.
    restorable: BTreeMap<InodeId, FsId>,
}

impl Drop for QuotaDistributor {
    fn drop(&mut self) {
        let fs = self.fs.clone();
        tokio::spawn(async move { fs.abandon().await });
    }
}

impl Member {
    /// Background task that distributes quota budgets while this host leads shard 0.
    pub(crate) async fn share_quotas(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut sharing: BTreeMap<FsId, QuotaDistributor> = BTreeMap::new();
        loop {
            timer.tick().await;
            let mut quotas: BTreeMap<FsId, Vec<QuotaState>> = BTreeMap::new();
            match self.metadata.read_led(ShardId(0), |shard| shard.quotas()).await {
                Some(Ok(all)) => all.into_iter().for_each(|(fs, state)| quotas.entry(fs).or_default().push(state)),
                Some(Err(error)) => tracing::error!(%error, "quotas cannot be read"),
                None => {}
            }
            if self.metadata.leads(ShardId(0)).is_some() {
                self.apply_capacities(&quotas).await;
            }
            sharing.retain(|fs, _| quotas.contains_key(fs));
            let mut capacities = Vec::new();
            for (fs, states) in quotas {
                if let Err(error) = self.share_quotas_of(&mut sharing, fs, &states).await {
                    tracing::debug!(%fs, %error, "quota distribution postponed to the next round");
                    // Its session may have ended.
                    sharing.remove(&fs);
                } else if let Some(state) = states.iter().find(|state| state.owner == Owner::FILESYSTEM) {
                    let used = sharing.get(&fs).and_then(|sharing| sharing.usage.get(&state.owner)).map(total);
                    let capacity = state.quota.and_then(|quota| quota.hard.bytes);
                    capacities.extend(capacity.zip(used).map(|(capacity, used)| (fs, capacity, used.bytes)));
                }
            }
            self.capacities.send_replace(capacities);
        }
    }

    /// Makes the capacity that an organization has given a filesystem its quota, also after a clone or a restore.
    async fn apply_capacities(&self, quotas: &BTreeMap<FsId, Vec<QuotaState>>) {
        let (policy, map) = (self.access.policy(), self.map.get());
        for entry in map.filesystems.iter().filter(|fs| !fs.is_being_deleted() && !fs.is_being_restored()) {
            let Some(wanted) = policy.filesystem(entry.id).and_then(|fs| fs.ownership.capacity_bytes) else { continue };
            let state = quotas.get(&entry.id).into_iter().flatten().find(|state| state.owner == Owner::FILESYSTEM);
            if state.and_then(|state| state.quota?.hard.bytes) == Some(wanted) {
                continue;
            }
            let set = async {
                // An administrator may have changed both the record and the quota since this host got its policy.
                self.client.current_map().await?;
                if self
                    .client
                    .access_policy()
                    .await?
                    .filesystem(entry.id)
                    .is_none_or(|fs| fs.ownership.capacity_bytes != Some(wanted))
                {
                    return Ok(());
                }
                let fs = Filesystem::mount(&self.client, &entry.name, "quotas").await?;
                let session = QuotaDistributor { fs, usage: BTreeMap::new(), restorable: BTreeMap::new() };
                if session.fs.id() == entry.id { session.fs.quota().set_capacity(Some(wanted)).await } else { Ok(()) }
            };
            if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, set).await {
                tracing::debug!(fs = %entry.id, %error, "the capacity is postponed to the next round");
            }
        }
    }

    async fn share_quotas_of(
        &self,
        sharing: &mut BTreeMap<FsId, QuotaDistributor>,
        id: FsId,
        states: &[QuotaState],
    ) -> Result<(), ClientError> {
        let sharing = match sharing.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let map = self.client.map().await?;
                let Some(entry) = map.filesystems.iter().find(|fs| fs.id == id) else { return Ok(()) };
                let fs = Filesystem::mount(&self.client, &entry.name, "quotas").await?;
                new.insert(QuotaDistributor { fs, usage: BTreeMap::new(), restorable: BTreeMap::new() })
            }
        };
        let known = |owner: &Owner| states.iter().any(|state| state.owner == *owner);
        sharing.usage.retain(|owner, _| known(owner));
        for states in states.chunks(limits::OWNERS_PER_MESSAGE) {
            sharing.round(states, self.metadata.now()).await?;
        }
        Ok(())
    }
}

impl QuotaDistributor {
    async fn round(&mut self, states: &[QuotaState], now: Timestamp) -> Result<(), ClientError> {
        let owners: Vec<Owner> = states.iter().map(|state| state.owner).collect();
        let shards: Vec<ShardId> = self.fs.cluster().map().await?.shards.iter().map(|shard| shard.id).collect();
        let ask = |shard: ShardId| {
            let (fs, owners) = (&self.fs, &owners);
            async move { (shard, tokio::time::timeout(TIMEOUT, fs.quota().usage_in_shard(shard, owners)).await) }
        };
        let answers = futures::future::join_all(shards.iter().map(|shard| ask(*shard))).await;
        let mut before: BTreeMap<Owner, BTreeMap<ShardId, Space>> = BTreeMap::new();
        for (owner, usage) in &self.usage {
            before.insert(*owner, usage.iter().map(|(shard, usage)| (*shard, usage.used)).collect());
        }
        let mut answered = Vec::new();
        for (shard, answer) in answers {
            let usage = match answer {
                Ok(Ok(usage)) => usage,
                Ok(Err(ClientError::SessionEnded)) => return Err(ClientError::SessionEnded),
                _ => continue,
            };
            answered.push(shard);
            for (owner, usage) in owners.iter().zip(usage) {
                self.usage.entry(*owner).or_default().insert(shard, usage);
            }
        }
        let mut snapshots = None;
        for state in states {
            let usage = self.usage.entry(state.owner).or_default();
            // Grant nothing until every shard's current budget is known.
            if usage.len() < shards.len() {
                continue;
            }
            // An existing directory would count as one inode.
            if let Owner::Directory(dir) = state.owner
                && state.quota.is_some()
                && state.is_whole
                && total(usage).inodes == 0
                && !self.is_restorable(dir, &mut snapshots).await?
            {
                tracing::info!(owner = %state.owner, "removing the quota of a deleted directory");
                ignore_absent(self.fs.quota().update(QuotaChange::Unset { owner: state.owner }).await)?;
                continue;
            }
            let (usage, none) = (&self.usage[&state.owner], BTreeMap::new());
            let before = before.get(&state.owner).unwrap_or(&none);
            share_one(&self.fs, state, usage, before, (&answered, now)).await?;
        }
        Ok(())
    }

    /// Whether a snapshot has the directory. `snapshots` keeps their list for the rest of the round.
    async fn is_restorable(&mut self, dir: InodeId, snapshots: &mut Option<Vec<FsId>>) -> Result<bool, ClientError> {
        if snapshots.is_none() {
            *snapshots =
                Some(self.fs.cluster().snapshots(self.fs.id()).await?.snapshots.iter().map(|it| it.id).collect());
        }
        let all = snapshots.as_deref().unwrap_or_default();
        if self.restorable.get(&dir).is_some_and(|id| all.contains(id)) {
            return Ok(true);
        }
        self.restorable.remove(&dir);
        for &id in all.iter().rev() {
            match tokio::time::timeout(TIMEOUT, self.fs.snapshot(id).getattr(dir)).await {
                Ok(Err(ClientError::Posix(Errno::NoEntry | Errno::Stale))) => continue,
                Ok(Ok(_)) => drop(self.restorable.insert(dir, id)),
                // The next round asks again.
                _ => {}
            }
            return Ok(true);
        }
        Ok(false)
    }
}

fn total(usage: &Usage) -> Space {
    usage.values().fold(Space::default(), |sum, usage| sum.plus(usage.used))
}

/// Computes new budgets for one quota, and sends them to the shards that replied in this round.
async fn share_one(
    fs: &Filesystem,
    state: &QuotaState,
    usage: &Usage,
    before: &BTreeMap<ShardId, Space>,
    (answered, now): (&[ShardId], Timestamp),
) -> Result<(), ClientError> {
    let owner = state.owner;
    let used = total(usage);
    let over = state.quota.map(|quota| quota.over(used, &state.over, now)).unwrap_or_default();
    if state.quota.is_some() && over != state.over {
        tracing::info!(%owner, ?used, ?over, "soft limit");
        ignore_absent(fs.quota().update(QuotaChange::Over { owner, over }).await)?;
    }

    let limits = state.quota.map(|quota| quota.in_force(&over, now));
    let uncounted = usage.iter().filter(|(_, usage)| owner == Owner::FILESYSTEM && usage.budget.is_none());
    let begin = |(shard, _): (&ShardId, _)| Decision { shard: *shard, after: 0, budget: Some(Budget::default()) };
    let mut decisions: Vec<Decision> = uncounted.filter(|_| limits.is_some()).map(begin).collect();
    // A shard counts the filesystem's usage only once it has a budget for it, so the first budget has no limit.
    if decisions.is_empty() {
        decisions = decide(limits, usage, before);
    }
    if decisions.is_empty() && limits.is_none() {
        return ignore_absent(fs.quota().update(QuotaChange::Forget { owner }).await);
    }
    let told = decisions.into_iter().filter(|decision| answered.contains(&decision.shard));
    let tell = |Decision { shard, after, budget }: Decision| async move {
        let told = fs.quota().update_shard(shard, QuotaChange::Share { owner, after, budget });
        match tokio::time::timeout(TIMEOUT, told).await {
            // Another leader has decided meanwhile, or the request timed out. The next round retries.
            Ok(Err(ClientError::Posix(Errno::Again))) | Err(_) => Ok(()),
            Ok(result) => result,
        }
    };
    futures::future::try_join_all(told.map(tell)).await.map(drop)
}

/// Ignores the error that means that the quota has been removed meanwhile.
fn ignore_absent(result: Result<(), ClientError>) -> Result<(), ClientError> {
    match result {
        Err(ClientError::Posix(Errno::NoEntry)) => Ok(()),
        result => result,
    }
}
