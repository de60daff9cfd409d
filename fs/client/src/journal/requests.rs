//! Records which of its callers' requests a client has carried out, so that none runs twice after a kill.
//!
//! One change decides a request: a logged operation, a buffered write, or a mutation that goes to a shard. The records of the
//! first two carry the request's id, so the change and its id enter the journal in one step. A mutation's id is recorded
//! before it is sent, and its shard keeps the reply until the request has ended.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use forebay_direct::Record;
use forebay_types::{InodeId, ShardId};
use forebay_wire::meta::MutateOp;

use super::{Entry, Recorder};
use crate::Filesystem;
use crate::session::SequenceGuard;

tokio::task_local! {
    static CURRENT: Arc<Records>;
}

struct Records {
    id: u64,
    recorder: Recorder,
    /// Whether its write has become a commit. Earlier commits only flush other requests' data.
    writes_through: AtomicBool,
    /// A record goes before its mutation's number, after which the shard may forget the reply.
    kept: Mutex<Vec<(Option<Record>, Option<SequenceGuard>)>>,
}

impl Records {
    fn keep(&self, entry: &Entry<'_>, number: Option<SequenceGuard>) {
        let record = self.recorder.add(entry);
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).push((record, number));
    }
}

/// A request that its caller repeats if this process is killed before it has replied. Keep it until the reply is delivered. A
/// [recovery](crate::Recovery::completed_requests) then tells whether it has run. Cheap to clone.
#[derive(Clone)]
pub struct Request(Arc<Records>);

impl Request {
    /// Runs the request's one call: a write, a truncation, a change of a name, or one of an extended attribute.
    pub fn run<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.0.clone(), call)
    }
}

impl Filesystem {
    /// Begins a request. No other request of the session may have its `id`.
    pub fn begin_request(&self, id: u64) -> Request {
        let (recorder, (writes_through, kept)) = (self.shards.leases.recorder.clone(), Default::default());
        Request(Arc::new(Records { id, recorder, writes_through, kept }))
    }
}

/// The request that a logged operation or a buffered write decides.
#[derive(Clone)]
pub(super) struct Origin {
    pub id: u64,
    records: Weak<Records>,
}

impl Origin {
    /// The current request, if there is one.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|records| Self { id: records.id, records: Arc::downgrade(records) }).ok()
    }

    /// The current request, if `op` decides it.
    pub fn of(op: &MutateOp) -> Option<Self> {
        use MutateOp as M;
        let decides = match op {
            M::Create { .. } | M::Mkdir { .. } | M::Tmpfile { .. } | M::Link { .. } | M::Rename { .. } => true,
            M::Unlink { .. } | M::Rmdir { .. } | M::SetXattr { .. } | M::RemoveXattr { .. } => true,
            M::SetAttr { set, .. } => set.size.is_some(),
            M::Commit { .. } => CURRENT.try_with(|it| it.writes_through.load(Ordering::Relaxed)).unwrap_or(false),
            _ => false,
        };
        decides.then(Self::current).flatten()
    }

    /// Call it before the change's record is dropped. A request that has no reply yet gets a record of its own.
    pub fn outlive(&self, created: Option<InodeId>) {
        if let Some(records) = self.records.upgrade() {
            records.keep(&Entry::Completed { request: self.id, created }, None);
        }
    }
}

/// Notes that the next commit decides the current request.
pub(crate) fn note_write_through() {
    let _ = CURRENT.try_with(|records| records.writes_through.store(true, Ordering::Relaxed));
}

/// Call it before a mutation is sent. Returns its number, unless the current request keeps that.
pub(crate) fn note_sent(shard: ShardId, op: &MutateOp, number: SequenceGuard) -> Option<SequenceGuard> {
    let Some(records) = Origin::of(op).and_then(|origin| origin.records.upgrade()) else { return Some(number) };
    records.keep(&Entry::Sent { request: records.id, shard, id: number.id }, Some(number));
    None
}
