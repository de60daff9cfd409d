//! Monitors waiting requests, and cancels them on a signal, on the caller's exit or at their deadline.
//!
//! The dispatcher adds a request that does not complete at once, and marks it as over after the reply. An INTERRUPT can
//! arrive on another lane, and so before its request; its id is kept and applied when the request is added. One thread
//! checks all waiting requests every 250 ms, and sleeps while there are none.
//!
//! When a request is cancelled:
//!
//! * A lock wait: on any signal.
//! * Other requests: at once on a fatal signal. After [`TERMINATION_GRACE`] on a termination signal that the caller handles, since
//!   batch systems use those to have applications save their results. After [`GRACE`] on any other signal.
//! * A sync: at once on a fatal signal, after [`GRACE`] on a handled termination signal, and never on other signals,
//!   because databases use timers and abort if a sync fails.
//! * A FLUSH by a caller that is already exiting, which no signal reaches, or that is closing its files after a
//!   termination signal: after [`GRACE`], counted once for all its files. Write-back continues without it.
//! * Everything except a lock wait: at the deadline. For requests that move data, the timeout counts from the last sign
//!   of progress, up to [`LONGEST`] timeouts in total.
//!
//! A hard mount has no deadline, and treats other signals as a sync does.
//!
//! A cancelled request's handler stops and replies. If it has not done so shortly afterwards, this module sends the
//! reply, so that a bug in the filesystem cannot block a caller forever.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::errno::Errno;

use super::caller::{self, Urgency};
use super::pause::LockWait;
use super::pending::{PARKED, Pending};
use crate::abi::Opcode;
use crate::transport::Ticket;

/// Delay before cancelling after a non-urgent signal, or for a caller that is exiting.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Delay before cancelling after a handled termination signal. A failover is shorter, and a user pressing Ctrl-C can
/// wait this long.
pub(super) const TERMINATION_GRACE: Duration = Duration::from_secs(2);
/// How long after a termination signal the caller is assumed to be closing its files.
const CLOSING: Duration = Duration::from_secs(60);
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Age at which a read's caller is checked for signals even without an INTERRUPT.
const READ_CHECK_AGE: Duration = Duration::from_secs(1);
/// Added to the timeout, so that the filesystem's own deadlines fire first.
const MARGIN: Duration = Duration::from_secs(1);
/// Maximum duration of a request that makes progress, in multiples of the timeout.
const LONGEST: u32 = 10;
/// Maximum number of INTERRUPTs kept in each part whose request has not been seen. Far more than the number of threads
/// that can be between reading a request and adding it.
const EARLY_MAX: usize = 128;
/// The waiting requests are split by their ids, so that threads rarely meet.
const PARTS: usize = 32;
/// Maximum number of exiting callers tracked. A full table is cleared.
const ENDING_MAX: usize = 4096;

/// The table of waiting requests.
pub(super) struct Requests {
    parts: [Part; PARTS],
    /// Never locked by a thread that holds a part.
    table: Mutex<Table>,
    /// Set while the monitor thread may be waiting for `busy`.
    is_asleep: AtomicBool,
    /// Wakes the monitor thread when a request is added.
    busy: Condvar,
    timeout: Duration,
    is_hard: bool,
    /// Set when a timeout is logged, and cleared when a request completes in time.
    told: AtomicBool,
}

#[derive(Default)]
#[repr(align(128))]
struct Part {
    waiting: Mutex<Waiting>,
    /// Whether it has requests. It changes under the lock.
    is_used: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    /// Those that are over leave in batches, which spares each a second lock.
    requests: HashMap<u64, Arc<Pending>>,
    /// The size at which the next batch leaves.
    prune_at: usize,
    early: VecDeque<u64>,
}

impl Waiting {
    fn prune(&mut self) {
        self.requests.retain(|_, request| !request.is_over.load(Ordering::Acquire));
        self.prune_at = 2 * self.requests.len() + 2;
    }
}

impl Part {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    fn requests(&self) -> Vec<Arc<Pending>> {
        let mut waiting = self.lock();
        waiting.prune();
        self.is_used.store(!waiting.requests.is_empty(), Ordering::SeqCst);
        waiting.requests.values().cloned().collect()
    }
}

#[derive(Default)]
struct Table {
    /// Lock waits that run again after a pause, by id. The kernel's ids rise.
    parked: BTreeMap<u64, (Bytes, Ticket)>,
    /// Exiting callers whose FLUSH had to wait, and since when.
    ending: HashMap<u32, Instant>,
    /// Callers whose requests were cancelled by a termination signal, and since when.
    terminating: HashMap<u32, Instant>,
    over: bool,
}

impl Requests {
    pub fn new(timeout: Duration, is_hard: bool) -> Arc<Self> {
        let (parts, table, is_asleep, busy, told) = Default::default();
        Arc::new(Self { parts, table, is_asleep, busy, timeout, is_hard, told })
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn part(&self, unique: u64) -> &Part {
        // The kernel's ids are even.
        &self.parts[(unique / 2) as usize % PARTS]
    }

    fn waiting(&self) -> Vec<Arc<Pending>> {
        self.parts.iter().filter(|part| part.is_used()).flat_map(Part::requests).collect()
    }

    /// Adds a waiting request.
    pub fn add(&self, request: &Arc<Pending>) {
        let own = self.part(request.header.unique);
        let mut part = own.lock();
        if part.requests.len() >= part.prune_at {
            part.prune();
        }
        part.requests.insert(request.header.unique, request.clone());
        if !own.is_used() {
            own.is_used.store(true, Ordering::SeqCst);
        }
        let early = part.early.iter().position(|unique| *unique == request.header.unique);
        if let Some(place) = early {
            part.early.remove(place);
        }
        drop(part);
        let timed_out = request.header.opcode == Opcode::Flush
            && self.lock().ending.get(&request.pid()).is_some_and(|since| since.elapsed() >= GRACE);
        // The monitor sets this before it looks at the parts, and holds the table until it waits.
        if self.is_asleep.load(Ordering::SeqCst) {
            let _table = self.lock();
            self.is_asleep.store(false, Ordering::SeqCst);
            self.busy.notify_one();
        }
        if timed_out {
            request.cancel(Errno::EINTR);
        } else if early.is_some() {
            self.signalled(request);
        }
    }

    /// Removes a request after its reply.
    pub fn remove(&self, request: &Pending) {
        request.is_over.store(true, Ordering::Release);
        if self.told.load(Ordering::Relaxed) && request.broken().is_none() {
            self.told.store(false, Ordering::Relaxed);
        }
    }

    /// Handles INTERRUPT: the caller of request `unique` has received a signal.
    pub fn interrupt(&self, unique: u64) {
        let mut part = self.part(unique).lock();
        match part.requests.get(&unique).filter(|request| !request.is_over.load(Ordering::Acquire)).cloned() {
            Some(request) => {
                drop(part);
                self.signalled(&request);
            }
            None => {
                if part.early.len() >= EARLY_MAX {
                    part.early.pop_front();
                }
                part.early.push_back(unique);
            }
        }
    }

    /// The opcode and caller of each waiting request, except of lock waits that have not been cancelled.
    pub fn unfinished(&self) -> Vec<(Opcode, u32)> {
        let unfinished =
            self.waiting().into_iter().filter(|request| !request.waits_for_lock || request.broken().is_some());
        unfinished.map(|request| (request.header.opcode, request.pid())).collect()
    }

    /// Has the handlers of lock waits stop and [park](Self::park) them. Returns whether any has yet to do so.
    pub fn stop_lock_waits(&self) -> bool {
        let waits: Vec<_> = self.waiting().into_iter().filter(|request| request.waits_for_lock).collect();
        waits.iter().for_each(|request| request.cancel(PARKED));
        waits.iter().any(|request| matches!(request.broken(), Some((PARKED, _))))
    }

    /// Keeps a request that has no handler until [`Self::take_parked`].
    pub fn park(&self, unique: u64, request: Bytes, ticket: Ticket) {
        self.lock().parked.insert(unique, (request, ticket));
    }

    pub fn parked(&self) -> Vec<LockWait> {
        let table = self.lock();
        table
            .parked
            .values()
            .map(|(request, ticket)| LockWait { lane: ticket.slot(), request: request.clone() })
            .collect()
    }

    pub fn take_parked(&self) -> Vec<(Bytes, Ticket)> {
        std::mem::take(&mut self.lock().parked).into_values().collect()
    }

    /// Ends [`Self::watch`].
    pub fn end(&self) {
        self.lock().over = true;
        self.busy.notify_one();
    }

    /// Monitors waiting requests until [`Self::end`]. The value of `progress` changes while servers are replying.
    pub fn watch(&self, progress: impl Fn() -> u64) {
        let (mut seen, mut progress_at) = (progress(), Instant::now());
        loop {
            let mut table = self.lock();
            loop {
                self.is_asleep.store(true, Ordering::SeqCst);
                if table.over || self.parts.iter().any(Part::is_used) {
                    break;
                }
                table = self.busy.wait(table).unwrap_or_else(PoisonError::into_inner);
                // The request may have ended already. Sleeping again at once would cost each request a wake-up.
                if !self.is_asleep.load(Ordering::SeqCst) {
                    break;
                }
            }
            self.is_asleep.store(false, Ordering::SeqCst);
            if !table.over {
                table = self.busy.wait_timeout(table, CHECK_INTERVAL).unwrap_or_else(PoisonError::into_inner).0;
            }
            if table.over {
                return;
            }
            drop(table);
            let waiting = self.waiting();
            let now = Instant::now();
            let current = progress();
            if current != seen {
                (seen, progress_at) = (current, now);
            }
            waiting.iter().for_each(|request| self.look(request, now, progress_at));
        }
    }

    fn look(&self, request: &Pending, now: Instant, progress_at: Instant) {
        if let Some((errno, at)) = request.broken() {
            let wait_limit = if request.parts() { self.timeout + MARGIN } else { CHECK_INTERVAL };
            if errno != PARKED && now.saturating_duration_since(at) >= wait_limit && request.is_open() {
                tracing::error!(opcode = ?request.header.opcode, unique = request.header.unique, "did not stop");
                request.answer(Err(errno));
            }
            return;
        }
        if let Some(at) = request.interrupted.get() {
            let waited = now.saturating_duration_since(*at);
            let syncs = makes_durable(request.header.opcode);
            match caller::urgency(request.pid()) {
                Urgency::Now => return self.end_for_signal(request),
                Urgency::Soon if waited >= if syncs { GRACE } else { TERMINATION_GRACE } => {
                    return self.end_for_signal(request);
                }
                Urgency::Later if waited >= GRACE && !syncs && !self.is_hard => return request.cancel(Errno::EINTR),
                _ => {}
            }
        }
        // Read-ahead is a background request and gets no INTERRUPT, but the reader still waits for its pages.
        let age = now.saturating_duration_since(request.since);
        if request.header.opcode == Opcode::Read && age >= READ_CHECK_AGE && request.pid() != 0 {
            match caller::urgency(request.pid()) {
                Urgency::Now => return request.cancel(Errno::EINTR),
                Urgency::Soon if age >= TERMINATION_GRACE => return request.cancel(Errno::EINTR),
                _ => {}
            }
        }
        if request.header.opcode == Opcode::Flush && self.is_past_grace(request.pid(), now) {
            return request.cancel(Errno::EINTR);
        }
        if !request.waits_for_lock && !self.is_hard && now >= self.deadline(request, progress_at) {
            self.tell(request);
            request.cancel(late(request.header.opcode));
        }
    }

    /// Whether the caller has been exiting for longer than the grace period.
    fn is_past_grace(&self, pid: u32, now: Instant) -> bool {
        if pid == 0 {
            return false;
        }
        let mut table = self.lock();
        let lately = |at: &Instant| now.saturating_duration_since(*at) < CLOSING;
        let asked = table.terminating.get(&pid).copied().filter(lately);
        if asked.is_none() && !caller::is_ending(pid) {
            return false;
        }
        if table.ending.len() >= ENDING_MAX {
            table.ending.clear();
        }
        // Count the time already waited after the termination signal.
        let begin = asked.map_or(now, |at| at.min(now.checked_sub(TERMINATION_GRACE).unwrap_or(now)));
        let since = *table.ending.entry(pid).or_insert(begin);
        now.saturating_duration_since(since) >= GRACE
    }

    /// Handles a signal to the request's caller.
    fn signalled(&self, request: &Pending) {
        // The kernel reports only the first signal for a request.
        let _ = request.interrupted.set(Instant::now());
        match caller::urgency(request.pid()) {
            Urgency::Now => self.end_for_signal(request),
            Urgency::Soon if request.waits_for_lock => self.end_for_signal(request),
            _ if request.waits_for_lock => request.cancel(Errno::EINTR),
            _ => {}
        }
    }

    /// Cancels a request after a termination signal, and records the caller, which will close its files next.
    fn end_for_signal(&self, request: &Pending) {
        let mut table = self.lock();
        if table.terminating.len() >= ENDING_MAX {
            table.terminating.clear();
        }
        let since = request.interrupted.get().copied().unwrap_or_else(Instant::now);
        table.terminating.insert(request.pid(), since);
        drop(table);
        request.cancel(Errno::EINTR);
    }

    fn deadline(&self, request: &Pending, progress_at: Instant) -> Instant {
        let from_start = request.since + self.timeout;
        if !request.moves_data {
            return from_start + MARGIN;
        }
        from_start.max(progress_at + self.timeout).min(request.since + self.timeout * LONGEST) + MARGIN
    }

    /// Logs a timeout, but only once until a request completes in time again.
    fn tell(&self, request: &Pending) {
        if !self.told.swap(true, Ordering::Relaxed) {
            let (opcode, node, pid) = (request.header.opcode, request.header.node.0, request.pid());
            let seconds = self.timeout.as_secs();
            tracing::warn!(?opcode, node, pid, seconds, "requests are failing: no reply within the mount's timeo");
        }
    }
}

fn makes_durable(opcode: Opcode) -> bool {
    matches!(opcode, Opcode::Fsync | Opcode::FsyncDir | Opcode::SyncFs | Opcode::Destroy)
}

/// The errno for a request that timed out. Close and sync may only fail with `EIO`.
fn late(opcode: Opcode) -> Errno {
    let ends = matches!(opcode, Opcode::Flush | Opcode::Release) || makes_durable(opcode);
    if ends { Errno::EIO } else { Errno::ETIMEDOUT }
}

#[cfg(test)]
#[path = "requests_tests.rs"]
mod tests;
