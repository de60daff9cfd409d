//! Sends cross-shard transaction steps until they are answered. Models `server`'s `metadata/outbox.rs`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use forebay_meta::{Progress, TxnDriver};
use forebay_types::{Epoch, HostId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply, MetaRequest, TxnId};

use super::{Host, Work};
use crate::event::{Step, Timer};
use crate::net::{Body, Node};

const TIMEOUT_NS: u64 = 2_000_000_000;
const PAUSE_FIRST_NS: u64 = 5_000_000;
const PAUSE_LONGEST_NS: u64 = 100_000_000;

/// An unanswered step of a transaction.
struct Call {
    txn_driver: (TxnId, u32),
    number: usize,
    request: MetaRequest,
    /// The host being called, or `None` during a backoff.
    asked: Option<HostId>,
    pause_ns: u64,
}

/// The transactions that this host drives, and their steps in flight.
#[derive(Default)]
pub(super) struct Outbox {
    errands: BTreeMap<(TxnId, u32), (ShardId, TxnDriver)>,
    /// Keyed by the token of the current attempt or backoff.
    calls: BTreeMap<u64, Call>,
    leaders: BTreeMap<ShardId, HostId>,
    last_token: u64,
}

impl Outbox {
    fn add(&mut self, call: Call) -> u64 {
        self.last_token += 1;
        self.calls.insert(self.last_token, call);
        self.last_token
    }
}

impl Host {
    /// Starts driving a transaction of shard `from`, unless it is already running.
    pub(super) fn begin_txn_driver(&mut self, from: ShardId, txn_driver: TxnDriver, step: &mut Step<'_>) {
        let name = txn_driver.name();
        if let Entry::Vacant(place) = self.outbox.errands.entry(name) {
            place.insert((from, txn_driver));
            self.send_all_steps(name, step);
        }
    }

    fn send_all_steps(&mut self, txn_driver: (TxnId, u32), step: &mut Step<'_>) {
        for (number, shard, call) in self.outbox.errands[&txn_driver].1.asks() {
            let request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
            self.send_step(Call { txn_driver, number, request, asked: None, pause_ns: PAUSE_FIRST_NS }, step);
        }
    }

    fn send_step(&mut self, call: Call, step: &mut Step<'_>) {
        let request = call.request.clone();
        let host = self.outbox.leaders.get(&request.shard).copied().unwrap_or(self.map.replicas(request.shard)[0]);
        let token = self.outbox.add(Call { asked: Some(host), ..call });
        step.send(self.node(), Node::Host(host), Body::Call { id: token, request, timeout_ns: TIMEOUT_NS });
        self.after(step, TIMEOUT_NS, Timer::Step(token));
    }

    /// Handles a step's reply, or a refused connection.
    pub(super) fn step_answered(&mut self, token: u64, reply: Option<MetaReply>, step: &mut Step<'_>) {
        let Some(call) = self.outbox.calls.remove(&token) else { return };
        let (to, asked) = (call.request.shard, call.asked);
        match reply {
            Some(MetaReply::Error(MetaError::NotServed { leader, .. })) => self.not_leader(to, asked, leader),
            Some(MetaReply::Error(MetaError::Busy | MetaError::Storage { .. })) => {}
            Some(reply) => return self.go_on(&call, reply, step),
            None => self.not_leader(to, asked, None),
        }
        self.pause_step(call, step);
    }

    /// Feeds a reply to its transaction, which then waits, sends more steps, or reports to its source shard.
    fn go_on(&mut self, call: &Call, reply: MetaReply, step: &mut Step<'_>) {
        let Some(&mut (from, ref mut txn_driver)) = self.outbox.errands.get_mut(&call.txn_driver) else { return };
        let Some(replica) = self.replicas.get(&from) else { return };
        let come_to = txn_driver.answered(&replica.shard, self.clock.wall(step.now), (call.number, reply));
        match come_to.expect("store failed") {
            Progress::Ends { input, next } => {
                self.outbox.errands.remove(&call.txn_driver);
                self.inbox.push_back(Work::Input(from, None, *input, None));
                if let Some(next) = next {
                    self.begin_txn_driver(from, *next, step);
                }
            }
            Progress::GoesOn if self.outbox.calls.values().any(|other| other.txn_driver == call.txn_driver) => {}
            Progress::GoesOn => self.send_all_steps(call.txn_driver, step),
        }
    }

    fn pause_step(&mut self, call: Call, step: &mut Step<'_>) {
        let pause = call.pause_ns;
        let token = self.outbox.add(Call { asked: None, pause_ns: (pause * 2).min(PAUSE_LONGEST_NS), ..call });
        self.after(step, pause, Timer::Step(token));
    }

    /// Handles an attempt's timeout or the end of a backoff.
    pub(super) fn step_late(&mut self, token: u64, step: &mut Step<'_>) {
        let Some(call) = self.outbox.calls.remove(&token) else { return };
        if call.asked.is_none() {
            return self.send_step(call, step);
        }
        self.not_leader(call.request.shard, call.asked, None);
        self.pause_step(call, step);
    }

    fn not_leader(&mut self, shard: ShardId, asked: Option<HostId>, hint: Option<HostId>) {
        let next =
            hint.filter(|hint| Some(*hint) != asked).unwrap_or_else(|| next_replica(self.map.replicas(shard), asked));
        if self.outbox.leaders.get(&shard).copied().is_none_or(|known| Some(known) == asked) {
            self.outbox.leaders.insert(shard, next);
        }
    }
}

/// Returns the replica to try after one that is not the leader.
pub(crate) fn next_replica(replicas: &[HostId], asked: Option<HostId>) -> HostId {
    let at = asked.and_then(|asked| replicas.iter().position(|host| *host == asked));
    replicas[at.map_or(0, |at| (at + 1) % replicas.len())]
}
