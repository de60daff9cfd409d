//! Answers to administrators' requests, by the request's name.
//!
//! An answer that was lost, because the leader died after it had kept what it decided, is given again when the request
//! comes again. The newest [`KEPT`] are there, far more than are asked while one request is tried.

use std::collections::{BTreeMap, VecDeque};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::Uuid;
use forebay_wire::cluster::ClusterReply;

use crate::records::{Table, parse_number};

/// Answers that are kept.
const KEPT: usize = 256;
/// Request ids and their answers, numbered in order.
pub(crate) const ANSWERS: Table<(Uuid, ClusterReply)> = Table::new("remembered answer", b"c/answer/");

/// The table.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    replies: BTreeMap<[u8; 16], ClusterReply>,
    order: VecDeque<(u64, [u8; 16])>,
}

impl Answers {
    /// The table as stored.
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let mut answers = Self::default();
        for (number, (id, reply)) in ANSWERS.load(kv, parse_number)? {
            answers.replies.insert(id.0, reply);
            answers.order.push_back((number, id.0));
        }
        Ok(answers)
    }

    /// The answer to a request that was answered before.
    pub fn get(&self, id: Uuid) -> Option<&ClusterReply> {
        self.replies.get(&id.0)
    }

    /// Keeps an answer, in the batch that also keeps what was done.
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
