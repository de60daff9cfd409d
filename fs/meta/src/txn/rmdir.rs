//! Cross-shard rmdir: lock the name here, remove the directory in its shard if it is empty, then remove the entry here.
//!
//! A split directory is [closed](super::closing) first. Its entry and its partitions are then removed concurrently.

use bytes::Bytes;
use forebay_types::{FsId, InodeId};
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::closing::Closing;
use super::{Next, ShardAction};
use crate::error::Fault;
use crate::namespace::dir;
use crate::tx::Tx;

/// The replies that the rmdir is waiting for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
enum State {
    Remove,
    Close,
    /// Rolling back. The client will get this error.
    Revive(Box<MetaReply>),
    /// The entry is gone. Waiting for the partitions to be removed.
    Drop,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Rmdir {
    parent: InodeId,
    name: Bytes,
    closing: Closing,
    state: State,
}

impl Rmdir {
    /// Plans an rmdir and returns its first steps. `parts` is the directory, followed by its expected other partitions.
    /// If `owner` is set, that user must own the directory.
    pub fn new(parent: InodeId, name: &Bytes, parts: &[InodeId], owner: Option<u32>) -> (Self, Vec<ShardAction>) {
        let closing = Closing::new(parts);
        let mut asks = closing.asks();
        asks[0].1 = PeerAction::RemoveDirectory { ino: parts[0], owner };
        (Self { parent, name: name.clone(), closing, state: State::Remove }, asks)
    }

    /// The directory and its partitions.
    pub fn inodes(&self) -> Vec<InodeId> {
        self.closing.inodes().collect()
    }

    /// Whether the entry is gone.
    pub fn has_left(&self) -> bool {
        self.state == State::Drop
    }

    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, replies: &[MetaReply]) -> Result<Next, Fault> {
        if let State::Remove | State::Close = self.state {
            let asks = self.closed(tx, fs, replies)?;
            if !asks.is_empty() {
                return Ok(Next::ShardAction(asks));
            }
        }
        let State::Revive(why) = &self.state else { return Ok(Next::Finish(MetaReply::Done)) };
        dir::release(tx, fs, self.parent, &self.name);
        Ok(Next::Finish((**why).clone()))
    }

    /// Handles the replies to the closing steps, and returns the next steps.
    fn closed(&mut self, tx: &mut Tx<'_>, fs: FsId, replies: &[MetaReply]) -> Result<Vec<ShardAction>, Fault> {
        let is_gone = self.state == State::Remove && replies[0] == MetaReply::Done;
        if let Some(why) = self.closing.answered(replies) {
            self.state = State::Revive(Box::new(why));
            return Ok(self.closing.end(false));
        }
        let more = self.closing.asks();
        if !more.is_empty() {
            self.state = State::Close;
            return Ok(more);
        }
        dir::remove_held(tx, fs, self.parent, &self.name)?;
        self.state = State::Drop;
        Ok(self.closing.end(true).split_off(usize::from(is_gone)))
    }
}
