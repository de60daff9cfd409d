//! Stored replies to administrative requests, by request id.
//!
//! If the leader dies after committing a decision, its reply may be lost. A retry of the request then gets the stored
//! reply. The newest [`KEPT`] replies are stored, far more than arrive while one request is being retried.

use std::collections::{BTreeMap, VecDeque};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::Uuid;
use forebay_wire::cluster::ClusterReply;

use crate::records::{Table, parse_number};

/// Number of replies to keep.
const KEPT: usize = 256;
/// Request ids and their replies, keyed by sequence number.
pub(crate) const ANSWERS: Table<(Uuid, ClusterReply)> = Table::new("remembered answer", b"c/answer/");

/// In-memory copy of the stored replies.
#[derive(Debug, Default)]
pub(crate) struct StoredReplies {
    replies: BTreeMap<[u8; 16], ClusterReply>,
    order: VecDeque<(u64, [u8; 16])>,
}

impl StoredReplies {
    /// Loads the replies from the store.
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let mut answers = Self::default();
        for (number, (id, reply)) in ANSWERS.load(kv, parse_number)? {
            answers.replies.insert(id.0, reply);
            answers.order.push_back((number, id.0));
        }
        Ok(answers)
    }

    /// Returns the stored reply to request `id`, if any.
    pub fn get(&self, id: Uuid) -> Option<&ClusterReply> {
        self.replies.get(&id.0)
    }

    /// Moves every record to its versioned key.
    pub fn migrate(&self, stores: &mut Batch) {
        for (number, id) in &self.order {
            let Some(reply) = self.replies.get(id) else { continue };
            ANSWERS.put_migrated(stores, &number.to_be_bytes(), &(Uuid(*id), reply.clone()));
        }
    }

    /// Records a reply. `stores` must be the batch that also holds the request's effects.
    pub fn keep(&mut self, id: Uuid, reply: &ClusterReply, stores: &mut Batch) {
        let number = self.order.back().map_or(1, |(last, _)| last + 1);
        ANSWERS.put(stores, &number.to_be_bytes(), &(id, reply.clone()));
        self.replies.insert(id.0, reply.clone());
        self.order.push_back((number, id.0));
        while self.order.len() > KEPT {
            let Some((oldest, id)) = self.order.pop_front() else { return };
            self.replies.remove(&id);
            ANSWERS.delete(stores, &oldest.to_be_bytes());
        }
    }
}

#[cfg(test)]
#[path = "answers_tests.rs"]
mod tests;
