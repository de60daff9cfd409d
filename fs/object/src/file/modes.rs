//! The permission bits that a copy of a file may have. A copy has no ACL, and has its maker's group.

use std::fs::Metadata;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use forebay_wire::tier::{TierError, TierUser};
use nix::unistd::{Gid, fchown};
use rustix::buffer::spare_capacity;
use rustix::io::Errno;

use super::FileTier;
use super::access::metadata;
use super::path::{readable, step};

/// The largest value of an extended attribute in Linux.
const VALUE_MAX_BYTES: usize = 64 << 10;
const NFS4_DENY: u32 = 1;
const NFS4_INHERIT_ONLY: u32 = 8;

impl FileTier {
    /// Returns the bits for the group and for others with which the last existing directory of `key` shares its new
    /// entries: those of its default ACL, or else the group's if it is set-group-id.
    pub async fn shared_bits(self: Arc<Self>, key: &str) -> Result<u16, TierError> {
        let owned = key.to_owned();
        // The write that follows explains why a directory is out of reach.
        self.block(key, move |tier| Ok(tier.read_shared_bits(&owned).unwrap_or(0))).await
    }

    /// Gives a directory of root's the group of its source, unless that would admit more users than the source's `mode`.
    pub async fn pass_on_group(self: Arc<Self>, key: &str, gid: u32, mode: u16) -> Result<(), TierError> {
        let owned = key.to_owned();
        let pass_on = move |tier: &Self| {
            let dir = readable(&tier.open_dir(&owned, None)?)?;
            let now = metadata(&dir)?;
            if (now.uid(), now.gid()) == (0, 0) && now.mode() & 0o077 & !u32::from(mode) == 0 {
                fchown(&dir, None, Some(Gid::from_raw(gid)))?;
            }
            io::Result::Ok(())
        };
        // As with a file, a group that cannot be set gets no access.
        self.block(key, move |tier| pass_on(tier).or(Ok(()))).await
    }

    fn read_shared_bits(&self, key: &str) -> io::Result<u16> {
        let mut dir = self.open_root()?;
        for part in key.split('/').filter(|part| !part.is_empty()) {
            match step(&dir, part) {
                Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => break,
                below => dir = below?,
            }
        }
        // An ACL ends with the entries of the mask or the group, and of others.
        Ok(match attribute(&dir, "system.posix_acl_default")?.unwrap_or_default().as_rchunks::<8>().1 {
            [.., group, other] => u16::from(group[2]) << 3 | u16::from(other[2]),
            _ if metadata(&dir)?.mode() & nix::libc::S_ISGID != 0 => 0o070,
            _ => 0,
        })
    }
}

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
