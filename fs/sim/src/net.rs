//! The simulated network. Messages can be lost, duplicated, delayed and reordered, and links can break in one or both
//! directions.

use std::collections::BTreeSet;

use forebay_types::{HostId, SessionId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::lock::{LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaRequest};
use forebay_wire::raft::RaftMessage;

use crate::faults::Faults;
use crate::rng::Rng;

/// A network endpoint.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Node {
    Host(HostId),
    Client(u32),
    /// The session registry, which never fails but can be unreachable.
    Registry,
    /// The snapshot coordinator.
    Coordinator,
}

/// Rows of a shard's state.
pub(crate) type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// A message.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    Raft(RaftMessage),
    /// Requests a shard's snapshot.
    FetchState(ShardId),
    /// A shard's snapshot, or `None` if the host has no replica.
    State(ShardId, Option<Rows>),
    /// A call, with the caller's id for it and the caller's timeout.
    Call {
        id: u64,
        request: MetaRequest,
        timeout_ns: u64,
    },
    Answer {
        id: u64,
        answer: MetaAnswer,
    },
    Lease {
        id: u64,
        request: LeaseRequest,
        timeout_ns: u64,
    },
    LeaseAnswer {
        id: u64,
        reply: LeaseReply,
    },
    Lock {
        id: u64,
        request: LockRequest,
        timeout_ns: u64,
    },
    LockAnswer {
        id: u64,
        reply: LockReply,
    },
    /// The connection was refused or closed.
    Refused {
        id: u64,
    },
    /// A session renewal.
    Renew(SessionId),
    /// A host's heartbeat, with the sessions that its shards know.
    Heartbeat(Vec<SessionId>),
    /// The sessions from a heartbeat that have ended.
    Ended(Vec<SessionId>),
}

impl Body {
    /// Whether it may be duplicated. Raft messages may; calls use connections and may not.
    pub fn may_double(&self) -> bool {
        matches!(self, Self::Raft(_))
    }

    /// A number that identifies the message type in the digest.
    pub fn tag(&self) -> u64 {
        match self {
            Self::Raft(message) => 0x100 + u64::from(message.shard.0),
            Self::FetchState(_) => 1,
            Self::State(..) => 2,
            Self::Call { .. } => 3,
            Self::Answer { .. } => 4,
            Self::Lease { .. } => 5,
            Self::LeaseAnswer { .. } => 6,
            Self::Refused { .. } => 7,
            Self::Heartbeat(_) => 8,
            Self::Ended(_) => 9,
            Self::Renew(_) => 10,
            Self::Lock { .. } => 11,
            Self::LockAnswer { .. } => 12,
        }
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub from: Node,
    pub to: Node,
    pub body: Body,
}

/// The state of all links.
#[derive(Default)]
pub(crate) struct Net {
    blocked: BTreeSet<(Node, Node)>,
    /// Fault injection has stopped.
    pub calm: bool,
}

impl Net {
    /// Returns the delay of each copy of a packet; empty if it is lost.
    pub fn copies(&self, rng: &mut Rng, faults: &Faults, packet: &Packet) -> Vec<u64> {
        let delay = |rng: &mut Rng| rng.between(faults.delay_ns.0, faults.delay_ns.1);
        if packet.from == packet.to {
            return vec![delay(rng) / 10];
        }
        if self.blocked.contains(&(packet.from, packet.to)) {
            return Vec::new();
        }
        if self.calm {
            return vec![delay(rng)];
        }
        let lost = rng.chance(faults.loss);
        let count = usize::from(!lost) + usize::from(packet.body.may_double() && rng.chance(faults.duplicates));
        let late = |rng: &mut Rng| if rng.chance(faults.late) { rng.below(faults.late_ns) } else { 0 };
        (0..count).map(|_| delay(rng) + late(rng)).collect()
    }

    pub fn heal(&mut self) {
        self.blocked.clear();
    }

    /// Breaks the links between a node and others.
    pub fn isolate(&mut self, node: Node, others: &[Node]) {
        self.heal();
        for other in others.iter().filter(|other| **other != node) {
            self.blocked.extend([(node, *other), (*other, node)]);
        }
    }

    /// Partitions the network: isolates one node, splits it in two, or breaks one direction of one link.
    pub fn part(&mut self, rng: &mut Rng, nodes: &[Node]) {
        self.heal();
        let side: BTreeSet<Node> = match rng.below(4) {
            0 | 1 => BTreeSet::from([*rng.pick(nodes)]),
            2 => nodes.iter().copied().filter(|_| rng.chance(500)).collect(),
            _ => {
                for _ in 0..rng.between(1, 3) {
                    self.blocked.insert((*rng.pick(nodes), *rng.pick(nodes)));
                }
                return;
            }
        };
        let (one_way, inwards) = (rng.chance(300), rng.chance(500));
        for a in nodes.iter().filter(|node| side.contains(node)) {
            for b in nodes.iter().filter(|node| !side.contains(node)) {
                if !one_way || !inwards {
                    self.blocked.insert((*a, *b));
                }
                if !one_way || inwards {
                    self.blocked.insert((*b, *a));
                }
            }
        }
    }
}
