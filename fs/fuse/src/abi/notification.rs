//! Notifications: unsolicited messages from the daemon to the kernel.

use bytes::Bytes;

use super::layout::Put;
use super::{Encoded, NodeId};

/// A notification that invalidates or fills one of the kernel's caches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notification {
    /// Invalidates an inode's attributes and a range of its pages. A `length` of 0 means to the end of the file; a
    /// negative `offset` invalidates only the attributes.
    InvalInode {
        /// The inode.
        node: NodeId,
        /// First byte.
        offset: i64,
        /// Length in bytes.
        length: i64,
    },
    /// Invalidates a dentry.
    InvalEntry {
        /// The directory.
        parent: NodeId,
        name: Bytes,
        /// Revalidate the dentry on its next use instead of dropping it, so that a directory stays in place for
        /// processes inside it. Needs version 7.38.
        expire: bool,
    },
    /// An entry was deleted. Watchers of the directory are notified, and if the entry is a directory, nothing below it
    /// is found any more.
    Delete {
        /// The directory.
        parent: NodeId,
        /// The inode it referred to.
        child: NodeId,
        name: Bytes,
    },
    /// Stores a range of a file in the page cache.
    Store {
        /// The file.
        node: NodeId,
        /// First byte.
        offset: u64,
        data: Bytes,
    },
    /// Has the kernel send all requests again that were read and not answered. Needs `HAS_RESEND`.
    Resend,
    /// Drops an inode's dentry, unless the inode is in use or has cached children. Needs version 7.45.
    Prune {
        /// The inode.
        node: NodeId,
    },
}

impl Notification {
    /// Encodes the notification for the kernel.
    pub fn encode(self) -> Encoded {
        let mut head = Vec::with_capacity(64);
        head.u32(0).u32(self.code()).u64(0);
        let mut data = Vec::new();
        match self {
            Self::InvalInode { node, offset, length } => {
                head.u64(node.0).u64(offset.cast_unsigned()).u64(length.cast_unsigned());
            }
            Self::InvalEntry { parent, name, expire } => {
                head.u64(parent.0).u32(name.len() as u32).u32(u32::from(expire));
                put_text(&mut head, &name);
            }
            Self::Delete { parent, child, name } => {
                head.u64(parent.0).u64(child.0).u32(name.len() as u32).u32(0);
                put_text(&mut head, &name);
            }
            Self::Store { node, offset, data: bytes } => {
                head.u64(node.0).u64(offset).u32(bytes.len() as u32).u32(0);
                data.push(bytes);
            }
            Self::Resend => {}
            Self::Prune { node } => {
                // A count of one node id.
                head.u32(1).u32(0).u64(0).u64(node.0);
            }
        }
        Encoded { head, data }.with_length()
    }

    fn code(&self) -> u32 {
        match self {
            Self::InvalInode { .. } => 2,
            Self::InvalEntry { .. } => 3,
            Self::Store { .. } => 4,
            Self::Delete { .. } => 6,
            Self::Resend => 7,
            Self::Prune { .. } => 9,
        }
    }
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.extend_from_slice(text);
    out.push(0);
}

#[cfg(test)]
#[path = "notification_tests.rs"]
mod tests;
