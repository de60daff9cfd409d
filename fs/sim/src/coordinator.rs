//! Takes and deletes snapshots over the faulty network with the real [`CutDriver`]. Models `server`'s `snapshots.rs`.
//! Its catalog never fails, but it sometimes gives up a cut midway, as after a change of the cluster group's leader.

use std::collections::{BTreeMap, VecDeque};

use forebay_meta::{CutDriver, CutProgress, Input, host_mutation};
use forebay_types::{Epoch, FsId, HostId, ShardId};
use forebay_wire::meta::{MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, ReadOp, SnapshotOp};

use crate::check::Rule;
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::host::{FS, Map, next_replica};
use crate::net::{Body, Node};

const MS: u64 = 1_000_000;
const CALL_TIMEOUT_NS: u64 = 1_500 * MS;
/// The pause after a round in which a call failed, or a deletion did not end.
const RETRY_NS: u64 = 50 * MS;
/// Older snapshots are deleted.
const KEPT: usize = 2;
/// Rounds per thousand after which a cut is given up.
const GIVEN_UP: u32 = 15;

/// A cut or a deletion in progress.
struct Work {
    /// `None` for a deletion.
    driver: Option<CutDriver>,
    began: u64,
    /// With [`InjectedBug::StaggeredCuts`], the only shard that is being cut.
    only: Option<ShardId>,
    /// This round's replies, by shard.
    replies: Vec<Option<MetaReply>>,
}

/// A call in flight.
struct Call {
    snapshot: FsId,
    shard: ShardId,
    host: HostId,
}

/// The snapshot coordinator.
pub(crate) struct Coordinator {
    map: Map,
    leaders: BTreeMap<ShardId, HostId>,
    last_id: FsId,
    last_call: u64,
    calls: BTreeMap<u64, Call>,
    works: BTreeMap<FsId, Work>,
    /// The finished snapshots, oldest first.
    ready: VecDeque<FsId>,
    /// Starts no new cuts.
    pub quiet: bool,
}

impl Coordinator {
    pub fn new(map: Map) -> Self {
        Self {
            map,
            leaders: BTreeMap::new(),
            last_id: FsId::FIRST_SNAPSHOT,
            last_call: 0,
            calls: BTreeMap::new(),
            works: BTreeMap::new(),
            ready: VecDeque::new(),
            quiet: false,
        }
    }

    /// Schedules the next snapshot, if the run has any.
    pub fn rest(&mut self, step: &mut Step<'_>) {
        if step.faults.snapshot_mean > 0 && !self.quiet {
            let nanos = step.rng.around(step.faults.snapshot_mean);
            step.after(nanos, Node::Coordinator, 0, Timer::Snapshot);
        }
    }

    /// Describes its unfinished work, if any.
    pub fn waits_for(&self) -> Option<String> {
        let (id, work) = self.works.first_key_value()?;
        Some(format!("snapshot {} is unfinished: {:?}, with {:?}", id.snapshot_number(), work.driver, work.replies))
    }

    /// Handles a timer.
    pub fn wake(&mut self, timer: Timer, step: &mut Step<'_>) {
        match timer {
            // The filesystem has no root yet.
            Timer::Snapshot if self.quiet || step.watch.attrs.is_empty() => self.rest(step),
            Timer::Snapshot => {
                self.last_id.0 += 1;
                self.begin(self.last_id, Some(CutDriver::new(FS, self.last_id, step.now / MS)), step);
            }
            Timer::SnapshotRound(id) => self.send_round(id, step),
            Timer::Call(id) => self.answered(id, None, step),
            _ => {}
        }
    }

    /// A message has arrived.
    pub fn receive(&mut self, body: Body, step: &mut Step<'_>) {
        match body {
            Body::Answer { id, answer } => self.answered(id, Some(answer.reply), step),
            Body::Refused { id } => self.answered(id, None, step),
            _ => {}
        }
    }

    fn begin(&mut self, id: FsId, driver: Option<CutDriver>, step: &mut Step<'_>) {
        let only = (step.bug == Some(InjectedBug::StaggeredCuts) && driver.is_some()).then_some(ShardId(0));
        self.works.insert(id, Work { driver, began: step.now, only, replies: Vec::new() });
        self.send_round(id, step);
    }

    fn send_round(&mut self, snapshot: FsId, step: &mut Step<'_>) {
        let Some(work) = self.works.get_mut(&snapshot) else { return };
        let call = work.driver.as_ref().map_or_else(|| deletion(snapshot), CutDriver::call);
        let shards = self.map.shards.len();
        let previous = std::mem::replace(&mut work.replies, vec![Some(MetaReply::Done); shards]);
        if is_skipped(&call, step.bug) {
            return self.end_round(snapshot, step);
        }
        let is_called = |shard: &ShardId| match work.driver {
            Some(_) => work.only.is_none_or(|only| only == *shard),
            // Like the server, repeat a deletion only on the shards that have not finished it.
            None => !matches!(previous.get(usize::from(shard.0)), Some(Some(MetaReply::Done))),
        };
        for shard in (0..shards as u16).map(ShardId).filter(is_called) {
            self.last_call += 1;
            let (id, host) = (self.last_call, *self.leaders.entry(shard).or_insert(self.map.replicas(shard)[0]));
            self.calls.insert(id, Call { snapshot, shard, host });
            let request = MetaRequest { shard, epoch: Epoch(0), number: 0, call: call.clone() };
            step.send(Node::Coordinator, Node::Host(host), Body::Call { id, request, timeout_ns: CALL_TIMEOUT_NS });
            step.after(CALL_TIMEOUT_NS, Node::Coordinator, 0, Timer::Call(id));
        }
    }

    fn answered(&mut self, id: u64, reply: Option<MetaReply>, step: &mut Step<'_>) {
        let Some(Call { snapshot, shard, host }) = self.calls.remove(&id) else { return };
        let next = next_replica(self.map.replicas(shard), Some(host));
        let leader = match &reply {
            Some(MetaReply::Error(MetaError::NotServed { leader, .. })) => leader.unwrap_or(next),
            Some(_) => host,
            None => next,
        };
        self.leaders.insert(shard, leader);
        let Some(work) = self.works.get_mut(&snapshot) else { return };
        work.replies[usize::from(shard.0)] = reply;
        if self.calls.values().all(|call| call.snapshot != snapshot) {
            self.end_round(snapshot, step);
        }
    }

    fn end_round(&mut self, id: FsId, step: &mut Step<'_>) {
        let Some(Work { driver, began, only, replies }) = self.works.get_mut(&id) else { return };
        let Some(driver) = driver else {
            if replies.iter().all(|reply| matches!(reply, Some(MetaReply::Done))) {
                self.works.remove(&id);
            } else {
                step.after(RETRY_NS, Node::Coordinator, 0, Timer::SnapshotRound(id));
            }
            return;
        };
        let refusal = replies.iter().flatten().find(|reply| matches!(reply, MetaReply::Error(MetaError::Posix(_))));
        if let Some(refusal) = refusal {
            step.watch.violated(Rule::SnapshotRight, format!("{driver:?} was answered {refusal:?}"));
        }
        let has_failed_call = replies.iter().any(|reply| matches!(reply, None | Some(MetaReply::Error(_))));
        let mut progress = driver.advance(step.now / MS, replies);
        if let (CutProgress::Taken, Some(shard)) = (&progress, only)
            && usize::from(shard.0) + 1 < replies.len()
        {
            shard.0 += 1;
            (*driver, progress) = (CutDriver::new(FS, id, step.now / MS), CutProgress::Next { after_ms: 200 });
        }
        match progress {
            CutProgress::Next { after_ms } if !step.rng.chance(GIVEN_UP) => {
                let nanos = if has_failed_call { RETRY_NS } else { after_ms * MS };
                return step.after(nanos, Node::Coordinator, 0, Timer::SnapshotRound(id));
            }
            CutProgress::Next { .. } | CutProgress::Failed(_) => self.begin(id, None, step),
            CutProgress::Taken => {
                step.watch.snapshots.taken.insert(id, *began);
                self.works.remove(&id);
                self.ready.push_back(id);
                if self.ready.len() > KEPT {
                    // Not always the oldest, because the versions of a deleted snapshot may serve an earlier one.
                    let place = step.rng.below(self.ready.len() as u64) as usize;
                    let Some(old) = self.ready.remove(place) else { unreachable!("the place is in the list") };
                    self.begin(old, None, step);
                }
            }
        }
        self.rest(step);
    }
}

/// The call that deletes a snapshot on a shard.
fn deletion(id: FsId) -> MetaCall {
    let Input::Mutate(mutation) = host_mutation(FS, MutateOp::Snapshot(SnapshotOp::Drop { id })) else {
        unreachable!("a host's mutation is a mutation")
    };
    MetaCall::Mutate(mutation)
}

/// Whether an injected bug omits this step.
fn is_skipped(call: &MetaCall, bug: Option<InjectedBug>) -> bool {
    bug == Some(InjectedBug::UnflushedSnapshots) && matches!(call, MetaCall::Read { op: ReadOp::Snapshot(_), .. })
}
