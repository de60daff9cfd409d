//! Steps that shards ask of each other: sent until they are answered. The twin of `server`'s `metadata/outbox.rs`.

use std::collections::BTreeMap;

use forebay_meta::{Errand, Progress};
use forebay_types::{Epoch, HostId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply, MetaRequest, PeerStep, TxnId};

use super::{Host, Work};
use crate::event::{Step, Timer};
use crate::net::{Body, Node};

const TIMEOUT_NS: u64 = 2_000_000_000;
const PAUSE_FIRST_NS: u64 = 5_000_000;
const PAUSE_LONGEST_NS: u64 = 100_000_000;

struct UnderWay {
    from: ShardId,
    errand: Errand,
    /// The number of the attempt, or of the pause after it.
    token: u64,
    asked: Option<HostId>,
    pause_ns: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct Outbox {
    under_way: BTreeMap<(TxnId, u32), UnderWay>,
    leaders: BTreeMap<ShardId, HostId>,
    last_token: u64,
}

impl Outbox {
    fn by_token(&mut self, token: u64) -> Option<&mut UnderWay> {
        self.under_way.values_mut().find(|under_way| under_way.token == token)
    }

    fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }
}

impl Host {
    /// Sends a step of `from` to shard `to`, unless it is under way already.
    pub(super) fn send_step(&mut self, from: ShardId, to: ShardId, what: PeerStep, step: &mut Step<'_>) {
        self.begin_errand(from, Errand::new(to, what), step);
    }

    fn begin_errand(&mut self, from: ShardId, errand: Errand, step: &mut Step<'_>) {
        let key = errand.name();
        if self.outbox.under_way.contains_key(&key) {
            return;
        }
        let token = self.outbox.next_token();
        let under_way = UnderWay { from, errand, token, asked: None, pause_ns: PAUSE_FIRST_NS };
        self.outbox.under_way.insert(key, under_way);
        self.ask_step(token, step);
    }

    fn ask_step(&mut self, token: u64, step: &mut Step<'_>) {
        let leaders = self.outbox.leaders.clone();
        let map = self.map.clone();
        let Some(under_way) = self.outbox.by_token(token) else { return };
        let (to, call) = under_way.errand.ask();
        let host = leaders.get(&to).copied().unwrap_or(map.replicas(to)[0]);
        under_way.asked = Some(host);
        let request = MetaRequest { shard: to, epoch: Epoch(0), number: 0, call };
        step.send(self.node(), Node::Host(host), Body::Call { id: token, request, timeout_ns: TIMEOUT_NS });
        self.after(step, TIMEOUT_NS, Timer::Step(token));
    }

    /// A step was answered, or nobody listens there.
    pub(super) fn step_answered(&mut self, token: u64, reply: Option<MetaReply>, step: &mut Step<'_>) {
        let Some(under_way) = self.outbox.by_token(token) else { return };
        let (to, asked) = (under_way.errand.ask().0, under_way.asked);
        match reply {
            Some(MetaReply::Error(MetaError::NotServed { leader, .. })) => self.not_leader(to, asked, leader),
            Some(MetaReply::Error(MetaError::Busy | MetaError::Storage { .. })) => {}
            Some(reply) => return self.go_on(token, reply, step),
            None => self.not_leader(to, asked, None),
        }
        self.pause_step(token, step);
    }

    /// With an answer there is more to ask, or the shard whose transaction it is hears of it.
    fn go_on(&mut self, token: u64, reply: MetaReply, step: &mut Step<'_>) {
        let (now, next) = (self.clock.wall(step.now), self.outbox.next_token());
        let Some(under_way) = self.outbox.by_token(token) else { return };
        let (from, name) = (under_way.from, under_way.errand.name());
        (under_way.token, under_way.pause_ns) = (next, PAUSE_FIRST_NS);
        let Some(replica) = self.replicas.get(&from) else { return };
        match under_way.errand.answered(&replica.shard, now, reply).expect("the store works") {
            Progress::Ends { input, next } => {
                self.outbox.under_way.remove(&name);
                self.inbox.push_back(Work::Input(from, None, *input, None));
                if let Some(next) = next {
                    self.begin_errand(from, *next, step);
                }
            }
            Progress::GoesOn => self.ask_step(next, step),
        }
    }

    fn pause_step(&mut self, token: u64, step: &mut Step<'_>) {
        let next = self.outbox.next_token();
        let Some(under_way) = self.outbox.by_token(token) else { return };
        let pause = under_way.pause_ns;
        under_way.pause_ns = (pause * 2).min(PAUSE_LONGEST_NS);
        (under_way.token, under_way.asked) = (next, None);
        self.after(step, pause, Timer::Step(next));
    }

    /// An attempt has taken too long, or a pause is over.
    pub(super) fn step_late(&mut self, token: u64, step: &mut Step<'_>) {
        let Some(under_way) = self.outbox.by_token(token) else { return };
        let to = under_way.errand.ask().0;
        match under_way.asked {
            Some(asked) => {
                self.not_leader(to, Some(asked), None);
                self.pause_step(token, step);
            }
            None => self.ask_step(token, step),
        }
    }

    fn not_leader(&mut self, shard: ShardId, asked: Option<HostId>, hint: Option<HostId>) {
        let next =
            hint.filter(|hint| Some(*hint) != asked).unwrap_or_else(|| next_replica(self.map.replicas(shard), asked));
        if self.outbox.leaders.get(&shard).copied().is_none_or(|known| Some(known) == asked) {
            self.outbox.leaders.insert(shard, next);
        }
    }
}

/// Whom to ask after one that does not lead.
pub(crate) fn next_replica(replicas: &[HostId], asked: Option<HostId>) -> HostId {
    let at = asked.and_then(|asked| replicas.iter().position(|host| *host == asked));
    replicas[at.map_or(0, |at| (at + 1) % replicas.len())]
}
