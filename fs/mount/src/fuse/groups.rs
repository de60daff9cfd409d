//! Supplementary groups of callers.
//!
//! FUSE sends only the caller's uid and gid, so the other groups are read from `/proc`. They are cached for 1 s, keyed
//! by process and ids, because a process that changes its ids also changes its groups. A stale entry cannot grant
//! access: the kernel checks every request against the caller's real groups before sending it.
//!
//! The threads of the kernel's NFS server do not show their caller's groups there, and let an owner open a file of any
//! mode. So a mount with the option `export` tells the shards that the kernel's check is enough.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_fuse::abi::Caller;
use forebay_types::Cred;

/// How long groups are cached.
const TTL: Duration = Duration::from_secs(1);
/// Maximum number of callers. A full cache is cleared.
const MAX_CALLERS: usize = 4096;

/// Whether this process's mount has the option `export`.
static TRUSTS_KERNEL: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The entry that this thread has used last. A program's requests tend to follow each other, and then take no lock.
    static LAST: RefCell<Option<(Caller, Instant, Vec<u32>)>> = const { RefCell::new(None) };
}

/// Leaves the checks of modes and ACLs to the kernel. Call before mounting.
pub(crate) fn trust_kernel() {
    TRUSTS_KERNEL.store(true, Relaxed);
}

/// Cache of recently read groups.
#[derive(Default)]
pub(crate) struct GroupCache {
    known: Mutex<HashMap<Caller, (Instant, Vec<u32>)>>,
}

impl GroupCache {
    /// The identity under which the shards serve a caller.
    pub fn cred(&self, caller: Caller) -> Cred {
        let cred = Cred { uid: caller.uid, gid: caller.gid, groups: self.of(caller) };
        // The kernel has checked a squashed caller with its real ids.
        let is_checked = TRUSTS_KERNEL.load(Relaxed) && caller.uid != 0 && !crate::export_rule::squashes_root();
        if is_checked { cred.checked_by_kernel() } else { cred }
    }

    /// Returns the caller's groups without its primary group, or none if the process is not visible to the daemon.
    pub fn of(&self, caller: Caller) -> Vec<u32> {
        let mut groups = self.with_root_group(caller);
        groups.retain(|group| *group != 0 || !crate::export_rule::squashes_root());
        groups
    }

    /// [`Self::of`] as the kernel sees it, even under root squash.
    pub fn with_root_group(&self, caller: Caller) -> Vec<u32> {
        // Root needs no groups, and pid 0 means a process in another PID namespace.
        if caller.uid == 0 || caller.pid == 0 {
            return Vec::new();
        }
        LAST.with_borrow_mut(|last| {
            last.take_if(|(of, since, _)| *of != caller || since.elapsed() >= TTL);
            last.get_or_insert_with(|| self.entry(caller)).2.clone()
        })
    }

    fn entry(&self, caller: Caller) -> (Caller, Instant, Vec<u32>) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((since, groups)) = known.get(&caller).filter(|(since, _)| since.elapsed() < TTL) {
            return (caller, *since, groups.clone());
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", caller.pid)).unwrap_or_default();
        let groups = Cred::of_user(caller.uid, caller.gid, parse(&status)).groups;
        if known.len() >= MAX_CALLERS {
            known.clear();
        }
        known.insert(caller, (Instant::now(), groups.clone()));
        (caller, Instant::now(), groups)
    }
}

/// Parses the `Groups:` line of `/proc/PID/status`.
fn parse(status: &str) -> Vec<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Groups:")).unwrap_or("");
    line.split_ascii_whitespace().filter_map(|group| group.parse().ok()).collect()
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;
