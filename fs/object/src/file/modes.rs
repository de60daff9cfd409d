//! The permission bits that a copy of a file may have. A copy has no ACL, and has its maker's group.

use std::fs::Metadata;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;

use forebay_wire::tier::TierUser;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;

/// The largest value of an extended attribute in Linux.
const VALUE_MAX_BYTES: usize = 64 << 10;
const NFS4_DENY: u32 = 1;
const NFS4_INHERIT_ONLY: u32 = 8;

/// Returns the bits with which a copy that `user` makes admits nobody whom the file or directory keeps out.
pub(super) fn copy_mode(file: &impl AsFd, meta: &Metadata, user: Option<&TierUser>) -> io::Result<u16> {
    let mut mode = (meta.mode() & 0o777) as u16;
    if mode & 0o077 == 0 {
        return Ok(mode);
    }
    if let Some(acl) = attribute(file, "system.posix_acl_access")? {
        mode &= forebay_meta::plain_mode(mode, &acl);
    } else if let Some(acl) = attribute(file, "system.nfs4_acl")? {
        mode &= nfs4_limit(&acl).unwrap_or(0o700);
    }
    if user.is_some_and(|user| user.uid != 0 && user.gid != meta.gid()) {
        mode = forebay_meta::mode_in_other_group(mode);
    }
    Ok(mode)
}

fn attribute(file: &impl AsFd, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut value = Vec::with_capacity(VALUE_MAX_BYTES);
    let mut read = rustix::fs::fgetxattr(file, name, spare_capacity(&mut value));
    if read == Err(Errno::BADF) {
        // A directory that is only passed through is open with O_PATH.
        let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
        read = rustix::fs::getxattr(path, name, spare_capacity(&mut value));
    }
    match read {
        Ok(_) => Ok(Some(value)),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Ok(None),
        // A server may refuse the ACL to a user who can read the data. An empty value admits only the owner.
        Err(Errno::ACCESS | Errno::PERM) => Ok(Some(Vec::new())),
        Err(errno) => Err(errno.into()),
    }
}

/// Returns the bits that keep their meaning without an NFSv4 ACL (RFC 7530, 6.2.1), or `None` if it is malformed. An
/// entry for a name may be the cause of the group's bits, and one that denies may be for any of the others.
fn nfs4_limit(acl: &[u8]) -> Option<u16> {
    let (count, mut rest) = acl.split_first_chunk::<4>()?;
    let mut limit = 0o777;
    for _ in 0..u32::from_be_bytes(*count) {
        let (fields, after) = rest.split_first_chunk::<16>()?;
        let [kind, flags, _, len] = std::array::from_fn(|at| u32::from_be_bytes(fields.as_chunks::<4>().0[at]));
        let (who, after) = after.split_at_checked((len as usize).next_multiple_of(4))?;
        if flags & NFS4_INHERIT_ONLY == 0 && !matches!(&who[..len as usize], b"OWNER@" | b"GROUP@" | b"EVERYONE@") {
            limit &= if kind == NFS4_DENY { 0o700 } else { 0o707 };
        }
        rest = after;
    }
    Some(limit)
}

#[cfg(test)]
#[path = "modes_tests.rs"]
mod tests;
