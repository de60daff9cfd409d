//! A host's metadata shards: replicas of Raft groups, each driven by one of a few threads ([`drivers`]).
//!
//! Mutations are queued for their shard's thread and answered once they are committed and applied. Reads bypass it and are
//! served from applied state, by the shard leader only ([`lead`]). Neither is answered while another session may still
//! cache conflicting state ([`leases`]). [`calls`] orders these steps, and [`locks`] keeps applications' file locks.

mod absences;
mod admission;
mod backup_rounds;
mod calls;
mod degraded_commits;
mod digest;
mod driver;
mod drivers;
mod evicted_objects;
mod fsck;
mod late_receipts;
mod lead;
mod leases;
mod locks;
mod log_flush;
mod orphans;
mod outbox;
pub(crate) mod placement;
mod pulse;
mod replica;
mod stripes;
mod transfer;
mod transport;
mod waiters;
mod wants;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use forebay_consensus::{FIRST, Group, encode_members};
use forebay_env::{Batch, Kv, KvError};
use forebay_meta::{Input, ReceiptKey, SPLIT_WINDOW, Shard, ShardConfig, ShardError};
use forebay_types::{FsId, HostId, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::cluster::{ReplicaStatus, UnwantedReplica};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaError, MetaReply, MutateOp};
use forebay_wire::raft::{DigestState, Members, RaftReply, RaftRequest};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;

use self::placement::MapPlacement;
use crate::cluster::peers::SharedMap;
use crate::host::clock::Clock;
use driver::{Driver, Work};
use drivers::{Assignment, Drivers};
use leases::LeaseAccount;
use log_flush::LogFlush;
pub(crate) use outbox::call_until_answered;
use pulse::LatencyStats;
pub(crate) use replica::ReplicaHandle;

/// Interval between Raft ticks, for all groups.
pub(crate) const TICK: Duration = Duration::from_millis(50);

pub(crate) type AnyShard = Shard<Arc<dyn Kv>>;
/// Called when this host becomes the leader of a shard.
pub(crate) type OnLeadership = Arc<dyn Fn(ShardId) + Send + Sync>;
/// Called, repeatedly, for a directory that has too many entries for one shard.
pub(crate) type Crowded = Arc<dyn Fn(ShardId, FsId, InodeId) + Send + Sync>;

/// The host's replicas by shard. Grows as shards move to this host.
#[derive(Clone, Default)]
pub(crate) struct Table(Arc<RwLock<BTreeMap<ShardId, Arc<ReplicaHandle>>>>);

impl Table {
    fn get(&self, shard: ShardId) -> Option<Arc<ReplicaHandle>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&shard).cloned()
    }

    fn all(&self) -> Vec<Arc<ReplicaHandle>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns the replicas that are leaders.
    fn led(&self) -> Vec<Arc<ReplicaHandle>> {
        self.all().into_iter().filter(|served| served.lead.get().ready.is_some()).collect()
    }

    fn add(&self, served: Arc<ReplicaHandle>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(served.id, served);
    }

    fn remove(&self, shard: ShardId) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&shard);
    }
}

/// The metadata service: a handle to the host's replicas and their driver threads.
pub(crate) struct Metadata {
    table: Table,
    sessions: Mutex<BTreeSet<SessionId>>,
    drivers: Drivers,
    lease_account: Arc<LeaseAccount>,
    crowded: Crowded,
    split_above: u64,
    clock: Arc<Clock>,
    map: SharedMap,
    pub client: forebay_client::Cluster,
    transfers: transfer::Transfers,
    checks: fsck::Checks,
    pub degraded_commits: degraded_commits::DegradedCommits,
    object_scans: evicted_objects::Scans<u64>,
    import_scans: evicted_objects::Scans<forebay_wire::tier::ImportInUse>,
    failure: Arc<OnceLock<String>>,
    backup_rounds: backup_rounds::BackupRounds,
    /// Directories that are about to be split.
    splitting: Mutex<BTreeSet<(FsId, InodeId)>>,
    pulse: Arc<LatencyStats>,
}

/// What the replicas need from their host.
pub(crate) struct Setup {
    pub me: HostId,
    pub kv: Arc<dyn Kv>,
    pub clock: Arc<Clock>,
    pub map: SharedMap,
    pub client: forebay_client::Cluster,
    pub receipt_key: ReceiptKey,
    pub took_over: OnLeadership,
    /// Maximum number of leases per shard.
    pub most_leases: usize,
    /// Number of driver threads.
    pub threads: usize,
    pub crowded: Crowded,
    /// A directory with more entries than this is split.
    pub split_above: u64,
    /// Random seed for election timeouts.
    pub seed: u64,
}

/// Returns the writes that initialize this host's replicas in a new cluster. They are identical on every replica of a
/// shard.
pub(crate) fn first_batch(map: &ClusterMap, me: HostId, level: Level) -> Batch {
    let mut batch = Batch::default();
    for shard in map.shards.iter().filter(|shard| shard.replicas.contains(&me)) {
        let members = Members { voters: shard.replicas.clone(), learners: Vec::new() };
        batch.writes.extend(Group::<Arc<dyn Kv>>::first_batch(shard.id).writes);
        batch.writes.extend(AnyShard::first_batch(shard.id, FIRST, encode_members(&members)).writes);
        if shard.id == ShardId(0) {
            let state = forebay_cluster::Cluster::first_batch_at(level, map);
            batch.writes.extend(AnyShard::first_cluster_state(state).writes);
        }
    }
    batch
}

impl Metadata {
    /// Opens the replicas in the store and those that the map assigns to this host, and starts the driver threads. They
    /// stop when the last handle is dropped.
    pub fn start(setup: Setup) -> Result<Arc<Self>, ShardError> {
        let map = setup.map.get();
        let (table, mut replicas) = (Table::default(), BTreeMap::new());
        let lease_account = LeaseAccount::new(setup.most_leases);
        for shard in &map.shards {
            if !Group::exists(&setup.kv, shard.id).map_err(|e| ShardError::Store(KvError { reason: e.to_string() }))? {
                // Remove the rows that an interrupted erasure left behind.
                forebay_meta::erase(&*setup.kv, shard.id)?;
                if !shard.replicas.contains(&setup.me) {
                    continue;
                }
            }
            let shard_count = map.shards.len() as u16;
            let receipt_key = setup.receipt_key.clone();
            let split_above = setup.split_above;
            let config =
                ShardConfig { shard: shard.id, shard_count, receipt_key, split_above, split_window: SPLIT_WINDOW };
            let preferred = shard.replicas.first() == Some(&setup.me);
            let replica =
                replica::Replica::open(setup.kv.clone(), config, (setup.me, preferred), lease_account.clone())?;
            table.add(replica.served.clone());
            replicas.insert(shard.id, replica);
        }
        let (pulse, failure) = (Arc::new(LatencyStats::new()), Arc::new(OnceLock::new()));
        let runtime = tokio::runtime::Handle::current();
        let threads = setup.threads.clamp(1, map.shards.len().max(1));
        let log = Arc::new(LogFlush::new(setup.kv.clone(), pulse.clone(), threads));
        let driver = |assignment: Assignment, queue: tokio::sync::mpsc::WeakSender<Work>| Driver {
            me: setup.me,
            assignment,
            table: table.clone(),
            replicas: replicas.extract_if(.., |shard, _| assignment.has(*shard)).collect(),
            touched: BTreeSet::new(),
            kv: setup.kv.clone(),
            log: log.clone(),
            clock: setup.clock.clone(),
            map: setup.map.clone(),
            receipt_key: setup.receipt_key.clone(),
            placement: MapPlacement::new(setup.map.clone()),
            client: setup.client.clone(),
            outbox: outbox::Outbox::new(queue.clone(), setup.client.clone(), setup.clock.clone(), runtime.clone()),
            transport: transport::Transport::new(transport::Sender {
                map: setup.map.clone(),
                client: setup.client.clone(),
                back: queue.clone(),
                pulse: pulse.clone(),
                runtime: runtime.clone(),
            }),
            lease_account: lease_account.clone(),
            erasing: BTreeSet::new(),
            is_suspended: false,
            failure: failure.clone(),
            took_over: setup.took_over.clone(),
            crowded: setup.crowded.clone(),
            split_above: setup.split_above,
            runtime: runtime.clone(),
            queue,
            ticks: 0,
            last_tick_ns: 0,
            dice: setup.seed.rotate_left(assignment.index as u32) | 1,
        };
        let drivers = Drivers::start(drivers::Division { drivers: threads, shards: map.shards.len() }, driver)
            .map_err(|e| ShardError::Store(KvError { reason: format!("cannot start a thread: {e}") }))?;
        Ok(Arc::new(Self {
            table,
            sessions: Mutex::default(),
            drivers,
            lease_account,
            crowded: setup.crowded,
            split_above: setup.split_above,
            clock: setup.clock,
            map: setup.map,
            client: setup.client.clone(),
            transfers: transfer::Transfers::default(),
            checks: fsck::Checks::default(),
            degraded_commits: Default::default(),
            object_scans: evicted_objects::Scans::new(),
            import_scans: evicted_objects::Scans::new(),
            failure,
            backup_rounds: backup_rounds::BackupRounds::new(setup.client),
            splitting: Mutex::default(),
            pulse,
        }))
    }

    /// Returns why the store has failed, if it has. The host then serves no metadata.
    pub fn failure(&self) -> Option<String> {
        self.failure.get().cloned()
    }

    /// Stops all replicas, or starts them again from the store.
    pub async fn suspend(&self, suspend: bool) {
        for queue in self.drivers.queues() {
            let (done, ended) = oneshot::channel();
            // Both fail only if the driver has ended, and then none of its replicas runs.
            let _ = queue.send(Work::Suspend { suspend, done }).await;
            let _ = ended.await;
        }
    }

    /// Returns the status of each replica.
    pub fn replicas(&self) -> Vec<ReplicaStatus> {
        self.table.all().iter().map(|served| served.status()).collect()
    }

    /// Returns the recent latencies of log flushes and of other hosts' replies, in microseconds.
    pub fn pulse(&self) -> (u32, Vec<(HostId, u32)>) {
        self.pulse.told()
    }

    /// Handles the cluster group's notice that a local replica has been removed from its Raft group.
    pub async fn unwanted(&self, replica: UnwantedReplica) {
        // Fails only during shutdown. Every heartbeat reply repeats the notice.
        let _ = self.drivers.of(replica.shard).send(Work::Unwanted(replica)).await;
    }

    /// The term in which this host leads the shard, if it does.
    pub fn leads(&self, shard: ShardId) -> Option<u64> {
        self.table.get(shard)?.lead.get().ready
    }

    /// Returns the wall-clock time that the shards use.
    pub fn now(&self) -> Timestamp {
        self.clock.wall()
    }

    /// Returns the shard's leader, if this host knows it.
    pub fn leader(&self, shard: ShardId) -> Option<HostId> {
        self.table.get(shard)?.lead.get().leader
    }

    /// Runs `read` on a shard that this host leads. Returns `None` if its leadership cannot be confirmed.
    pub async fn read_led<T>(&self, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        let served = self.table.get(shard)?;
        let permit = served.lead.begin(self.clock.nanos()).ok()?;
        let value = read(&read_lock_in_background(&served.shard));
        served.lead.confirm(permit, self.clock.nanos()).await.ok()?;
        Some(value)
    }

    /// Returns the shards that this host leads, without confirming its leadership.
    pub fn led(&self) -> Vec<ShardId> {
        self.table.led().iter().map(|served| served.id).collect()
    }

    /// Runs `read` on the local replica's applied state, whether or not it is the leader. Returns `None` if there is no
    /// replica.
    pub fn read_applied<T>(&self, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        let served = self.table.get(shard)?;
        let value = read(&read_lock_in_background(&served.shard));
        Some(value)
    }

    /// Whether a session may have a file open, on a shard that this host leads.
    pub fn is_open(&self, fs: FsId, ino: InodeId) -> bool {
        self.table.get(ino.shard()).is_none_or(|served| served.opens().is_open(fs, ino))
    }

    /// Records the time of recent closes, for the tiering policy. Must be called about once a second.
    pub fn record_closes(&self) {
        let now = self.clock.wall();
        self.table.all().iter().for_each(|served| served.opens().tick(now));
    }

    fn note_session(&self, session: SessionId) {
        if session.0 != 0 {
            self.sessions.lock().unwrap_or_else(PoisonError::into_inner).insert(session);
        }
    }

    /// Returns the sessions known to the shards that this host leads.
    pub fn sessions(&self) -> Vec<SessionId> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    fn not_served(&self, shard: ShardId, leader: Option<HostId>) -> MetaReply {
        MetaReply::Error(MetaError::NotServed { shard, epoch: self.map.epoch(), leader })
    }

    fn reap(&self, shard: ShardId, reaps: Result<Vec<Input>, ShardError>) {
        let inputs = reaps.unwrap_or_else(|error| {
            tracing::error!(%shard, %error, "orphans cannot be listed");
            Vec::new()
        });
        for input in inputs {
            let queue = self.drivers.of(shard).clone();
            tokio::spawn(async move {
                // The client that closed the file does not wait for this, so no reply is needed.
                let _ = queue.send(Work::Input { shard, term: None, input: Box::new(input), waiter: None }).await;
            });
        }
    }

    /// Proposes an input in `term` without waiting for the result.
    fn put_into_log(&self, shard: ShardId, term: u64, input: Input) {
        let queue = self.drivers.of(shard).clone();
        tokio::spawn(async move {
            let input = Box::new(input);
            // If the term has ended, the input is obsolete.
            let _ = queue.send(Work::Input { shard, term: Some(term), input, waiter: None }).await;
        });
    }

    /// Proposes an input to a shard that this host leads, and waits for the reply.
    pub async fn submit(&self, shard: ShardId, input: Input) -> MetaReply {
        let (reply, answer) = oneshot::channel();
        let stopped = || MetaReply::Error(MetaError::Storage { reason: "the shard is no longer served".into() });
        if self
            .drivers
            .of(shard)
            .send(Work::Input { shard, term: None, input: Box::new(input), waiter: Some(reply) })
            .await
            .is_err()
        {
            return stopped();
        }
        answer.await.unwrap_or_else(|_| stopped())
    }

    /// Like [`Self::submit`], but only in `term`. `held` is a guard that is valid in that term. It is kept until the
    /// input is applied or lost, even if the caller is cancelled.
    pub async fn submit_holding<T: Send + 'static>(
        &self,
        shard: ShardId,
        term: u64,
        input: Input,
        held: T,
    ) -> MetaReply {
        let (reply, answer) = oneshot::channel();
        let stopped = || MetaReply::Error(MetaError::Storage { reason: "the shard is no longer served".into() });
        if self
            .drivers
            .of(shard)
            .send(Work::Input { shard, term: Some(term), input: Box::new(input), waiter: Some(reply) })
            .await
            .is_err()
        {
            return stopped();
        }
        let carried_out = tokio::spawn(async move {
            let answer = answer.await;
            drop(held);
            answer
        });
        carried_out.await.ok().and_then(Result::ok).unwrap_or_else(stopped)
    }

    /// Handles Raft messages and snapshot transfer requests from another host.
    pub async fn raft(&self, from: &str, request: RaftRequest) -> RaftReply {
        match request {
            RaftRequest::Messages(messages) => match self.drivers.deliver(messages).await {
                Ok(()) => RaftReply::Taken,
                Err(_) => RaftReply::Refused { reason: "this host no longer serves metadata".into() },
            },
            RaftRequest::OpenState { shard } => match self.table.get(shard) {
                Some(served) => {
                    let export = read_lock(&served.shard).export();
                    tracing::info!(%shard, to = from, "sending a shard snapshot");
                    self.transfers.open(shard, export)
                }
                None => RaftReply::Refused { reason: format!("there is no replica of {shard} here") },
            },
            RaftRequest::Digest { shard, id } => {
                RaftReply::Digest(self.table.get(shard).map_or(DigestState::Unknown, |served| served.digest.state(id)))
            }
            RaftRequest::Replace { shard, from } => {
                let Some(served) = self.table.get(shard) else {
                    return RaftReply::Refused { reason: format!("there is no replica of {shard} here") };
                };
                served.digest.set(DigestState::Replacing);
                match self.drivers.of(shard).send(Work::Replace { shard, from }).await {
                    Ok(()) => RaftReply::Taken,
                    Err(_) => RaftReply::Refused { reason: "this host no longer serves metadata".into() },
                }
            }
            RaftRequest::NextRows { transfer, page } => {
                let by = self.map.get().hosts.iter().find(|host| host.name == from).map(|host| host.id);
                if let (Some(by), Some(shard)) = (by, self.transfers.shard(transfer)) {
                    // If the queue is full, the request for the next page reports the progress instead.
                    let _ = self.drivers.of(shard).try_send(Work::FetchGoesOn { shard, by });
                }
                self.transfers.page(transfer, page).await
            }
        }
    }

    async fn own(&self, shard: ShardId, fs: FsId, op: MutateOp) -> MetaReply {
        self.submit(shard, forebay_meta::host_mutation(fs, op)).await
    }

    /// Creates a filesystem's root directory if it is missing. Call only on the leader of shard 0.
    pub async fn make_root(&self, fs: FsId) -> Result<(), MetaError> {
        match self.own(ShardId(0), fs, MutateOp::MakeRoot).await {
            MetaReply::Error(error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Ends a session on every shard that this host leads.
    pub fn end_session(self: &Arc<Self>, session: SessionId) {
        let this = self.clone();
        tokio::spawn(async move {
            for served in this.table.led() {
                let op = MutateOp::EndSession { session };
                match this.own(served.id, FsId(0), op).await {
                    // The next leader learns of it from its next heartbeat reply.
                    MetaReply::Error(MetaError::NotServed { .. } | MetaError::Busy) => return,
                    MetaReply::Error(error) => {
                        tracing::error!(shard = %served.id, %session, %error, "a session cannot be ended");
                        return;
                    }
                    _ => {}
                }
                let reaps = {
                    let mut opens = served.opens();
                    opens.end_session(session);
                    read_lock(&served.shard).reaps(&mut opens)
                };
                this.reap(served.id, reaps);
            }
            this.sessions.lock().unwrap_or_else(PoisonError::into_inner).remove(&session);
            tracing::info!(%session, "session ended");
        });
    }
}

pub(crate) fn read_lock(shard: &RwLock<AnyShard>) -> std::sync::RwLockReadGuard<'_, AnyShard> {
    shard.read().unwrap_or_else(PoisonError::into_inner)
}

/// [`read_lock`] for periodic work, which would otherwise use up the workers while a shard stalls.
fn read_lock_in_background(shard: &RwLock<AnyShard>) -> std::sync::RwLockReadGuard<'_, AnyShard> {
    let has_workers = || Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
    match shard.try_read() {
        Ok(state) => state,
        Err(_) if has_workers() => tokio::task::block_in_place(|| read_lock(shard)),
        Err(_) => read_lock(shard),
    }
}
