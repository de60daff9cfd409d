//! Unreplicated metadata shards: one copy each, used by whichever host leads it. Leaders crash, transfer leadership,
//! and learn late that they were replaced.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use forebay_env::{Durability, Kv};
use forebay_meta::{Effect, Input, OpenTable, Placement, Progress, Shard, ShardConfig, TxnDriver};
use forebay_types::{Geometry, HostId, LifetimeClass, LogPosition, PgId, ShardId, Timestamp};
use forebay_wire::cluster::ReplicaStatus;
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaCall, MetaError, MetaReply};

use super::metadata::{AnyShard, Metadata, not_served};
use super::world::{MS, World};
use crate::check::news::AppliedChange;
use crate::disk::Disk;
use crate::host::receipt_key;

/// How long a shard has no leader after it has lost one.
const ELECTION_NS: (u64, u64) = (300 * MS, 3_000 * MS);

/// Round-robin placement over the writable groups of a host's map. Models `server`'s `placement.rs`.
pub(super) struct MapPlacement<'a> {
    pub map: &'a ClusterMap,
    pub turn: &'a Cell<usize>,
}

impl Placement for MapPlacement<'_> {
    fn pick(&self, count: u32, _: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        let writable: Vec<_> = self.map.groups.iter().filter(|group| group.writable).collect();
        if writable.is_empty() {
            return Err(MetaError::NoPlacement);
        }
        let first = self.turn.replace(self.turn.get() + count as usize);
        let groups = (first..first + count as usize).map(|n| writable[n % writable.len()]);
        Ok(groups.map(|group| (group.id, group.geometry)).collect())
    }
}

/// A shard and its leader.
pub(super) struct LeaderCore {
    pub shard: AnyShard,
    pub opens: OpenTable,
    pub leader: Option<HostId>,
    pub term: u64,
    turn: Cell<usize>,
}

pub(super) struct Shards(Vec<RefCell<LeaderCore>>);

impl Shards {
    /// The shards of a new cluster.
    pub fn new(map: &ClusterMap) -> Self {
        let shard_count = map.shards.len() as u16;
        let open = |entry: &forebay_wire::map::ShardEntry| {
            let kv = Disk::new(false);
            if entry.id == ShardId(0) {
                let batch = AnyShard::first_cluster_state(forebay_cluster::Cluster::first_batch(map));
                kv.write(batch, Durability::Flushed).expect("in-memory store failed");
            }
            let (receipt_key, split_above, split_window) = (receipt_key(), u64::MAX, 1);
            let config = ShardConfig { shard: entry.id, shard_count, receipt_key, split_above, split_window };
            let shard = Shard::open(kv, config).expect("it is empty");
            let (opens, leader, turn) = (OpenTable::new(), Some(entry.replicas[0]), Cell::new(0));
            RefCell::new(LeaderCore { shard, opens, leader, term: 1, turn })
        };
        Self(map.shards.iter().map(open).collect())
    }

    pub fn get(&self, id: ShardId) -> &RefCell<LeaderCore> {
        &self.0[usize::from(id.0)]
    }

    pub fn leader(&self, id: ShardId) -> Option<HostId> {
        self.get(id).borrow().leader
    }

    /// The term in which a host leads a shard.
    pub fn leads(&self, host: HostId, id: ShardId) -> Option<u64> {
        let led = self.get(id).borrow();
        (led.leader == Some(host)).then_some(led.term)
    }

    /// Reads a shard if the host leads it.
    pub fn read_led<T>(&self, host: HostId, id: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        self.leads(host, id)?;
        Some(read(&self.get(id).borrow().shard))
    }

    pub fn look<T>(&self, id: ShardId, look: impl FnOnce(Option<HostId>, &mut AnyShard, &mut OpenTable) -> T) -> T {
        let LeaderCore { shard, opens, leader, .. } = &mut *self.get(id).borrow_mut();
        look(*leader, shard, opens)
    }

    /// Returns a host's replica status as if it had every assigned replica at once.
    pub fn status(&self, host: HostId, map: &ClusterMap) -> Vec<ReplicaStatus> {
        let its = map.shards.iter().filter(|shard| shard.replicas.contains(&host));
        its.map(|entry| {
            let led = self.get(entry.id).borrow();
            let applied = led.shard.applied().index;
            ReplicaStatus {
                shard: entry.id,
                leads: led.leader == Some(host),
                term: led.term,
                applied,
                last: applied,
                voters: entry.replicas.clone(),
                learners: Vec::new(),
            }
        })
        .collect()
    }
}

impl World {
    /// The shards' time.
    pub fn wall(&self) -> Timestamp {
        let now = self.tasks.now();
        Timestamp { secs: 1_000_000 + (now / 1_000_000_000) as i64, nanos: (now % 1_000_000_000) as u32 }
    }

    /// [`Self::submit`] for unreplicated shards; logging is only a delay.
    pub(super) async fn submit_to_copy(&self, host: HostId, shard: ShardId, input: Input) -> MetaReply {
        let term = self.leads(host, shard);
        self.tasks.sleep(self.flush_nanos()).await;
        if term.is_none() || self.leads(host, shard) != term {
            return not_served(shard);
        }
        let map = self.map_of(host);
        self.carry_out_by(&map, shard, input)
    }

    /// Applies an input, and every step that it causes on other shards.
    pub(super) fn carry_out_by(&self, map: &ClusterMap, shard: ShardId, input: Input) -> MetaReply {
        let id = match &input {
            Input::Mutate(mutation) => Some(mutation.id),
            _ => None,
        };
        let (mut reply, effects) = self.apply(map, shard, input);
        let mut todo: VecDeque<(ShardId, Effect)> = effects.into_iter().map(|effect| (shard, effect)).collect();
        while let Some((at, effect)) = todo.pop_front() {
            let more = match effect {
                Effect::Send(round) => {
                    let come_to = self.run_txn_driver(map, at, TxnDriver::new(round), &mut todo);
                    self.apply(map, at, come_to).1
                }
                Effect::Reply { id: of, reply: given } => {
                    reply = reply.or((Some(of) == id).then_some(given));
                    Vec::new()
                }
                Effect::Orphaned { fs, ino } => self.apply(map, at, Input::Reap { fs, ino }).1,
                _ => Vec::new(),
            };
            todo.extend(more.into_iter().map(|effect| (at, effect)));
        }
        reply.unwrap_or(MetaReply::Error(MetaError::Busy))
    }

    fn one_copy(&self) -> &Shards {
        let Metadata::OneCopy(shards) = &self.metadata else { unreachable!("shards are replicated") };
        shards
    }

    /// Runs a transaction's steps on other shards, and returns the result as an input for its source shard.
    fn run_txn_driver(
        &self,
        map: &ClusterMap,
        of: ShardId,
        mut txn_driver: TxnDriver,
        todo: &mut VecDeque<(ShardId, Effect)>,
    ) -> Input {
        loop {
            let (number, to, MetaCall::Peer(step)) = txn_driver.asks().remove(0) else {
                unreachable!("no directory moves here")
            };
            let (answer, more) = self.apply(map, to, Input::Peer(step));
            todo.extend(more.into_iter().map(|effect| (to, effect)));
            let reply = answer.unwrap_or(MetaReply::Error(MetaError::Busy));
            let now = self.wall();
            let come_to = txn_driver
                .answered(&self.one_copy().get(of).borrow().shard, now, (number, reply))
                .expect("store failed");
            if let Progress::Ends { input, .. } = come_to {
                return *input;
            }
        }
    }

    fn apply(&self, map: &ClusterMap, id: ShardId, input: Input) -> (Option<MetaReply>, Vec<Effect>) {
        let LeaderCore { shard, opens, term, turn, .. } = &mut *self.one_copy().get(id).borrow_mut();
        let entry = match shard.prepare(self.wall(), &MapPlacement { map, turn }, opens, input) {
            Ok(entry) => entry,
            Err(error) => return (Some(MetaReply::Error(error)), Vec::new()),
        };
        let at = LogPosition { index: shard.applied().index + 1, term: *term };
        let applied = shard.apply(at, &entry).expect("store failed");
        opens.settle(&entry);
        AppliedChange::of(shard, &entry, &applied, &mut BTreeMap::new()).into_iter().for_each(|news| self.hear(news));
        (applied.reply, applied.effects)
    }

    /// Keeps electing a leader among a shard's replica hosts while a majority of them is up.
    pub async fn elect(self: Rc<Self>, id: ShardId) {
        let Metadata::OneCopy(shards) = &self.metadata else { return };
        loop {
            self.tasks.sleep(100 * MS).await;
            let leader = shards.leader(id);
            let hands_over = self.happens(self.profile.handover_mean, 100 * MS);
            if leader.is_some_and(|host| self.is_reachable(host)) && !hands_over {
                continue;
            }
            shards.get(id).borrow_mut().leader = None;
            let without = self.rng.borrow_mut().between(ELECTION_NS.0, ELECTION_NS.1);
            self.tasks.sleep(without).await;
            let replicas = self.true_map().shards[usize::from(id.0)].replicas.clone();
            let there: Vec<HostId> = replicas.iter().copied().filter(|host| self.is_reachable(*host)).collect();
            if there.len() * 2 > replicas.len() {
                let next = *self.rng.borrow_mut().pick(&there);
                let mut led = shards.get(id).borrow_mut();
                led.leader = Some(next);
                led.term += 1;
            }
        }
    }
}
