//! Sends the steps of cross-shard transactions. Each step is retried until it is answered, and the steps that follow
//! from the replies are sent next.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_meta::{HeldReply, Progress, Round, TxnDriver};
use forebay_net::call_meta;
use forebay_types::{Backoff, Epoch, limits};
use forebay_wire::meta::{MetaError, MetaReply, MetaRequest, TxnId};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::driver::Work;
use super::{ReplicaHandle, read_lock};
use crate::host::clock::Clock;
use crate::host::gate;

/// Timeout of one RPC.
const TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::from_millis(5, 100);

/// Sends transaction steps and passes their results to the driver. The shards persist the steps themselves.
#[derive(Clone)]
pub(super) struct Outbox {
    queue: mpsc::WeakSender<Work>,
    client: Cluster,
    clock: Arc<Clock>,
    runtime: Handle,
    under_way: Arc<Mutex<BTreeSet<(TxnId, u32)>>>,
}

impl Outbox {
    pub fn new(queue: mpsc::WeakSender<Work>, client: Cluster, clock: Arc<Clock>, runtime: Handle) -> Self {
        Self { queue, client, clock, runtime, under_way: Arc::default() }
    }

    /// Sends a round of steps for the shard `from`, unless it is already in flight.
    pub fn send(&self, from: &Arc<ReplicaHandle>, round: Round) {
        self.begin(from, TxnDriver::new(round));
    }

    fn begin(&self, from: &Arc<ReplicaHandle>, txn_driver: TxnDriver) {
        let name = txn_driver.name();
        if !self.under_way.lock().unwrap_or_else(PoisonError::into_inner).insert(name) {
            return;
        }
        let (this, from) = (self.clone(), from.clone());
        self.runtime.spawn(async move {
            let come_to = run(&this.client, &this.queue, &this.clock, &from, txn_driver).await;
            this.under_way.lock().unwrap_or_else(PoisonError::into_inner).remove(&name);
            if let (Some(Progress::Ends { input, next }), Some(queue)) = (come_to, this.queue.upgrade()) {
                // Fails only during shutdown. The shard's next leader then resends the step.
                let _ = queue.send(Work::Input { shard: from.id, term: None, input, waiter: None }).await;
                if let Some(next) = next {
                    this.begin(&from, *next);
                }
            }
        });
    }

    /// Queues a work item for the driver asynchronously.
    pub fn submit(&self, work: Work) {
        let queue = self.queue.clone();
        self.runtime.spawn(async move {
            if let Some(queue) = queue.upgrade() {
                let _ = queue.send(work).await;
            }
        });
    }
}

/// Sends steps until there is a result for the source shard to log. Returns `None` if this host is stopping or the
/// transaction cannot be read.
async fn run(
    client: &Cluster,
    queue: &mpsc::WeakSender<Work>,
    clock: &Clock,
    from: &ReplicaHandle,
    mut txn_driver: TxnDriver,
) -> Option<Progress> {
    // Until then the driver would drop the result.
    while !gate::is_serving(client) {
        queue.upgrade()?;
        tokio::time::sleep(gate::POLL_INTERVAL).await;
    }
    if txn_driver.needs_revocations() {
        // A deposed leader knows of no lease, but those that it has granted have ended by then.
        let revoked = until_revoked(queue, clock, from, txn_driver.name().0);
        tokio::time::timeout(Duration::from_millis(limits::LEASE_MS), revoked).await.unwrap_or(Some(()))?;
    }
    loop {
        let ask = |(number, shard, call)| async move {
            let request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
            Some((number, call_until_answered(client, request, || queue.upgrade().is_some()).await?))
        };
        for answer in futures::future::join_all(txn_driver.asks().into_iter().map(ask)).await {
            match txn_driver.answered(&read_lock(&from.shard), clock.wall(), answer?) {
                Ok(Progress::GoesOn) => {}
                Ok(come_to) => return Some(come_to),
                Err(error) => {
                    tracing::error!(shard = %from.id, %error, "a transaction cannot be read");
                    return None;
                }
            }
        }
    }
}

/// Waits until no other session caches the name that a transaction has locked. Returns `None` if this host is stopping.
async fn until_revoked(queue: &mpsc::WeakSender<Work>, clock: &Clock, from: &ReplicaHandle, txn: TxnId) -> Option<()> {
    loop {
        let now = clock.nanos();
        let revoked = from.leases.with_or_wait(now, |state| {
            let (leases, term) = (&mut state.leader_leases, from.lead.get().ready?);
            leases.table.admit_internal(now).ok()?;
            leases.can_reply(HeldReply::Start(txn), term, now).ok()?.then_some(())
        });
        let Err(wakeup) = revoked else { return Some(()) };
        // Nothing signals that the host is stopping.
        let _ = tokio::time::timeout(gate::POLL_INTERVAL, wakeup.wait(clock)).await;
        queue.upgrade()?;
    }
}

/// Sends a request to the shard's leader, and retries with backoff while `wanted` returns true.
pub(crate) async fn call_until_answered(
    client: &Cluster,
    mut request: MetaRequest,
    wanted: impl Fn() -> bool,
) -> Option<MetaReply> {
    let (to, mut backoff) = (request.shard, BACKOFF);
    while wanted() {
        let map = client.map().await.ok()?;
        let host = client.leader(&map, to)?;
        request.epoch = map.epoch;
        match call_meta(&client.peer(&host.address), &request, TIMEOUT).await.map(|answer| answer.reply) {
            Ok(MetaReply::Error(MetaError::NotServed { leader, .. })) => client.not_leader(&map, to, host.id, leader),
            Ok(MetaReply::Error(error @ (MetaError::Busy | MetaError::Storage { .. }))) => {
                tracing::debug!(call = ?request.call, %to, %error, "request failed, retrying");
            }
            Ok(reply) => return Some(reply),
            Err(error) => {
                tracing::debug!(call = ?request.call, %to, %error, "no reply, retrying");
                client.not_leader(&map, to, host.id, None);
            }
        }
        // Poll, because there is no notification of a new leader or of a conflict that has ended.
        tokio::time::sleep(backoff.failed()).await;
    }
    None
}
