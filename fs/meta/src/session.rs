//! Exactly-once mutations: each reply is stored under the mutation's id until its session acknowledges it.

use forebay_types::{Errno, Geometry, InodeId, OpId, PgId, SessionId};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Mutation};

use crate::data::stripes;
use crate::entry::Effect;
use crate::error::Fault;
use crate::ops;
use crate::quota;
use crate::record::{ReplyRecord, SessionRecord};
use crate::snapshot::steps;
use crate::tx::Tx;

/// Up to this many acknowledged replies are deleted by key, whether or not they exist, because a scan takes longer.
const FORGOTTEN_UNSEEN: u64 = 16;

/// The state of an operation after its first log entry.
pub(crate) enum Outcome {
    Done(MetaReply),
    /// The transaction with this number is still running.
    Pending(u64),
}

pub(crate) fn load(tx: &Tx<'_>, session: SessionId) -> Result<SessionRecord, Fault> {
    Ok(tx.get("session", &tx.keys.session(session))?.unwrap_or_default())
}

/// Applies a mutation, unless it was applied before. Returns `None` while its transaction is running.
pub(crate) fn once(
    tx: &mut Tx<'_>,
    mutation: &Mutation,
    placements: &[(PgId, Geometry)],
) -> Result<Option<MetaReply>, Fault> {
    let id = mutation.id;
    let mut session = load(tx, id.session)?;
    if session.ended {
        let again = matches!(mutation.op, MutateOp::EndSession { session } if session == id.session);
        let reply = if again { MetaReply::Done } else { MetaReply::Error(MetaError::SessionEnded(id.session)) };
        return Ok(Some(reply));
    }
    if mutation.acknowledged_below > session.acknowledged_below {
        // Start where the last deletion ended, because the store is slow to skip tombstones.
        let (from, to) = (session.acknowledged_below, mutation.acknowledged_below);
        session.acknowledged_below = to;
        tx.put(tx.keys.session(id.session), &session);
        let (keys, answer) = (tx.keys, |sequence| OpId { sequence, ..id });
        if to - from <= FORGOTTEN_UNSEEN {
            (from..to).for_each(|sequence| tx.delete(keys.reply(answer(sequence))));
        } else {
            tx.delete_all(&(keys.reply(answer(from)), keys.reply(answer(to))))?;
        }
    }
    if id.sequence < session.acknowledged_below {
        // A delayed duplicate: the session already has the reply.
        return Ok(Some(MetaReply::Error(Errno::Stale.into())));
    }
    match tx.get("reply", &tx.keys.reply(id))? {
        Some(ReplyRecord::Done(reply)) => {
            open_again(tx, mutation, &reply);
            return Ok(Some(reply));
        }
        Some(ReplyRecord::Pending(_)) => return Ok(None),
        None => {}
    }
    // This refusal must not discard the mutation's stripes, as those below do: the client sends them again.
    if let Some(error) = steps::refusal(tx, mutation) {
        return Ok(Some(MetaReply::Error(error)));
    }
    let before = tx.savepoint();
    let outcome = ops::purge::admit(tx, mutation).and_then(|()| ops::mutate(tx, mutation, placements));
    let outcome = outcome.and_then(|outcome| steps::admit_outcome(tx, mutation.fs, outcome));
    let settled = outcome.and_then(|outcome| quota::settle(tx, quota::enforced(&mutation.op)).map(|()| outcome));
    match settled {
        Ok(Outcome::Done(reply)) => {
            keep(tx, id, &reply)?;
            Ok(Some(reply))
        }
        Ok(Outcome::Pending(number)) => {
            tx.put(tx.keys.reply(id), &ReplyRecord::Pending(number));
            Ok(None)
        }
        Err(Fault::Refused(error)) => {
            tx.rollback(before);
            match (&error, &mutation.op) {
                // The client sends the same stripes again.
                (
                    MetaError::Busy,
                    MutateOp::Exchange { .. } | MutateOp::ExchangeAll { .. } | MutateOp::ExchangeUnlessLast { .. },
                ) => {}
                (MetaError::Posix(Errno::Quota | Errno::NoSpace), MutateOp::Commit { extents, .. }) => {
                    stripes::discard_uncommitted(tx, id.session, extents)?;
                }
                (_, MutateOp::CommitAll { files, .. }) => {
                    files.iter().try_for_each(|file| stripes::discard_uncommitted(tx, id.session, &file.extents))?;
                }
                // A retry rereads the extent map and writes new stripes, so these can be discarded.
                (_, MutateOp::Exchange { replace, .. }) => stripes::discard_uncommitted(tx, id.session, replace)?,
                (_, MutateOp::ExchangeUnlessLast { file, .. }) => {
                    stripes::discard_uncommitted(tx, id.session, &file.replace)?
                }
                (_, MutateOp::ExchangeAll { files, .. }) => {
                    files.iter().try_for_each(|file| stripes::discard_uncommitted(tx, id.session, &file.replace))?;
                }
                _ => {}
            }
            let reply = MetaReply::Error(error);
            keep(tx, id, &reply)?;
            Ok(Some(reply))
        }
        Err(broken) => Err(broken),
    }
}

/// Records whether a session may hold leases from now on. Fails if it has ended.
pub(crate) fn set_joined(tx: &mut Tx<'_>, id: SessionId, joined: bool) -> Result<MetaReply, Fault> {
    let mut session = load(tx, id)?;
    if session.ended {
        return Err(MetaError::SessionEnded(id).into());
    }
    session.joined = joined;
    tx.put(tx.keys.session(id), &session);
    Ok(MetaReply::Done)
}

/// Marks sessions as possibly losing locks from now on. Skips ended sessions, which hold none.
pub(crate) fn displace(
    tx: &mut Tx<'_>,
    sessions: &[SessionId],
    number: u64,
    files: &[InodeId],
) -> Result<MetaReply, Fault> {
    for id in sessions {
        let session = load(tx, *id)?;
        if !session.ended {
            let mut mark = session.mark();
            mark.widen(number, files);
            tx.put(tx.keys.session(*id), &SessionRecord { displaced: number, displaced_from: mark.files, ..session });
        }
    }
    Ok(MetaReply::Done)
}

/// Clears a session's lost-locks mark if it has this number.
pub(crate) fn heard(tx: &mut Tx<'_>, id: SessionId, number: u64) -> Result<MetaReply, Fault> {
    let session = load(tx, id)?;
    if !session.ended && session.displaced == number {
        tx.put(tx.keys.session(id), &SessionRecord { displaced: 0, displaced_from: Default::default(), ..session });
    }
    Ok(MetaReply::Done)
}

/// Reopens the file for a retried create-and-open, because this leader may not be the one that created it.
fn open_again(tx: &mut Tx<'_>, mutation: &Mutation, reply: &MetaReply) {
    let opens = matches!(mutation.op, MutateOp::Create { open: true, .. } | MutateOp::Tmpfile { .. });
    if let MetaReply::Entry { ino, created: true, .. } = reply
        && opens
    {
        tx.effects.push(Effect::Opened { fs: mutation.fs, session: mutation.id.session, ino: *ino });
    }
}

/// Stores a reply, unless it tells the client to retry or the client no longer waits for it. In those cases any stored
/// reply is deleted.
pub(crate) fn keep(tx: &mut Tx<'_>, id: OpId, reply: &MetaReply) -> Result<(), Fault> {
    let session = load(tx, id.session)?;
    let again = matches!(reply, MetaReply::Error(MetaError::Busy | MetaError::NotServed { .. }));
    let key = tx.keys.reply(id);
    if again || session.ended || id.sequence < session.acknowledged_below {
        tx.delete(key);
    } else {
        tx.put(key, &ReplyRecord::Done(reply.clone()));
    }
    Ok(())
}
