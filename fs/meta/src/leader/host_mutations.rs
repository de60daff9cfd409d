//! Numbers the mutations that hosts make themselves, such as creating a root directory or ending a session.
//!
//! All hosts share [`HOST_SESSION`]. A number below the session's acknowledgement mark is refused, and a used number
//! gets the stored reply without being applied. So the leader takes the next number from the shard's state, when it
//! prepares the entry. Release 0.1.0 used wall-clock nanoseconds, and may have left any number there.

use forebay_env::Kv;
use forebay_types::{Cred, FsId, OpId, Timestamp};
use forebay_wire::meta::{MutateOp, Mutation};

use super::admission::HOST_SESSION;
use crate::entry::Input;
use crate::error::Fault;
use crate::shard::Shard;
use crate::{key, session};

/// The id of a host's mutation until it is numbered.
const UNNUMBERED: OpId = OpId { session: HOST_SESSION, sequence: u64::MAX };

/// Returns the input for a mutation of the host's own. [`Shard::prepare`](crate::Shard::prepare) numbers it anew on every
/// attempt, so an operation that is retried must be idempotent.
pub fn host_mutation(fs: FsId, op: MutateOp) -> Input {
    Input::Mutate(unnumbered(fs, op))
}

/// The mutation of [`host_mutation`], for a call to another host.
pub(crate) fn unnumbered(fs: FsId, op: MutateOp) -> Box<Mutation> {
    Box::new(Mutation { fs, id: UNNUMBERED, acknowledged_below: 0, cred: Cred::ROOT, op })
}

/// The numbers that a leader has used in its term. Its entries in flight are not in the shard's state yet.
#[derive(Default, Debug)]
pub(crate) struct HostSequence {
    next: u64,
}

impl HostSequence {
    /// Numbers a mutation from [`host_mutation`], and leaves any other unchanged. The entries of earlier terms must all
    /// be applied.
    pub fn assign<K: Kv>(&mut self, shard: &Shard<K>, mutation: &mut Mutation) -> Result<(), Fault> {
        if mutation.id != UNNUMBERED {
            return Ok(());
        }
        let view = shard.view(Timestamp::default());
        let lowest = self.next.max(session::load(&view, HOST_SESSION)?.acknowledged_below);
        let reply_key = |sequence| view.keys.reply(OpId { session: HOST_SESSION, sequence });
        let last_reply = shard.kv().last(&reply_key(lowest), &reply_key(u64::MAX))?;
        let sequence = last_reply.map_or(lowest, |(last, _)| key::number(&last, last.len() - 8) + 1);
        self.next = sequence.saturating_add(1);
        // No number is ever resent, so no earlier reply is needed.
        (mutation.id.sequence, mutation.acknowledged_below) = (sequence, sequence);
        Ok(())
    }
}
