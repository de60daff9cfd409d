//! Stops a task that its requester has started again on another host.
//!
//! A requester gives up on a host that is paused or cut off. If that host went on later, it could replace newer
//! results with old ones, or remove newer files. So such a task runs only while it has a lease, which either of two
//! things grants:
//!
//! * A poll that quotes a progress version from after the lease last lapsed. A poll that has waited in the socket of a
//!   paused host cannot, and neither can one that follows another host's run, because each run's versions start at a
//!   random number.
//! * Replies from the other hosts that they do not know the task. These keep a task running while no requester polls
//!   it. They do not count for `forebay fs export`, because a killed command's export could overlap the next one.
//!
//! A new task has no lease, since its start may have waited in a socket too. One that stays without a lease ends with
//! [`TierError::NoTask`], so a requester that is still there starts it again. An export also ends if its host has heard
//! from neither the requester nor the other hosts for the length of a lease, because another export may have
//! [taken its turn](crate::export::turns).

use std::pin::pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;

use forebay_net::call_tier;
use forebay_types::TaskId;
use forebay_wire::map::HostState;
use forebay_wire::tier::{Delivery, TaskSpec, TierError, TierReply, TierRequest};
use futures::future::{join_all, poll_fn};
use futures::task::AtomicWaker;
use tokio::time::Instant;

use crate::lock;
use crate::stores::Stores;
use crate::task::Task;

/// How long a lease lasts. A requester waits for longer before it tries another host.
const LEASE: Duration = Duration::from_secs(3);
/// The other hosts are asked when a lease has less than this left, and have that long to reply.
const ASK_WITHIN: Duration = Duration::from_millis(1500);
/// Interval between looks at the lease. The first poll usually arrives before the first look.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a task waits without a lease. It keeps its part of the host's limits meanwhile, so this is short.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A task's permission to run.
pub(crate) struct Lease {
    state: Mutex<State>,
    granted: AtomicWaker,
}

struct State {
    until: Instant,
    /// The least progress version that a poll must quote.
    least_version: u64,
    /// Whether `least_version` has been raised since `until`.
    has_lapsed: bool,
    /// Set by [`Lease::require_contact`]: the task ends at this time, unless a poll or the other hosts confirm it first.
    contact_until: Option<Instant>,
}

impl State {
    /// Takes note that the host was in contact at the time `from`. Returns false if that is too late.
    fn note_contact(&mut self, from: Instant) -> bool {
        match &mut self.contact_until {
            Some(until) if from >= *until => return false,
            Some(until) => *until = (from + LEASE).max(*until),
            None => {}
        }
        true
    }
}

impl Lease {
    /// Whether a late run of a task could undo later changes, by replacing objects or by creating or removing files.
    pub fn is_needed_by(spec: &TaskSpec) -> bool {
        match spec {
            TaskSpec::Export { .. }
            | TaskSpec::Deliver(_)
            | TaskSpec::Job(_)
            | TaskSpec::Import { .. }
            | TaskSpec::Stage(_)
            | TaskSpec::Download { .. }
            | TaskSpec::Remove { .. } => true,
            TaskSpec::Recall { .. }
            | TaskSpec::Evict { .. }
            | TaskSpec::ApplyPolicy { .. }
            | TaskSpec::Collect { .. }
            | TaskSpec::CompactEvicted { .. }
            | TaskSpec::Warm { .. }
            | TaskSpec::Upload { .. }
            | TaskSpec::Own { .. }
            | TaskSpec::ReleaseTier { .. } => false,
        }
    }

    /// Whether a task continues while no requester polls it.
    pub fn outlives_requester(spec: &TaskSpec) -> bool {
        !matches!(spec, TaskSpec::Deliver(delivery) if delivery.tag == Delivery::COMMAND_TAG)
    }

    /// The lease of a run that begins with this progress version. It is not granted yet.
    pub fn new(version: u64) -> Self {
        let state = State { until: Instant::now(), least_version: version, has_lapsed: true, contact_until: None };
        Self { state: Mutex::new(state), granted: AtomicWaker::new() }
    }

    /// From now on, the task ends if its host is paused or cut off for the length of a lease.
    pub fn require_contact(&self) {
        let mut state = lock(&self.state);
        state.contact_until = Some(state.until);
    }

    /// Takes note of a poll that quotes `version`.
    pub fn polled(&self, task: &Task, version: u64) {
        let now = Instant::now();
        if (self.least_version(task, now)..=task.progress().version).contains(&version) {
            self.grant(now);
        }
    }

    fn least_version(&self, task: &Task, now: Instant) -> u64 {
        let mut state = lock(&self.state);
        if now >= state.until && !state.has_lapsed {
            task.change(|account| account.raise_version());
            (state.least_version, state.has_lapsed) = (task.progress().version, true);
        }
        state.least_version
    }

    /// Grants the lease on evidence from the time `from`.
    fn grant(&self, from: Instant) {
        let mut state = lock(&self.state);
        if !state.note_contact(from) {
            return;
        }
        state.until = state.until.max(from + LEASE);
        state.has_lapsed &= Instant::now() >= state.until;
        self.granted.wake();
    }

    fn until(&self) -> Instant {
        lock(&self.state).until
    }

    /// Runs `work` only while the lease is granted.
    pub async fn allow<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            self.granted.register(context.waker());
            // The clock is read here, because after a pause the work may be woken before any timer.
            if Instant::now() < self.until() { work.as_mut().poll(context) } else { Poll::Pending }
        })
        .await
    }

    /// Renews the lease of an unpolled task, if it [`outlives_requester`](Self::outlives_requester). Returns
    /// when the task has to end.
    pub async fn keep(&self, stores: &Stores, id: TaskId, outlives_requester: bool) {
        loop {
            // A timer is needed, because no event tells this loop that polls have stopped.
            tokio::time::sleep(LOOK_EVERY).await;
            let (now, until, contact_until) = (Instant::now(), self.until(), lock(&self.state).contact_until);
            if now >= until + WAIT_MAX || contact_until.is_some_and(|it| now >= it) {
                return;
            }
            let needed_by = if outlives_requester { Some(until) } else { contact_until };
            if let Some(by) = needed_by
                && now + ASK_WITHIN >= by
                && is_only_here(stores, id, now >= by).await
            {
                if outlives_requester {
                    self.grant(now);
                } else {
                    // Its polls may only be slow, because the requester cannot reach its first choice of host.
                    lock(&self.state).note_contact(now);
                }
            }
        }
    }
}

/// Whether no other host knows the task. A majority must say so, or with `needs_all` every host that is up.
async fn is_only_here(stores: &Stores, task: TaskId, needs_all: bool) -> bool {
    let Some(map) = stores.cluster().known_map() else { return false };
    let others = map.hosts.iter().filter(|it| it.state == HostState::Up && Some(&it.name) != stores.host_name.as_ref());
    let (request, mut asking) = (&TierRequest::Poll { task, wait_ms: 0, version: 0 }, Vec::new());
    for host in others {
        let peer = stores.cluster().peer(&host.address);
        asking.push(async move { call_tier(&peer, request, ASK_WITHIN).await });
    }
    let (replies, mut silent) = (join_all(asking).await, 0);
    for reply in &replies {
        match reply {
            Ok(TierReply::Progress(_)) => return false,
            // A host that takes no new tasks refuses those that it does not know.
            Ok(TierReply::Error(TierError::NoTask | TierError::TooManyTasks { .. })) => {}
            _ => silent += 1,
        }
    }
    silent == 0 || (!needs_all && 2 * silent <= replies.len())
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
