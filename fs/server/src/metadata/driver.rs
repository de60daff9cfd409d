//! A thread that drives some of a host's replicas. Each iteration takes the queued work, persists the writes of its
//! replicas with one flush, applies committed entries and replies. The next batch accumulates during the flush.

mod replace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use forebay_consensus::{MIN_TICK_NS, Outcome, next_change};
use forebay_env::{Batch, Durability, Kv};
use forebay_meta::{Effect, Input, RaftSnapshotReceiver, ReceiptKey, SPLIT_WINDOW, ShardConfig};
use forebay_types::{HostId, ShardId, is_planted};
use forebay_wire::cluster::UnwantedReplica;
use forebay_wire::map::HostState;
use forebay_wire::meta::{MetaError, MetaReply};
use forebay_wire::raft::{MembersChange, RaftBody, RaftMessage};
use tokio::sync::{mpsc, oneshot};

pub(super) use self::replace::Replacement;
use super::drivers::Assignment;
use super::leases::LeaseAccount;
use super::log_flush::LogFlush;
use super::outbox::Outbox;
use super::replica::{FollowUp, Replica, Waiter, answer};
use super::transport::Transport;
use super::{Crowded, OnLeadership, Table, read_lock, transfer};
use crate::cluster::peers::SharedMap;
use crate::host::clock::Clock;
use crate::metadata::placement::MapPlacement;

/// Maximum work items per iteration.
const BATCH: usize = 512;
/// Ticks between checks of membership and leader placement.
const BALANCE_TICKS: u32 = 20;
/// Ticks that a replica leads before it transfers leadership to the preferred host.
const LEAD_TICKS: u32 = 100;

/// A work item for the driver.
pub(crate) enum Work {
    /// An input for a shard, and the waiter for its reply. If `term` is set, the input is valid only in that term,
    /// because its inodes were claimed in it.
    Input { shard: ShardId, term: Option<u64>, input: Box<Input>, waiter: Waiter },
    /// Raft messages from other replicas.
    Messages(Vec<RaftMessage>),
    /// A timer tick.
    Tick,
    /// Messages to a host were lost.
    Unreachable { host: HostId, shards: BTreeSet<ShardId> },
    /// A snapshot fetch has finished or failed.
    Fetched { shard: ShardId, from: HostId, staging: Result<RaftSnapshotReceiver, String> },
    /// Another replica is still fetching a snapshot from this host.
    FetchGoesOn { shard: ShardId, by: HostId },
    /// A local replica has been removed from its group.
    Unwanted(UnwantedReplica),
    /// All rows of a removed replica have been erased.
    Erased { shard: ShardId },
    /// Replace a replica's state with that of the replica on another host.
    Replace { shard: ShardId, from: HostId },
    /// Stop all replicas for a recovery, or start them again. `done` is dropped afterwards.
    Suspend { suspend: bool, done: oneshot::Sender<()> },
    /// The host is stopping.
    Stop,
}

/// The state of the driver thread.
pub(super) struct Driver {
    pub me: HostId,
    pub assignment: Assignment,
    pub table: Table,
    pub replicas: BTreeMap<ShardId, Replica>,
    /// The replicas that may have something to persist, send or apply.
    pub touched: BTreeSet<ShardId>,
    pub kv: Arc<dyn Kv>,
    pub log: Arc<LogFlush>,
    pub clock: Arc<Clock>,
    pub map: SharedMap,
    pub receipt_key: ReceiptKey,
    pub placement: MapPlacement,
    pub client: forebay_client::Cluster,
    pub outbox: Outbox,
    pub transport: Transport,
    pub lease_account: Arc<LeaseAccount>,
    /// Shards whose rows are being erased, or fetched for a replica that was closed. Their messages are dropped meanwhile.
    pub erasing: BTreeSet<ShardId>,
    /// Whether a recovery has stopped all replicas.
    pub is_suspended: bool,
    /// Why the drivers have ended, if the store has failed.
    pub failure: Arc<OnceLock<String>>,
    pub took_over: OnLeadership,
    pub crowded: Crowded,
    pub split_above: u64,
    pub runtime: tokio::runtime::Handle,
    pub queue: mpsc::WeakSender<Work>,
    pub ticks: u32,
    pub last_tick_ns: u64,
    pub dice: u64,
}

impl Driver {
    /// Runs until it receives [`Work::Stop`] or the store fails. After a store failure nothing can be made durable.
    pub fn run(mut self, mut inbox: mpsc::Receiver<Work>) {
        while let Some(first) = inbox.blocking_recv() {
            forebay_program::panics::inject("metadata");
            let mut next = Some(first);
            for _ in 0..BATCH {
                let Some(work) = next.take() else { break };
                if matches!(work, Work::Stop) {
                    return;
                }
                self.take(work);
                next = inbox.try_recv().ok();
            }
            // The last item received may not have fit in this batch.
            if let Some(work) = next {
                if matches!(work, Work::Stop) {
                    return;
                }
                self.take(work);
            }
            if self.failure.get().is_some() {
                return self.close_all();
            }
            if let Err(reason) = self.turn() {
                tracing::error!(
                    reason,
                    "the metadata store failed: this host serves no metadata until it restarts, which it does by itself \
                     once a full disk has space again"
                );
                self.failure.get_or_init(|| reason);
                self.close_all();
                return;
            }
        }
    }

    fn take(&mut self, work: Work) {
        match &work {
            Work::Input { shard, .. } => self.touched.extend([*shard]),
            Work::Messages(messages) => self.touched.extend(messages.iter().map(|message| message.shard)),
            Work::Tick => {}
            _ => self.touched.extend(self.replicas.keys()),
        }
        match work {
            Work::Input { shard, term, input, waiter } => self.input(shard, term, *input, waiter),
            Work::Messages(messages) => messages.into_iter().for_each(|message| self.message(message)),
            Work::Tick => self.tick(),
            Work::Unreachable { host, shards } => {
                for shard in shards {
                    self.with(shard, |replica| replica.group.unreachable(host));
                }
            }
            Work::Fetched { shard, from, staging } => self.fetched(shard, from, staging),
            Work::FetchGoesOn { shard, by } => self.with(shard, |replica| replica.group.record_fetch_progress(by)),
            Work::Unwanted(replica) => self.unwanted(replica),
            Work::Erased { shard } => drop(self.erasing.remove(&shard)),
            Work::Replace { shard, from } => self.begin_replacement(shard, from),
            Work::Suspend { suspend, done } => {
                self.is_suspended = suspend;
                if suspend {
                    self.close_all()
                } else {
                    self.balance()
                }
                drop(done);
            }
            Work::Stop => {}
        }
    }

    fn close_all(&mut self) {
        for (shard, replica) in std::mem::take(&mut self.replicas) {
            self.table.remove(shard);
            if replica.fetching && replica.replacement.is_none_or(|replacement| replacement.is_fetching()) {
                self.erasing.insert(shard);
            }
            replica.close();
        }
    }

    fn with(&mut self, shard: ShardId, act: impl FnOnce(&mut Replica)) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            act(replica);
        }
    }

    fn input(&mut self, shard: ShardId, term: Option<u64>, input: Input, waiter: Waiter) {
        let level = self.client.level();
        if input.level() > level {
            // The host has not learned the level yet: see `host::gate`.
            return answer(waiter, MetaReply::Error(MetaError::Busy));
        }
        let epoch = self.map.epoch();
        match self.replicas.get_mut(&shard) {
            Some(replica) if replica.leads() => {
                replica.propose(&self.clock, (&self.placement, level), term, input, waiter)
            }
            Some(replica) => answer(waiter, replica.not_served(epoch)),
            None => answer(waiter, MetaReply::Error(MetaError::NotServed { shard, epoch, leader: None })),
        }
    }

    fn message(&mut self, message: RaftMessage) {
        let (shard, from, to) = (message.shard, message.from, message.to);
        if to != self.me || !self.open(shard) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        if replica.group.step(message) && !replica.fetching {
            replica.fetching = true;
            self.fetch(shard, from);
        }
    }

    /// Opens a replica of the shard if there is none yet. Returns whether there is one now.
    fn open(&mut self, shard: ShardId) -> bool {
        if self.replicas.contains_key(&shard) {
            return true;
        }
        let map = self.map.get();
        let is_own = usize::from(shard.0) < map.shards.len() && self.assignment.has(shard);
        if !is_own || self.erasing.contains(&shard) || self.is_suspended {
            return false;
        }
        let (shard_count, receipt_key) = (map.shards.len() as u16, self.receipt_key.clone());
        let (split_above, split_window) = (self.split_above, SPLIT_WINDOW);
        let config = ShardConfig { shard, shard_count, receipt_key, split_above, split_window };
        match Replica::open(self.kv.clone(), config, (self.me, false), self.lease_account.clone()) {
            Ok(replica) => {
                tracing::info!(%shard, "new replica");
                self.table.add(replica.served.clone());
                self.replicas.insert(shard, replica);
                true
            }
            Err(error) => {
                tracing::error!(%shard, %error, "replica cannot be opened");
                false
            }
        }
    }

    fn fetch(&self, shard: ShardId, from: HostId) {
        let address = self.map.get().host(from).map(|host| host.address.clone());
        let (client, kv, queue) = (self.client.clone(), self.kv.clone(), self.queue.clone());
        self.runtime.spawn(async move {
            let staging = match address {
                Some(address) => transfer::fetch(&client, &address, shard, kv).await,
                None => Err(format!("{from} is not in the map")),
            };
            if let Some(queue) = queue.upgrade() {
                // Fails only during shutdown.
                let _ = queue.send(Work::Fetched { shard, from, staging }).await;
            }
        });
    }

    fn fetched(&mut self, shard: ShardId, from: HostId, staging: Result<RaftSnapshotReceiver, String>) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            self.erasing.remove(&shard);
            return;
        };
        if replica.replacement.is_some() {
            return self.replacement_fetched(shard, staging);
        }
        replica.fetching = false;
        let term = replica.group.raft_status().term;
        let taken = staging.and_then(|staging| replica.fetched(from, staging).map_err(|error| error.to_string()));
        if let Err(reason) = taken {
            tracing::warn!(%shard, %from, reason, "cannot fetch the shard snapshot; the leader will retry");
            self.transport.send(RaftMessage { shard, from: self.me, to: from, term, body: RaftBody::StateFailed });
        }
    }

    /// Erases a replica that has been removed from its group.
    fn unwanted(&mut self, unwanted: UnwantedReplica) {
        let UnwantedReplica { shard, term, applied } = unwanted;
        let wanted = self.map.get().shards.get(usize::from(shard.0)).is_none_or(|s| s.replicas.contains(&self.me));
        let Some(replica) = self.replicas.get(&shard) else { return };
        if wanted || replica.fetching {
            return;
        }
        let mut batch = Batch::default();
        forebay_meta::forget(shard, &mut batch);
        match replica.group.forget(&mut batch, term, applied) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::error!(%shard, %error, "an unwanted replica cannot be erased"),
        }
        if let Err(error) = self.kv.write(batch, Durability::Flushed) {
            // The write is atomic, so the replica is either intact or gone.
            return tracing::error!(%shard, %error, "an unwanted replica cannot be erased");
        }
        tracing::info!(%shard, "the replica has moved to another host and is erased");
        self.table.remove(shard);
        self.replicas.remove(&shard);
        self.erasing.insert(shard);
        let (kv, outbox) = (self.kv.clone(), self.queue.clone());
        self.runtime.spawn_blocking(move || {
            if let Err(error) = forebay_meta::erase(&*kv, shard) {
                tracing::error!(%shard, %error, "rows of an erased replica are left until the next start");
            }
            if let Some(queue) = outbox.upgrade() {
                // Fails only during shutdown. The next start finishes any remaining erasure.
                let _ = queue.blocking_send(Work::Erased { shard });
            }
        });
    }

    fn tick(&mut self) {
        let now = self.clock.nanos();
        // Do not catch up on late ticks: if election timers ran fast, leader leases would be unsafe.
        if now.saturating_sub(self.last_tick_ns) < MIN_TICK_NS {
            return;
        }
        self.last_tick_ns = now;
        self.ticks = self.ticks.wrapping_add(1);
        let mut seed = self.dice;
        let mut dice = |sides: u32| {
            // xorshift64 (Marsaglia, 2003)
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            (((seed >> 32) * u64::from(sides)) >> 32) as u32
        };
        for replica in self.replicas.values_mut() {
            replica.group.tick(&mut dice);
            replica.group.confirm_if_due(self.ticks, now);
        }
        self.dice = seed;
        self.install_replacements();
        if self.ticks.is_multiple_of(BALANCE_TICKS) {
            self.balance();
        }
        self.touched.extend(self.replicas.iter().filter(|(_, replica)| replica.group.has_ready()).map(|(id, _)| *id));
    }

    /// Moves each group's membership and leadership one step towards the cluster map.
    fn balance(&mut self) {
        let map = self.map.get();
        let mine: Vec<ShardId> =
            map.shards.iter().filter(|shard| shard.replicas.contains(&self.me)).map(|shard| shard.id).collect();
        for shard in mine {
            self.open(shard);
        }
        let up = |host: HostId| map.host(host).is_some_and(|entry| entry.state == HostState::Up);
        let slow = |host: HostId| map.host(host).is_some_and(|entry| entry.slow);
        for (id, replica) in &mut self.replicas {
            let Some(wanted) = map.shards.get(usize::from(id.0)).map(|shard| &shard.replicas) else { continue };
            if !replica.leads() {
                continue;
            }
            replica.led_ticks = replica.led_ticks.saturating_add(BALANCE_TICKS);
            let members = replica.group.raft_status().members;
            let able = |host: &&HostId| {
                **host != self.me && up(**host) && members.voters.contains(host) && replica.group.caught_up(**host)
            };
            let quick = |host: &&HostId| able(host) && !slow(**host);
            let settled = replica.led_ticks >= LEAD_TICKS;
            let better = if !wanted.contains(&self.me) {
                wanted.iter().find(quick).or_else(|| wanted.iter().find(able))
            } else if slow(self.me) {
                wanted.iter().find(quick)
            } else {
                // A host that has restarted lacks the changes that a replay is checked against.
                wanted.first().filter(|_| settled).filter(quick).filter(|_| !replica.awaits_replay())
            };
            if let Some(&host) = better {
                tracing::info!(shard = %id, to = %host, "handing over");
                replica.hand_over(host);
                continue;
            }
            match next_change(&members, wanted, self.me, &|host| replica.group.caught_up(host)) {
                // Messages that the host sent before its removal may still be in flight.
                Some(MembersChange::AddLearner(host)) if replica.removed_recently(host) => {}
                // Rejected while the previous change is pending.
                Some(change) => drop(replica.group.change_members(change)),
                None => {}
            }
        }
    }

    /// Persists, sends and applies until no work is left.
    fn turn(&mut self) -> Result<(), String> {
        loop {
            let mut batch = Batch::default();
            let mut flush = false;
            let mut under_way = Vec::new();
            for id in std::mem::take(&mut self.touched) {
                let Some(replica) = self.replicas.get_mut(&id) else { continue };
                replica.truncate(&mut batch).map_err(|error| error.to_string())?;
                if !replica.group.has_ready() {
                    continue;
                }
                let mut out = Outcome::default();
                flush |= replica.collect(&mut batch, &mut out);
                send(&mut self.transport, replica, &mut out);
                under_way.push((id, out));
                self.touched.insert(id);
            }
            self.transport.flush();
            if under_way.is_empty() && batch.is_empty() {
                return Ok(());
            }
            if !batch.is_empty() {
                let written = if flush { self.log.write(batch) } else { self.kv.write(batch, Durability::Buffered) };
                written.map_err(|error| error.to_string())?;
            }
            // Send before applying: other hosts wait for these acknowledgements, whereas applying is urgent only on a
            // leader.
            for (id, out) in &mut under_way {
                let Some(replica) = self.replicas.get_mut(id) else { continue };
                replica.stored(out);
                send(&mut self.transport, replica, out);
            }
            self.transport.flush();
            for (id, mut out) in under_way {
                let Some(replica) = self.replicas.get_mut(&id) else { continue };
                let todo = replica.settle(&mut out, self.clock.nanos()).map_err(|error| error.to_string())?;
                self.run_follow_up(id, todo)?;
            }
        }
    }

    fn run_follow_up(&mut self, id: ShardId, todo: FollowUp) -> Result<(), String> {
        let Some(replica) = self.replicas.get(&id) else { return Ok(()) };
        if id == ShardId(0) && todo.cluster_changed {
            self.learn_map(id)?;
        }
        if !replica.leads() {
            return Ok(());
        }
        if todo.took_over {
            let steps = read_lock(&replica.served.shard).outbox(usize::MAX).map_err(|error| error.to_string())?;
            if !is_planted("forgotten-outbox") {
                steps.into_iter().for_each(|round| self.outbox.send(&replica.served, round));
            }
            (self.took_over)(id);
        }
        for effect in todo.effects {
            match effect {
                Effect::Send(round) => self.outbox.send(&replica.served, round),
                // An open orphan is removed on its last close instead.
                Effect::Orphaned { fs, ino } if !replica.served.opens().is_open(fs, ino) => {
                    self.outbox.submit(Work::Input {
                        shard: id,
                        term: None,
                        input: Box::new(Input::Reap { fs, ino }),
                        waiter: None,
                    });
                }
                Effect::Orphaned { .. } | Effect::Reply { .. } | Effect::Opened { .. } => {}
                Effect::Wanted { fs, owner, wanted } => {
                    replica.served.wants.note(fs, owner, wanted, self.clock.nanos())
                }
                Effect::Crowded { fs, dir } => (self.crowded)(id, fs, dir),
                Effect::SessionEnded { session } => tracing::debug!(%session, shard = %id, "session ended"),
            }
        }
        Ok(())
    }

    /// Adopts the map in shard 0's applied state, if it is newer.
    fn learn_map(&self, id: ShardId) -> Result<(), String> {
        let Some(replica) = self.replicas.get(&id) else { return Ok(()) };
        let shard = read_lock(&replica.served.shard);
        let map = forebay_cluster::Cluster::load_map(&shard.cluster_state()).map_err(|error| error.to_string())?;
        drop(shard);
        if let Some(map) = map.filter(|map| map.epoch > self.map.epoch()) {
            // No flush: this is only a cache for the next start, and the group's state is authoritative.
            crate::host::identity::store_map(&*self.kv, &map, Durability::Buffered)
                .map_err(|error| error.to_string())?;
            crate::cluster::peers::log_changes(&self.map.get(), &map);
            self.map.learn(&map);
            self.client.learn(map);
        }
        Ok(())
    }
}

fn send(transport: &mut Transport, replica: &mut Replica, out: &mut Outcome) {
    for message in out.messages.drain(..) {
        let to = message.to;
        if !transport.send(message) {
            replica.group.unreachable(to);
        }
    }
}
