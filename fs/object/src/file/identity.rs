//! Gives the calling thread a user's filesystem identity, so that the kernel or the file server checks that user's
//! access: modes, ACLs and root squash all apply. Other threads keep the daemon's identity.

use std::io;
use std::marker::PhantomData;

use forebay_wire::tier::TierUser;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Gid, Uid, geteuid, getgroups, setfsgid, setfsuid};

/// Restores the thread's previous identity when dropped. It cannot move to another thread.
pub(super) struct Assumed {
    uid: Uid,
    gid: Gid,
    groups: Vec<u32>,
    _thread: PhantomData<*const ()>,
}

/// Whether this process can act as other users. If not, `access` checks modes in the kernel's place.
pub(super) fn can_assume() -> bool {
    geteuid().is_root()
}

/// Acts as `user` until the result is dropped. Does nothing without a user, or in an unprivileged process.
pub(super) fn assume(user: Option<&TierUser>) -> io::Result<Option<Assumed>> {
    let Some(user) = user.filter(|_| can_assume()) else { return Ok(None) };
    let refused = |cause: &str| io::Error::other(format!("forebayd cannot act as user {}: {cause}", user.uid));
    let groups = getgroups()?.into_iter().map(Gid::as_raw).collect();
    set_thread_groups(&user.groups).map_err(|errno| refused(errno.desc()))?;
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    let previous = Assumed { gid: setfsgid(gid), uid: setfsuid(uid), groups, _thread: PhantomData };
    // These calls report no errors. Repeating them returns the ids that are in force.
    if setfsgid(gid) != gid || setfsuid(uid) != uid {
        return Err(refused("it lacks CAP_SETUID or CAP_SETGID"));
    }
    Ok(Some(previous))
}

/// Acts as root, inside a call that acts as a user.
pub(super) fn assume_root() -> io::Result<Option<Assumed>> {
    assume(Some(&TierUser { uid: 0, gid: 0, groups: Vec::new() }))
}

impl Drop for Assumed {
    fn drop(&mut self) {
        setfsuid(self.uid);
        setfsgid(self.gid);
        // Leftover groups give root nothing, and the next user's replace them.
        let _ = set_thread_groups(&self.groups);
    }
}

/// Uses the raw system call, because the C library's `setgroups` changes every thread of the process.
#[allow(unsafe_code)]
fn set_thread_groups(groups: &[u32]) -> Result<(), Errno> {
    // SAFETY: the kernel only reads `groups.len()` 32-bit ids from the slice, which outlives the call.
    Errno::result(unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) }).map(drop)
}
