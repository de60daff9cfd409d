//! Reads that run before the leader locks its leases and open files, so that a shard serves many at once.

use forebay_env::Kv;
use forebay_types::Errno;
use forebay_wire::meta::{MetaError, MetaReply, ReadOp};

use super::grants::Requester;
use super::open::OpenTable;
use crate::shard::Shard;

/// A reply without its leases, and the log index of the state that it comes from.
#[derive(Debug)]
pub struct EarlyRead {
    reply: MetaReply,
    index: u64,
}

impl EarlyRead {
    pub(super) fn if_current<K: Kv>(self, shard: &Shard<K>) -> Option<MetaReply> {
        (self.index == shard.applied().index).then_some(self.reply)
    }
}

impl<K: Kv> Shard<K> {
    /// Serves a read for [`finish_read`](crate::finish_read), unless it needs the table of open files.
    pub fn read_early(&self, by: Requester<'_>, op: &ReadOp) -> Option<EarlyRead> {
        use ReadOp::*;
        let (Lookup { .. }
        | GetAttr { .. }
        | ReadDir { .. }
        | ReadPart { .. }
        | ReadSorted { .. }
        | ListSubtrees { .. }
        | ReadLink { .. }
        | GetXattr { .. }
        | ListXattr { .. }
        | Extents { .. }
        | FrozenInodes { .. }
        | FrozenLookup { .. }) = op
        else {
            return None;
        };
        match self.read(by.fs, by.session, by.cred, op, &mut OpenTable::new()) {
            // A caller that has the inode open needs no permission.
            MetaReply::Error(MetaError::Posix(Errno::Access)) => None,
            reply => Some(EarlyRead { reply, index: self.applied().index }),
        }
    }
}
