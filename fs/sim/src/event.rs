//! Events, timers, and the context in which a node handles them.

use std::collections::BTreeSet;

use forebay_meta::Placement;
use forebay_types::{FsId, HostId, InodeId, SessionId, ShardId};
use forebay_wire::lease::{Registration, Revoke};

use crate::check::Watch;
use crate::client::Requester;
use crate::faults::{Faults, InjectedBug};
use crate::history::History;
use crate::net::{Body, Node, Packet};
use crate::rng::Rng;

/// The reason for a node's wake-up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Timer {
    Tick,
    Flushed,
    Heartbeat,
    FetchLate(ShardId, HostId),
    SettleIn(ShardId, u64),
    /// A timeout or backoff of a cross-shard transaction step.
    Step(u64),
    /// Calls check their deadlines.
    Look,
    Call(u64),
    Program(usize, u64),
    Ask(Requester, u64),
    /// A program retries an operation on a split directory.
    PlaceAgain(usize, u64),
    /// A program's lock wait is interrupted.
    WaitTimeout(u64),
    /// A failed lock release is retried.
    Insist(u64),
    /// A revoked delegation's time slice has ended.
    Turn(Registration, Revoke),
    /// The operation log is due.
    Log,
    /// A file's dirty data is due.
    WriteOld(InodeId),
    Register(ShardId, u64),
    Poll(HostId, u64),
    Give(u64),
    Renew,
    /// The next snapshot is due.
    Snapshot,
    /// The next round of a snapshot's cut or deletion is due.
    SnapshotRound(FsId),
}

/// A fault, or the recovery from one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Crash,
    Restart(HostId),
    Part,
    Heal,
    PauseHost,
    PauseClient,
    HandOver,
    LoseSession,
    LoseRow,
    /// A host and a client are both isolated and paused.
    Maroon,
}

pub(crate) enum Event {
    Arrives(Box<Packet>),
    /// A host learns that its Raft messages to another were lost.
    Lost {
        host: HostId,
        to: HostId,
        shard: ShardId,
    },
    Wakes {
        node: Node,
        life: u32,
        timer: Timer,
    },
    Fault(Fault),
    /// The background `fsck` sends its next request.
    Inspects,
}

/// A scheduled event, ordered by time and then by scheduling order.
pub(crate) struct Scheduled {
    pub at: u64,
    pub number: u64,
    pub event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

/// An effect of a node's step.
pub(crate) enum Emit {
    Send(Box<Packet>),
    After { nanos: u64, node: Node, life: u32, timer: Timer },
}

/// The context available to a node during one step.
pub(crate) struct Step<'a> {
    pub now: u64,
    pub rng: &'a mut Rng,
    pub watch: &'a mut Watch,
    pub history: &'a mut History,
    pub faults: &'a Faults,
    pub bug: Option<InjectedBug>,
    /// Chooses placement groups for new stripes.
    pub placement: &'a dyn Placement,
    /// Sessions that have ended, whether or not any node knows.
    pub ended: &'a BTreeSet<SessionId>,
    pub emits: &'a mut Vec<Emit>,
    pub sessions: &'a mut u64,
}

impl Step<'_> {
    pub fn send(&mut self, from: Node, to: Node, body: Body) {
        self.emits.push(Emit::Send(Box::new(Packet { from, to, body })));
    }

    pub fn after(&mut self, nanos: u64, node: Node, life: u32, timer: Timer) {
        self.emits.push(Emit::After { nanos, node, life, timer });
    }

    /// Returns a new session id.
    pub fn next_session(&mut self) -> SessionId {
        *self.sessions += 1;
        SessionId(*self.sessions)
    }
}
