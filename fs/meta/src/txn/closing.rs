//! A directory is closed, so that it can be removed: marked dying if it is empty, all its parts where it is split.
//!
//! That may begin on a client's word, before it is known which directory is to go and what parts it has. What was closed in vain is revived.

use forebay_types::InodeId;
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::Ask;
use crate::split::parts_of;
use crate::tx::Tx;

/// An inode and then its other parts, as far as a client's word on them can be true.
pub(crate) fn expected_parts(tx: &Tx<'_>, ino: Option<InodeId>, expected: &[InodeId]) -> Vec<InodeId> {
    let others = expected.iter().skip(1).filter(|other| expected.first() == ino.as_ref() && Some(**other) != ino);
    let others = others.copied().filter(|other| other.shard().0 < tx.shard_count);
    ino.into_iter().chain(others).take(parts_of(tx.shard_count).into()).collect()
}

/// See the module.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Closing {
    /// The directory, and then its other parts.
    wanted: Vec<InodeId>,
    /// The directory has said itself which they are.
    is_certain: bool,
    closed: Vec<InodeId>,
}

impl Closing {
    /// Of what is expected to be a directory and its other parts.
    pub fn new(expected: &[InodeId]) -> Self {
        Self { wanted: expected.to_vec(), ..Self::default() }
    }

    /// This is what has to be closed, whatever was expected.
    pub fn aim_at(&mut self, dir: Option<InodeId>) {
        if self.wanted.first() != dir.as_ref() {
            (self.wanted, self.is_certain) = (dir.into_iter().collect(), false);
        }
    }

    /// All that is or may get closed.
    pub fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.open().chain(self.closed.iter().copied())
    }

    fn open(&self) -> impl Iterator<Item = InodeId> {
        self.wanted.iter().copied().filter(|ino| !self.is_certain || !self.closed.contains(ino))
    }

    /// The steps that close what is not closed yet.
    pub fn asks(&self) -> Vec<Ask> {
        self.open().map(|ino| (ino.shard(), PeerAction::KillDirectory { ino })).collect()
    }

    /// Takes in the answers to [`Self::asks`]; the first refusal of what has to be closed.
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

    /// The steps that remove the directory, where it `goes`, and revive all else.
    pub fn end(&self, goes: bool) -> Vec<Ask> {
        let end = |&ino: &InodeId| match goes && self.wanted.contains(&ino) {
            true => (ino.shard(), PeerAction::DropLink { ino, owner: None }),
            false => (ino.shard(), PeerAction::ReviveDirectory { ino }),
        };
        self.closed.iter().map(end).collect()
    }
}
