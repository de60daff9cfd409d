//! Follows the processes that have closed a file, to find those that end right afterwards.
//!
//! A program that dies of an exception or in a signal's handler closes its half file while it unwinds. One that saves and
//! then fails looks the same, so its files are only *doubted*.

use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_client::{ClientError, Filesystem, wall_clock};
use forebay_fuse::session::{catches, exit_status, until_ended};
use forebay_types::InodeId;
use nix::libc::{SIGINT, SIGKILL, SIGTERM};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::{Watched, keep_trying, mark, watched_attr};

/// `forebay_tier::export::Doubt` reads it.
const DOUBTED: &[u8] = b"user.forebay.doubted";
/// A process that lives this long after a close was not dying.
const UNWINDING: Duration = Duration::from_secs(30);
/// How many of a process's last files count. It may write a few reports while it unwinds.
const FILES_MAX: usize = 16;

/// A close that a process has made itself.
#[derive(Debug)]
pub(super) struct Closed {
    pub ino: InodeId,
    pub thread: u32,
    pub at: Instant,
    /// Whether a `write` is known. Writes through a mapping or a channel are not.
    pub is_written: bool,
    pub jobs: Vec<Arc<Watched>>,
}

/// Which signals a process has handlers for.
#[derive(Clone, Copy, Debug)]
struct Handlers {
    termination: bool,
    interrupt: bool,
}

#[derive(Debug)]
struct Writer {
    pidfd: Arc<OwnedFd>,
    /// At its last close.
    handlers: Handlers,
    files: VecDeque<Closed>,
}

impl Writer {
    fn has_ended(&self) -> bool {
        poll(&mut [PollFd::new(self.pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
    }
}

/// What a process's wait status says about its last files, as the word for the mark.
fn doubt(status: Option<i32>, handlers: Handlers) -> Option<&'static str> {
    match status {
        // Only a handler runs code between the signal and the end, and it may exit with 0.
        Some(0 | SIGKILL | SIGTERM) => handlers.termination.then_some("ended"),
        Some(_) => Some("failed"),
        // Interpreters with exceptions catch SIGINT, and `cp` does not.
        None => (handlers.termination || handlers.interrupt).then_some("ended"),
    }
}

#[derive(Debug, Default)]
pub(super) struct Writers {
    by_process: Mutex<HashMap<u32, Writer>>,
    /// Shared while files are being marked.
    marking: RwLock<()>,
}

impl Writers {
    fn by_process(&self) -> MutexGuard<'_, HashMap<u32, Writer>> {
        self.by_process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call it while the process waits in `close`, so that its id is still its own.
    pub fn follow(self: &Arc<Self>, fs: &Filesystem, process: u32, file: Closed) -> Option<()> {
        let [termination, interrupt] = catches(process, [SIGTERM, SIGINT]);
        let (handlers, mut all) = (Handlers { termination, interrupt }, self.by_process());
        let writer = match all.get_mut(&process) {
            Some(writer) => writer,
            None => {
                let pidfd = Arc::new(pidfd_open(Pid::from_raw(process.try_into().ok()?)?, PidfdFlags::empty()).ok()?);
                let (end, writers, fs) = (until_ended(pidfd.clone()), self.clone(), fs.clone());
                tokio::spawn(async move {
                    end.await;
                    writers.mark_ended(&fs).await;
                });
                all.entry(process).or_insert(Writer { pidfd, handlers, files: VecDeque::new() })
            }
        };
        writer.handlers = handlers;
        writer.files.truncate(FILES_MAX - 1);
        writer.files.push_front(file);
        Some(())
    }

    /// A later writer answers for the file.
    pub fn forget(&self, ino: InodeId) {
        self.by_process().values_mut().for_each(|writer| writer.files.retain(|file| file.ino != ino));
    }

    /// A thread renames the file that it has just closed only if that is whole.
    pub fn renamed(&self, thread: u32) {
        for Writer { files, .. } in self.by_process().values_mut() {
            files.iter().position(|file| file.thread == thread).and_then(|at| files.remove(at));
        }
    }

    /// Returns once the files of all processes that have ended have their marks.
    pub async fn settle(&self, fs: &Filesystem) {
        self.mark_ended(fs).await;
        drop(self.marking.write().await);
    }

    async fn mark_ended(&self, fs: &Filesystem) {
        let (now, _marking) = (Instant::now(), self.marking.read().await);
        let ended: Vec<_> = self.by_process().extract_if(|_, writer| writer.has_ended()).collect();
        for (process, Writer { pidfd, handlers, files }) in ended {
            let Some(word) = doubt(exit_status(process, pidfd.as_fd()), handlers) else { continue };
            for file in files.iter().filter(|file| now < file.at + UNWINDING) {
                keep_trying(file.ino, || Box::pin(mark_doubted(fs, file, word))).await;
            }
        }
    }
}

async fn mark_doubted(fs: &Filesystem, file: &Closed, word: &str) -> Result<(), ClientError> {
    let Some(attr) = watched_attr(fs, file.ino, &file.jobs).await? else { return Ok(()) };
    // The process may have opened an older save for writing, and only read it.
    let is_recent = wall_clock().secs.abs_diff(attr.mtime.secs) < 2 * UNWINDING.as_secs();
    if file.is_written || is_recent { mark(fs, &attr, DOUBTED, &format!(" {word}")).await } else { Ok(()) }
}

#[cfg(test)]
#[path = "writers_tests.rs"]
mod tests;
