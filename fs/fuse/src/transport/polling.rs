//! Lets lanes poll for requests on cores of their own, so that a request does not have to wake a thread.
//!
//! All lanes of a mount poll while any of them has had a request lately. After that, one sleeps on the device and the
//! others queue behind it, so the next request sets them all polling again. If each slept on the device, those that
//! lose the race for a request would be woken and put back to sleep by the kernel for every request.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// Whether this process has pinned a thread.
static HAS_PINNED: AtomicBool = AtomicBool::new(false);

/// What the polling lanes of a mount share.
pub(super) struct Polling {
    idle: Duration,
    started: Instant,
    /// When a request last arrived, counted from `started`.
    active_us: AtomicU64,
    /// Held by the lane that sleeps on the device.
    sleeper: Mutex<()>,
}

impl Polling {
    pub fn new(idle: Duration) -> Self {
        Self { idle, started: Instant::now(), active_us: AtomicU64::new(0), sleeper: Mutex::new(()) }
    }

    pub fn note_request(&self) {
        self.active_us.store(self.started.elapsed().as_micros() as u64, Ordering::Relaxed);
    }

    fn is_idle(&self) -> bool {
        self.started.elapsed() >= Duration::from_micros(self.active_us.load(Ordering::Relaxed)) + self.idle
    }

    /// Returns when `device`, which had no request, should be read again.
    pub fn wait(&self, device: &File) -> io::Result<()> {
        if !self.is_idle() {
            // Another lane, or the thread that is about to send a request, may need this core.
            std::thread::yield_now();
            return Ok(());
        }
        let _sleeper = self.sleeper.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_idle() {
            match poll(&mut [PollFd::new(device.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE) {
                Ok(_) => self.note_request(),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }
}

/// Pins the calling thread.
pub(crate) fn pin(core: usize) -> Result<(), Errno> {
    let mut only = CpuSet::new();
    only.set(core)?;
    HAS_PINNED.store(true, Ordering::Relaxed);
    sched_setaffinity(Pid::from_raw(0), &only)
}

/// Gives the calling thread all cores of the process. A thread that a request may have started calls this first,
/// because it inherits the core of a pinned lane.
pub fn unpin() {
    if HAS_PINNED.load(Ordering::Relaxed)
        && let Err(error) = sched_getaffinity(Pid::this()).and_then(|all| sched_setaffinity(Pid::from_raw(0), &all))
    {
        tracing::debug!(%error, "cannot unpin a new thread");
    }
}
