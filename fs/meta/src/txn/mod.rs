//! Cross-shard transactions.
//!
//! The shard that receives a mutation drives its transaction. The transaction's record holds a plan, which decides the
//! next steps from the replies, and the [`Round`] of steps in flight. A step is resent until it gets a reply, and
//! replies to other steps are duplicates and are ignored. The receiving shard stores its replies ([`peer`]), so each
//! step runs once. Steps that follow from replies alone are sent before the record is updated ([`round_after`]).
//!
//! A transaction locks the names that it is changing, and other requests for them get `Busy`. A transaction that meets
//! another one's lock aborts with `Busy`, or waits if that cannot form a cycle ([`peer`]), so there are no deadlocks.

pub(crate) mod borrow;
pub(crate) mod closing;
pub(crate) mod let_go;
pub(crate) mod link;
pub(crate) mod mkdir;
pub(crate) mod moved;
pub(crate) mod peer;
pub(crate) mod relink;
pub(crate) mod rename;
pub(crate) mod replace;
pub(crate) mod rmdir;
mod round;
pub(crate) mod split;
pub(crate) mod spread;
pub(crate) mod unlink;

use forebay_types::{Errno, FsId, InodeId, SessionId};
use forebay_wire::meta::{LinkChange, MetaError, MetaReply, Mutation, PeerAction, TxnId};
use serde::{Deserialize, Serialize};

use crate::entry::Effect;
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::TxnRecord;
use crate::session::{self, Outcome};
use crate::tx::Tx;
pub use round::Round;
use round::ShardAction;

/// Most transactions that a shard drives at a time. Further ones fail with `Busy`.
const ACTIVE_MAX: u32 = 4096;

/// A transaction's operation and its progress.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Plan {
    Mkdir(mkdir::Mkdir),
    Rmdir(Box<rmdir::Rmdir>),
    Unlink(unlink::Unlink),
    Link(link::Link),
    Rename(Box<rename::Rename>),
    Split(Box<split::SplitTxn>),
    Spread(Box<spread::Spread>),
    Moved(moved::Moved),
    LetGo(let_go::LetGo),
    Borrow(Box<borrow::Borrow>),
    Pin(Box<crate::data::pins::PinTxn>),
    Replace(Box<replace::Replace>),
    Relink(Box<relink::Relink>),
}

/// What a transaction does next.
pub(crate) enum Next {
    /// Send these steps, at least one.
    ShardAction(Vec<ShardAction>),
    /// Reply to the client now, and send one more step in the background.
    Tell(MetaReply, ShardAction),
    /// End the transaction with this reply to the client.
    Finish(MetaReply),
}

/// Whether `one` waits for `other` on a conflict, instead of aborting. The order is pseudo-random, and an aborted
/// transaction is retried under a new id.
pub(crate) fn waits_for(one: TxnId, other: TxnId) -> bool {
    // Fibonacci hashing (Knuth, The Art of Computer Programming, 6.4).
    let lot = |txn: TxnId| (txn.number << 16 | u64::from(txn.source.0)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    lot(one) < lot(other)
}

/// Allocates the id of a new transaction, or fails with `Busy` if too many are running.
pub(crate) fn begin(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    if tx.counters()?.active_txns >= ACTIVE_MAX {
        return Err(MetaError::Busy.into());
    }
    number(tx)
}

/// [`begin`] without the limit on running transactions.
fn number(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    let mut counters = tx.counters()?;
    counters.active_txns += 1;
    tx.put_counters(&counters);
    unused(tx)
}

/// Allocates a transaction id without counting it as running.
pub(crate) fn unused(tx: &mut Tx<'_>) -> Result<TxnId, Fault> {
    let mut counters = tx.counters()?;
    let id = TxnId { source: tx.me, number: counters.txn };
    counters.txn += 1;
    tx.put_counters(&counters);
    Ok(id)
}

/// Records a transaction and sends its first steps.
pub(crate) fn launch(
    tx: &mut Tx<'_>,
    m: &Mutation,
    txn: TxnId,
    plan: Plan,
    asks: Vec<ShardAction>,
) -> Result<Outcome, Fault> {
    let round = Round { txn, first: 0, forget_below: 0, fs: m.fs, author: m.id.session, now: tx.now, asks };
    send(tx, TxnRecord { client: Some(m.id), plan, round })?;
    Ok(Outcome::Pending(txn.number))
}

/// [`launch`] for a background transaction, which no client waits for.
pub(crate) fn launch_background(
    tx: &mut Tx<'_>,
    fs: FsId,
    txn: TxnId,
    plan: Plan,
    ask: ShardAction,
) -> Result<(), Fault> {
    let round = Round { txn, first: 0, forget_below: 0, fs, author: SessionId(0), now: tx.now, asks: vec![ask] };
    send(tx, TxnRecord { client: None, plan, round })
}

fn send(tx: &mut Tx<'_>, mut record: TxnRecord) -> Result<(), Fault> {
    let number = record.round.txn.number;
    let mut counters = tx.counters()?;
    let under_way = (tx.keys.txn(counters.oldest_txn), tx.keys.all(b'T').1);
    let oldest = tx.scan(&under_way, 1)?.first().map_or(number, |(key, _)| key::number(key, 4)).min(number);
    if oldest > counters.oldest_txn {
        counters.oldest_txn = oldest;
        tx.put_counters(&counters);
    }
    record.round.forget_below = oldest;
    record.round.now = tx.now;
    tx.put(tx.keys.txn(number), &record);
    tx.effects.push(Effect::Send(record.round));
    Ok(())
}

/// Loads a transaction's record, if its current round starts at `step`.
fn waiting(tx: &Tx<'_>, id: TxnId, step: u32) -> Result<Option<TxnRecord>, Fault> {
    let found: Option<TxnRecord> = tx.get("transaction", &tx.keys.txn(id.number))?;
    Ok(found.filter(|record| id.source == tx.me && record.round.first == step))
}

/// Advances a transaction with the replies to its recorded round, followed by those to any rounds from [`round_after`].
pub(crate) fn advance(tx: &mut Tx<'_>, id: TxnId, step: u32, mut replies: &[MetaReply]) -> Result<(), Fault> {
    let not_done = |reply: &MetaReply| {
        matches!(reply, MetaReply::Error(MetaError::NotServed { .. } | MetaError::Storage { .. } | MetaError::Busy))
    };
    if replies.iter().any(not_done) {
        // A transient failure is not a reply: the steps stay in the outbox.
        return Ok(());
    }
    let Some(mut record) = waiting(tx, id, step)? else { return Ok(()) };
    tx.author = Some(record.round.author);
    tx.operation = record.client;
    while let Some(of_round) = replies.split_off(..record.round.asks.len()) {
        match proceed(tx, &mut record, of_round) {
            Ok(Next::ShardAction(asks)) => record.round.turn_to(asks),
            Ok(Next::Tell(reply, ask)) => {
                tell(tx, &mut record, &reply)?;
                record.round.turn_to(vec![ask]);
            }
            Ok(Next::Finish(reply)) => {
                tell(tx, &mut record, &reply)?;
                tx.delete(tx.keys.txn(id.number));
                let mut counters = tx.counters()?;
                counters.active_txns = counters.active_txns.saturating_sub(1);
                tx.put_counters(&counters);
                return Ok(());
            }
            Err(Fault::Refused(error)) => panic!("{id:?} was refused a name that it has locked: {error}; {record:?}"),
            Err(broken) => return Err(broken),
        }
    }
    send(tx, record)
}

/// Stores and sends the client's reply, unless that was done earlier.
fn tell(tx: &mut Tx<'_>, record: &mut TxnRecord, reply: &MetaReply) -> Result<(), Fault> {
    if let Some(client) = record.client.take() {
        tx.remote_dirs = directories(record);
        session::keep(tx, client, reply)?;
        tx.effects.push(Effect::Reply { id: client, reply: reply.clone() });
    }
    Ok(())
}

/// A round that is sent before the transaction's record contains it.
pub(crate) struct PredictedRound {
    pub round: Round,
    /// Whether this shard must also write a log entry. That entry and the round proceed concurrently.
    pub writes: bool,
}

/// Whether a transaction is waiting for this round and has made all local changes that its client must be able to see.
pub(crate) fn is_done_locally(tx: &Tx<'_>, id: TxnId, step: u32) -> Result<bool, Fault> {
    Ok(waiting(tx, id, step)?.is_some_and(|record| has_left(&record.plan)))
}

/// Whether a transaction that has locked a name here may move or replace it. Only a rename locks another shard's.
pub(crate) fn moves_name(tx: &Tx<'_>, id: TxnId) -> Result<bool, Fault> {
    let own: Option<TxnRecord> = tx.get("transaction", &tx.keys.txn(id.number))?;
    Ok(id.source != tx.me
        || own.is_some_and(|own| matches!(own.plan, Plan::Rename(_) | Plan::Replace(_) | Plan::Relink(_))))
}

fn has_left(plan: &Plan) -> bool {
    match plan {
        Plan::Rename(plan) => plan.has_left(),
        Plan::Rmdir(plan) => plan.has_left(),
        _ => false,
    }
}

/// Predicts the round that follows these replies. Returns `None` unless it can be sent without a log entry first, and
/// the stored record already lists all its inodes, which fsck relies on.
pub(crate) fn round_after(
    tx: &mut Tx<'_>,
    id: TxnId,
    step: u32,
    mut replies: &[MetaReply],
) -> Result<Option<PredictedRound>, Fault> {
    let Some(mut record) = waiting(tx, id, step)? else { return Ok(None) };
    if !matches!(record.plan, Plan::Rename(_) | Plan::Rmdir(_)) {
        // Other plans also depend on local state, which could be different for the next leader.
        return Ok(None);
    }
    let known = inodes(tx, &record)?;
    while let Some(of_round) = replies.split_off(..record.round.asks.len()) {
        match proceed(tx, &mut record, of_round) {
            Ok(Next::ShardAction(asks)) => record.round.turn_to(asks),
            Ok(_) | Err(Fault::Refused(_)) => return Ok(None),
            Err(broken) => return Err(broken),
        }
    }
    record.round.now = tx.now;
    let is_known = inodes(tx, &record)?.iter().all(|ino| known.contains(ino));
    // An early reply to the client requires the last round to be in the record.
    let writes = !tx.is_empty() || has_left(&record.plan);
    Ok(is_known.then_some(PredictedRound { round: record.round, writes }))
}

/// The inodes whose entries, link counts or partitions a transaction may be about to change.
pub(crate) fn inodes(tx: &Tx<'_>, record: &TxnRecord) -> Result<Vec<InodeId>, ShardError> {
    let of_plan = match &record.plan {
        Plan::Mkdir(plan) => vec![plan.ino],
        Plan::Rmdir(plan) => plan.inodes(),
        Plan::Split(plan) => plan.inodes(tx, record.round.fs)?,
        Plan::Spread(plan) => plan.inodes(),
        Plan::Link(plan) => vec![plan.ino],
        Plan::Rename(plan) => plan.inodes(),
        Plan::Replace(plan) => plan.inodes(),
        Plan::Unlink(_) | Plan::Moved(_) | Plan::LetGo(_) | Plan::Borrow(_) | Plan::Pin(_) | Plan::Relink(_) => {
            Vec::new()
        }
    };
    let of_steps = record.round.asks.iter().flat_map(|(_, action)| match action {
        PeerAction::DropLink { ino, .. } | PeerAction::SetPart { ino, .. } => vec![*ino],
        PeerAction::DropLinks { inodes } => inodes.clone(),
        PeerAction::Relink { changes } => changes.iter().flat_map(LinkChange::inodes).collect(),
        _ => Vec::new(),
    });
    Ok(of_plan.into_iter().chain(of_steps).collect())
}

/// The directories that a transaction's steps may have changed.
fn directories(record: &TxnRecord) -> Vec<InodeId> {
    match &record.plan {
        Plan::Rmdir(plan) => plan.inodes(),
        Plan::Rename(plan) => plan.directories(),
        Plan::Moved(plan) => vec![plan.ino],
        // A new directory is in no cache yet, and the other steps change only files. A client that changes a split
        // directory knows that its partitions change too.
        Plan::Mkdir(_)
        | Plan::Unlink(_)
        | Plan::Link(_)
        | Plan::Relink(_)
        | Plan::Replace(_)
        | Plan::Split(_)
        | Plan::Spread(_)
        | Plan::LetGo(_)
        | Plan::Pin(_)
        | Plan::Borrow(_) => Vec::new(),
    }
}

fn proceed(tx: &mut Tx<'_>, record: &mut TxnRecord, replies: &[MetaReply]) -> Result<Next, Fault> {
    let Round { fs, txn, .. } = record.round;
    let meant = |reply: &MetaReply| match reply {
        MetaReply::Error(MetaError::Posix(Errno::Again)) => MetaReply::Error(MetaError::Busy),
        reply => reply.clone(),
    };
    let replies: Vec<MetaReply> = replies.iter().map(meant).collect();
    // Most plans have one step per round.
    let reply = &replies[0];
    match &mut record.plan {
        Plan::Mkdir(plan) => plan.answered(tx, fs, reply),
        Plan::Rmdir(plan) => plan.answered(tx, fs, &replies),
        Plan::Unlink(plan) => plan.answered(tx, fs, reply),
        Plan::Link(plan) => plan.answered(tx, fs, reply),
        Plan::Replace(plan) => plan.answered(tx, fs, reply),
        Plan::Relink(plan) => plan.answered(tx, fs, &record.round.asks, &replies),
        Plan::Rename(plan) => plan.answered(tx, fs, txn, &replies),
        Plan::Split(plan) => plan.answered(tx, fs, reply),
        Plan::Spread(plan) => plan.answered(tx, fs, reply),
        Plan::Moved(plan) => Ok(plan.answered()),
        Plan::Borrow(plan) => plan.answered(tx, fs, reply),
        Plan::Pin(plan) => plan.answered(tx, &replies),
        Plan::LetGo(plan) => Ok(plan.answered()),
    }
}
