//! Updates access times.
//!
//! Access times follow Linux's `relatime` ([`forebay_types::Attr::access_counts`]). A client reports a read when the
//! file is closed, possibly after another client has changed it. An access from before the last change is ignored.

use forebay_types::{InodeId, Timestamp, limits};
use forebay_wire::meta::{MetaReply, Mutation};

use crate::error::Fault;
use crate::namespace::access::{self, READ};
use crate::namespace::dir;
use crate::tx::Tx;

/// A larger step revokes leases, so that a node which purges by access time never takes a file in use for an old one.
const QUIET_SECS: i64 = 24 * 60 * 60;

/// Updates each file independently and ignores refusals, because access times are best effort.
pub(super) fn apply_all(tx: &mut Tx<'_>, m: &Mutation, files: &[(InodeId, Timestamp)]) -> Result<MetaReply, Fault> {
    let files = &files[..files.len().min(limits::ACCESSES_PER_MESSAGE)];
    tx.prefetch_inodes(m.fs, &Vec::from_iter(files.iter().map(|file| file.0)))?;
    for (ino, at) in files {
        match apply(tx, m, *ino, *at) {
            Ok(_) | Err(Fault::Refused(_)) => {}
            Err(broken) => return Err(broken),
        }
    }
    Ok(MetaReply::Done)
}

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ino: InodeId, at: Timestamp) -> Result<MetaReply, Fault> {
    let mut inode = dir::need_inode(tx, m.fs, ino)?;
    if !tx.held {
        access::need(&inode, &m.cred, READ)?;
    }
    let attr = &mut inode.attr;
    // The client's clock may be ahead, and an access time must not be in the future.
    let at = at.min(tx.now);
    if attr.access_counts(at) && at >= attr.ctime {
        let is_first_read = attr.atime <= attr.ctime && at.secs.saturating_sub(attr.atime.secs) < QUIET_SECS;
        attr.atime = at;
        if let Some(quiet) = &mut tx.quietly_accessed {
            if is_first_read {
                quiet.insert(ino);
                tx.set_inode(m.fs, &inode);
                return Ok(MetaReply::Done);
            }
            quiet.remove(&ino);
        }
        tx.put_inode(m.fs, &mut inode);
    }
    Ok(MetaReply::Done)
}
