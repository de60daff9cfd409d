//! Tracks the *quiet* directories in which the kernel has long-lived dentries.
//!
//! A directory is quiet while the client has a shared lease on it and it was last modified over a minute ago. That age
//! only predicts that no node will change it soon. Coherence comes from expiring the dentries before the lease is
//! released.
//!
//! A split directory is never quiet. An entry's inode must be leased too, and a file must be as old and have one link.
//! It needs an export rule without root squash or lists of users or groups, because those are checked in each lookup.
//!
//! A thread that revalidates an entry sets its timeout when it runs again, which can undo an expiry. So the mount
//! repeats the expiry 0.1 s after the directory's last such reply. The client's own changes revoke nothing, so the
//! mount also checks every 0.1 s which directories are no longer quiet.

use std::time::{Duration, Instant};

use forebay_types::{Attr, InodeId, Timestamp};
use rustc_hash::FxHashMap;

const QUIET_AFTER: Duration = Duration::from_secs(60);

/// Whether an inode was last modified long enough ago.
pub(super) fn is_old(attr: &Attr, now: Timestamp) -> bool {
    now.as_nanos() - attr.mtime.as_nanos() >= QUIET_AFTER.as_nanos() as i128
}

/// The long-lived dentries of one quiet directory.
struct Dentries {
    /// When the last one was sent.
    sent: Instant,
    /// When the last one times out.
    until: Instant,
    /// When the last of those times out that an invalidation is waiting for.
    ending: Option<Instant>,
    /// Whether the directory was found not to be quiet any more since the last one was sent.
    is_disturbed: bool,
}

/// The directories whose dentries may not have timed out.
#[derive(Default)]
pub(super) struct QuietDirs {
    dirs: FxHashMap<InodeId, Dentries>,
    is_watched: bool,
}

impl QuietDirs {
    /// Records a dentry. Returns true if the caller must start a task that calls [`Self::review`].
    pub fn tell(&mut self, dir: InodeId, now: Instant, life: Duration) -> bool {
        let first = Dentries { sent: now, until: now, ending: None, is_disturbed: false };
        let known = self.dirs.entry(dir).or_insert(first);
        (known.sent, known.until, known.is_disturbed) = (known.sent.max(now), known.until.max(now + life), false);
        !std::mem::replace(&mut self.is_watched, true)
    }

    /// When the directory's last dentry was sent.
    pub fn last_sent(&self, dir: InodeId) -> Option<Instant> {
        self.dirs.get(&dir).map(|known| known.sent)
    }

    /// Records that an invalidation waits for the directory's dentries. Returns the argument of [`Self::ended`].
    pub fn begin_ending(&mut self, dir: InodeId) -> Option<Instant> {
        let known = self.dirs.get_mut(&dir)?;
        known.ending = Some(known.until);
        known.ending
    }

    /// When the dentries time out that the client has invalidated and the kernel has not expired yet.
    pub fn ending(&self, dir: InodeId) -> Option<Instant> {
        self.dirs.get(&dir)?.ending
    }

    /// Records that the kernel has expired those dentries.
    pub fn ended(&mut self, dir: InodeId, end: Instant) {
        if let Some(known) = self.dirs.get_mut(&dir).filter(|known| known.ending == Some(end)) {
            known.ending = None;
        }
    }

    /// Drops the directories whose dentries have timed out. Returns those, and the others that are not disturbed.
    /// Returns `None` if there was no directory, which ends the task.
    pub fn review(&mut self, now: Instant) -> Option<[Vec<InodeId>; 2]> {
        self.is_watched = !self.dirs.is_empty();
        let (mut timed_out, mut quiet) = (Vec::new(), Vec::new());
        self.dirs.retain(|dir, known| {
            if known.until <= now {
                timed_out.push(*dir);
            } else if !known.is_disturbed {
                quiet.push(*dir);
            }
            known.until > now
        });
        self.is_watched.then_some([timed_out, quiet])
    }

    /// Records that a directory is not quiet any more. Returns when its last dentry times out.
    pub fn disturb(&mut self, dir: InodeId) -> Option<Instant> {
        let known = self.dirs.get_mut(&dir)?;
        known.is_disturbed = true;
        Some(known.until)
    }
}

#[cfg(test)]
#[path = "quiet_tests.rs"]
mod tests;
