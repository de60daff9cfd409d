//! Closes a directory before its removal: marks it as dying if it is empty, along with all its partitions.
//!
//! Closing may start from a client's hint, before the directory and its partitions are known for certain. Directories
//! that were closed unnecessarily are revived.

use forebay_types::InodeId;
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::ShardAction;
use crate::namespace::split::parts_of;
use crate::tx::Tx;

/// Returns `ino`, followed by those partitions in the client's hint that are plausible for it.
pub(crate) fn expected_parts(tx: &Tx<'_>, ino: Option<InodeId>, expected: &[InodeId]) -> Vec<InodeId> {
    let others = expected.iter().skip(1).filter(|other| expected.first() == ino.as_ref() && Some(**other) != ino);
    let others = others.copied().filter(|other| other.shard().0 < tx.shard_count);
    ino.into_iter().chain(others).take(parts_of(tx.shard_count).into()).collect()
}

/// Tracks which directories a transaction must close and which it has closed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Closing {
    /// The directory, followed by its other partitions.
    wanted: Vec<InodeId>,
    /// Whether the directory's own shard has confirmed `wanted`.
    is_certain: bool,
    closed: Vec<InodeId>,
}

impl Closing {
    /// Starts with the expected directory and its other partitions.
    pub fn new(expected: &[InodeId]) -> Self {
        Self { wanted: expected.to_vec(), ..Self::default() }
    }

    /// Sets the directory that must actually be closed, replacing a wrong guess.
    pub fn retarget(&mut self, dir: Option<InodeId>) {
        if self.wanted.first() != dir.as_ref() {
            (self.wanted, self.is_certain) = (dir.into_iter().collect(), false);
        }
    }

    /// All directories that are closed or may get closed.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.open().chain(self.closed.iter().copied())
    }

    fn open(&self) -> impl Iterator<Item = InodeId> {
        self.wanted.iter().copied().filter(|ino| !self.is_certain || !self.closed.contains(ino))
    }

    /// The steps that close what is not closed yet.
    pub fn asks(&self) -> Vec<ShardAction> {
        self.open().map(|ino| (ino.shard(), PeerAction::KillDirectory { ino })).collect()
    }

    /// Records the replies to [`Self::asks`]. Returns the first refusal by a directory that must be closed.
    pub fn answered(&mut self, replies: &[MetaReply]) -> Option<MetaReply> {
        let (asked, mut refusal) = (self.open().collect::<Vec<_>>(), None);
        for (ino, reply) in asked.into_iter().zip(replies) {
            let parts = match reply {
                MetaReply::Layout(layout) => layout.parts.clone(),
                MetaReply::Done => vec![ino],
                refused => {
                    refusal = refusal.or_else(|| self.wanted.contains(&ino).then(|| refused.clone()));
                    continue;
                }
            };
            if self.wanted[0] == ino {
                (self.wanted, self.is_certain) = (parts, true);
            }
            if !self.closed.contains(&ino) {
                self.closed.push(ino);
            }
        }
        refusal
    }

    /// The final steps: remove the directory and its partitions if `goes`, and revive everything else that was closed.
    pub fn end(&self, goes: bool) -> Vec<ShardAction> {
        let end = |&ino: &InodeId| match goes && self.wanted.contains(&ino) {
            true => (ino.shard(), PeerAction::DropLink { ino, owner: None }),
            false => (ino.shard(), PeerAction::ReviveDirectory { ino }),
        };
        self.closed.iter().map(end).collect()
    }
}
