//! Operations over two shards or more.
//!
//! The shard that a mutation is sent to drives it: a transaction is a record with a plan (what to do next, by the
//! answer that came) and the one step it waits for. A step is sent until it is answered, and an answer to a step that
//! is not waited for is a copy and ignored. The other side keeps its answers ([`peer`]), so each step happens once. Steps that
//! follow from answers alone are asked for before the record says so ([`step_after`]).
//! Names that are between two states are held by the transaction and answer `Busy` to everybody else; a transaction
//! that finds something held gives up with `Busy`, or waits where that never makes a circle ([`peer`]), so there are no deadlocks.

pub(crate) mod borrow;
pub(crate) mod closing;
pub(crate) mod let_go;
pub(crate) mod link;
pub(crate) mod mkdir;
pub(crate) mod moved;
pub(crate) mod peer;
pub(crate) mod rename;
pub(crate) mod rmdir;
pub(crate) mod split;
pub(crate) mod spread;
pub(crate) mod unlink;

use std::collections::BTreeSet;

use forebay_types::{Errno, FsId, InodeId, SessionId, ShardId};
use forebay_wire::meta::{MetaError, MetaReply, Mutation, PeerAction, PeerStep, TxnId};
use serde::{Deserialize, Serialize};

use crate::entry::Effect;
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::TxnRecord;
use crate::session::{self, Outcome};
use crate::tx::Tx;

/// Most transactions a shard drives at a time; more are `Busy`.
const ACTIVE_MAX: u32 = 4096;

/// What a transaction does, and how far it is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Plan {
    Mkdir(mkdir::Mkdir),
    Rmdir(Box<rmdir::Rmdir>),
    Unlink(unlink::Unlink),
    Link(link::Link),
    Rename(Box<rename::Rename>),
    Split(Box<split::SplitUp>),
    Spread(Box<spread::Spread>),
    Moved(moved::Moved),
    LetGo(let_go::LetGo),
    Borrow(Box<borrow::Borrow>),
}

/// What a transaction does next.
pub(crate) enum Next {
    /// Ask a shard.
    Ask(ShardId, PeerAction),
    /// This is the mutation's answer, and a shard is to be asked for something more that nobody waits for.
    Tell(MetaReply, ShardId, PeerAction),
    /// It is over, and this is the mutation's answer.
    Finish(MetaReply),
}

/// Which of two transactions waits for the other, as if drawn by lot: who gives up tries again as another one.
pub(crate) fn waits_for(one: TxnId, other: TxnId) -> bool {
    // Fibonacci hashing (Knuth, The Art of Computer Programming, 6.4).
    let lot = |txn: TxnId| (txn.number << 16 | u64::from(txn.source.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    lot(one) < lot(other)
}

/// Takes a number for a new transaction.
pub(crate) fn begin(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    if tx.counters()?.active_txns >= ACTIVE_MAX {
        return Err(MetaError::Busy.into());
    }
    number(tx)
}

/// [`begin`], however many there are.
fn number(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    let mut counters = tx.counters()?;
    counters.active_txns += 1;
    tx.put_counters(&counters);
    unused(tx)
}

/// Takes a number that no other transaction has.
pub(crate) fn unused(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    let mut counters = tx.counters()?;
    let id = TxnId { source: tx.me, number: counters.txn };
    counters.txn += 1;
    tx.put_counters(&counters);
    Ok(id)
}

/// Records a transaction and sends its first step.
pub(crate) fn launch(
    tx: &mut Tx<'_>,
    m: &Mutation,
    id: TxnId,
    plan: Plan,
    (to, action): (ShardId, PeerAction),
) -> Result<Outcome, Fault> {
    let step = PeerStep { txn: id, step: 0, forget_below: 0, fs: m.fs, author: m.id.session, now: tx.now, action };
    send(tx, TxnRecord { fs: m.fs, client: Some(m.id), plan, to, step })?;
    Ok(Outcome::Pending(id.number))
}

/// [`launch`] of what nobody waits for.
pub(crate) fn launch_alone(
    tx: &mut Tx<'_>,
    fs: FsId,
    id: TxnId,
    plan: Plan,
    (to, action): (ShardId, PeerAction),
) -> Result<(), Fault> {
    let step = PeerStep { txn: id, step: 0, forget_below: 0, fs, author: SessionId(0), now: tx.now, action };
    send(tx, TxnRecord { fs, client: None, plan, to, step })
}

fn send(tx: &mut Tx<'_>, mut record: TxnRecord) -> Result<(), Fault> {
    let number = record.step.txn.number;
    let mut counters = tx.counters()?;
    let under_way = (tx.keys.txn(counters.oldest_txn), tx.keys.all(b'T').1);
    let oldest = tx.scan(&under_way, 1)?.first().map_or(number, |(key, _)| key::number(key, 4)).min(number);
    if oldest > counters.oldest_txn {
        counters.oldest_txn = oldest;
        tx.put_counters(&counters);
    }
    record.step.forget_below = oldest;
    record.step.now = tx.now;
    tx.put(tx.keys.txn(number), &record);
    tx.effects.push(Effect::Send { to: record.to, step: record.step });
    Ok(())
}

/// The record of a transaction that waits for a step.
fn waiting(tx: &Tx<'_>, id: TxnId, step: u32) -> Result<Option<TxnRecord>, Fault> {
    let found: Option<TxnRecord> = tx.get("transaction", &tx.keys.txn(id.number))?;
    Ok(found.filter(|record| id.source == tx.me && record.step.step == step))
}

fn turn_to(record: &mut TxnRecord, to: ShardId, action: PeerAction) {
    record.to = to;
    record.step.step += 1;
    record.step.action = action;
}

/// Goes on with a transaction that waits for a step, after the answers to that and to those that [`step_after`] has told of.
pub(crate) fn advance(tx: &mut Tx<'_>, id: TxnId, step: u32, replies: &[MetaReply]) -> Result<(), Fault> {
    let not_done = |reply: &MetaReply| {
        matches!(reply, MetaReply::Error(MetaError::NotServed { .. } | MetaError::Storage { .. } | MetaError::Busy))
    };
    if replies.iter().any(not_done) {
        // Not an answer: the step stays in the outbox.
        return Ok(());
    }
    let Some(mut record) = waiting(tx, id, step)? else { return Ok(()) };
    tx.author = Some(record.step.author);
    tx.operation = record.client;
    for reply in replies {
        match proceed(tx, &mut record, id, reply) {
            Ok(Next::Ask(to, action)) => turn_to(&mut record, to, action),
            Ok(Next::Tell(reply, to, action)) => {
                tell(tx, &mut record, &reply)?;
                turn_to(&mut record, to, action);
            }
            Ok(Next::Finish(reply)) => {
                tell(tx, &mut record, &reply)?;
                tx.delete(tx.keys.txn(id.number));
                let mut counters = tx.counters()?;
                counters.active_txns = counters.active_txns.saturating_sub(1);
                tx.put_counters(&counters);
                return Ok(());
            }
            Err(Fault::Refused(error)) => panic!("{id:?} is refused what it holds: {error}; {record:?}"),
            Err(broken) => return Err(broken),
        }
    }
    send(tx, record)
}

/// The mutation has its answer, if it has not had it before.
fn tell(tx: &mut Tx<'_>, record: &mut TxnRecord, reply: &MetaReply) -> Result<(), Fault> {
    if let Some(client) = record.client.take() {
        tx.beside = directories(record);
        session::keep(tx, client, reply)?;
        tx.effects.push(Effect::Reply { id: client, reply: reply.clone() });
    }
    Ok(())
}

/// A step that is asked for before the record says so.
pub(crate) struct Ahead {
    pub to: ShardId,
    pub step: PeerStep,
    /// Something is to be written here meanwhile, which does not wait for the step, nor the step for that.
    pub writes: bool,
}

/// Whether a transaction waits for this step, and has changed all here that its author is to find changed.
pub(crate) fn is_done_here(tx: &Tx<'_>, id: TxnId, step: u32) -> Result<bool, Fault> {
    let is_done = |record: TxnRecord| matches!(record.plan, Plan::Rename(plan) if plan.has_left());
    Ok(waiting(tx, id, step)?.is_some_and(is_done))
}

/// The step with which a transaction goes on after these answers, where nothing has to be written here first, and checks that go by the
/// record still know what it is about.
pub(crate) fn step_after(tx: &mut Tx<'_>, id: TxnId, step: u32, replies: &[MetaReply]) -> Result<Option<Ahead>, Fault> {
    let Some(mut record) = waiting(tx, id, step)? else { return Ok(None) };
    if !matches!(record.plan, Plan::Rename(_) | Plan::Rmdir(_)) {
        // The others go by what is here, too, which may be something else for the next leader.
        return Ok(None);
    }
    let about =
        |tx: &Tx<'_>, record: &TxnRecord| Ok::<_, Fault>(inodes(tx, record)?.into_iter().collect::<BTreeSet<_>>());
    let before = about(tx, &record)?;
    for reply in replies {
        match proceed(tx, &mut record, id, reply) {
            Ok(Next::Ask(to, action)) if tx.is_empty() || matches!(record.plan, Plan::Rename(_)) => {
                turn_to(&mut record, to, action)
            }
            Ok(_) | Err(Fault::Refused(_)) => return Ok(None),
            Err(broken) => return Err(broken),
        }
    }
    record.step.now = tx.now;
    Ok((about(tx, &record)? == before).then_some(Ahead { to: record.to, step: record.step, writes: !tx.is_empty() }))
}

/// The inodes whose names, links or parts a transaction may be about to change.
pub(crate) fn inodes(tx: &Tx<'_>, record: &TxnRecord) -> Result<Vec<InodeId>, ShardError> {
    let of_plan = match &record.plan {
        Plan::Mkdir(plan) => vec![plan.ino],
        Plan::Rmdir(plan) => plan.inodes(),
        Plan::Split(plan) => plan.inodes(tx, record.fs)?,
        Plan::Spread(plan) => plan.inodes(),
        Plan::Link(plan) => vec![plan.ino],
        Plan::Rename(plan) => plan.inodes(),
        Plan::Unlink(_) | Plan::Moved(_) | Plan::LetGo(_) | Plan::Borrow(_) => Vec::new(),
    };
    let of_step = match &record.step.action {
        PeerAction::DropLink { ino, .. } | PeerAction::SetPart { ino, .. } => vec![*ino],
        PeerAction::DropLinks { inodes } => inodes.clone(),
        _ => Vec::new(),
    };
    Ok(of_plan.into_iter().chain(of_step).collect())
}

/// The directories that a transaction's steps may have changed.
fn directories(record: &TxnRecord) -> Vec<InodeId> {
    match &record.plan {
        Plan::Rmdir(plan) => plan.inodes(),
        Plan::Rename(plan) => plan.directories(),
        Plan::Moved(plan) => vec![plan.ino],
        // What is made is new to everybody, all else that steps change is files, and who changes a directory that is split
        // knows that its parts change with it.
        Plan::Mkdir(_)
        | Plan::Unlink(_)
        | Plan::Link(_)
        | Plan::Split(_)
        | Plan::Spread(_)
        | Plan::LetGo(_)
        | Plan::Borrow(_) => Vec::new(),
    }
}

fn proceed(tx: &mut Tx<'_>, record: &mut TxnRecord, id: TxnId, reply: &MetaReply) -> Result<Next, Fault> {
    let fs: FsId = record.fs;
    let held = *reply == MetaReply::Error(Errno::Again.into());
    let reply = if held { &MetaReply::Error(MetaError::Busy) } else { reply };
    match &mut record.plan {
        Plan::Mkdir(plan) => plan.answered(tx, fs, reply),
        Plan::Rmdir(plan) => plan.answered(tx, fs, reply),
        Plan::Unlink(plan) => plan.answered(tx, fs, reply),
        Plan::Link(plan) => plan.answered(tx, fs, reply),
        Plan::Rename(plan) => plan.answered(tx, fs, id, reply),
        Plan::Split(plan) => plan.answered(tx, fs, reply),
        Plan::Spread(plan) => plan.answered(tx, fs, reply),
        Plan::Moved(plan) => Ok(plan.answered()),
        Plan::Borrow(plan) => plan.answered(tx, fs, reply),
        Plan::LetGo(plan) => Ok(plan.answered()),
    }
}
