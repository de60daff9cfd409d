//! Lets lanes poll for requests on cores of their own, so that a request does not have to wake a thread.
//!
//! A mount polls while it has had a request lately, and no READ. Otherwise all its lanes are unpinned and sleep in their
//! reads, as without polling: reads need the cores for the threads that fetch and copy their data.
//!
//! No lane polls while another sleeps on the device, because that one would lose the race for each request after the
//! kernel has woken it. So the lanes rest until each has had a request, and those without a core go on resting.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// Whether this process has pinned a thread.
static HAS_PINNED: AtomicBool = AtomicBool::new(false);

/// The longest rest, because no signal ends one, and a session may want to pause.
const MAX_REST: Duration = Duration::from_millis(10);

/// How a lane looks for its next request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    Poll,
    /// [`Polling::has_read`] must follow.
    Sleep,
}

/// What the lanes of a mount share. Times count from `started`.
pub(super) struct Polling {
    idle_us: u64,
    started: Instant,
    polls_until_us: AtomicU64,
    sleeps_until_us: AtomicU64,
    /// The lanes that sleep on the device.
    sleepers: AtomicUsize,
    resting: Mutex<()>,
    changed: Condvar,
}

impl Polling {
    pub fn new(idle: Duration) -> Self {
        let (polls_until_us, sleeps_until_us, sleepers, resting, changed) = Default::default();
        let (idle_us, started) = (idle.as_micros() as u64, Instant::now());
        Self { idle_us, started, polls_until_us, sleeps_until_us, sleepers, resting, changed }
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// For how much longer the mount polls.
    fn time_left(&self) -> Duration {
        Duration::from_micros(self.polls_until_us.load(SeqCst).saturating_sub(self.now_us()))
    }

    /// Decides how a lane reads next. Returns `None` after it has rested instead.
    pub fn next(&self, has_core: bool) -> Option<Wait> {
        if self.time_left().is_zero() {
            self.sleepers.fetch_add(1, SeqCst);
            return Some(Wait::Sleep);
        }
        let may_poll = || has_core && self.sleepers.load(SeqCst) == 0;
        if may_poll() {
            return Some(Wait::Poll);
        }
        let resting = self.resting.lock().unwrap_or_else(PoisonError::into_inner);
        if !may_poll() {
            drop(self.changed.wait_timeout(resting, self.time_left().min(MAX_REST)));
        }
        None
    }

    /// Records the end of a read of the device. If that has yielded a request, `is_read` says whether it is a READ.
    pub fn has_read(&self, wait: Wait, is_read: Option<bool>) {
        let (now, mut has_changed) = (self.now_us(), false);
        match is_read {
            Some(true) => {
                self.sleeps_until_us.store(now + self.idle_us, Relaxed);
                has_changed = self.polls_until_us.swap(0, SeqCst) > now;
            }
            Some(false) if now >= self.sleeps_until_us.load(Relaxed) => {
                self.polls_until_us.store(now + self.idle_us, SeqCst);
            }
            _ => {}
        }
        if wait == Wait::Sleep && self.sleepers.fetch_sub(1, SeqCst) == 1 {
            has_changed |= !self.time_left().is_zero();
        }
        if has_changed {
            let _resting = self.resting.lock().unwrap_or_else(PoisonError::into_inner);
            self.changed.notify_all();
        }
    }
}

/// Pins the calling thread.
pub(super) fn pin(core: usize) -> Result<(), Errno> {
    let mut only = CpuSet::new();
    only.set(core)?;
    HAS_PINNED.store(true, Relaxed);
    sched_setaffinity(Pid::from_raw(0), &only)
}

/// Gives the calling thread all cores of the process. A thread that a request may have started calls this first,
/// because it inherits the core of a pinned lane.
pub fn unpin() {
    if HAS_PINNED.load(Relaxed)
        && let Err(error) = sched_getaffinity(Pid::this()).and_then(|all| sched_setaffinity(Pid::from_raw(0), &all))
    {
        tracing::debug!(%error, "cannot unpin a thread");
    }
}
