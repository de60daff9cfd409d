//! Steps that shards ask of each other: sent until they are answered, and those that follow from the answers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_meta::{Errand, Progress, Round};
use forebay_net::call_meta;
use forebay_types::Epoch;
use forebay_wire::meta::{MetaError, MetaReply, MetaRequest, TxnId};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::driver::Work;
use super::{Served, read_lock};
use crate::clock::Clock;

/// Longest wait for one answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a step is sent again: first and longest.
const PAUSE_FIRST: Duration = Duration::from_millis(5);
const PAUSE_LONGEST: Duration = Duration::from_millis(100);

/// Sends steps and brings what they come to back to the driver. The steps themselves are kept by the shards.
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

    /// Sends steps of the shard `from`, unless they are under way already.
    pub fn send(&self, from: &Arc<Served>, round: Round) {
        self.begin(from, Errand::new(round));
    }

    fn begin(&self, from: &Arc<Served>, errand: Errand) {
        let name = errand.name();
        if !self.under_way.lock().unwrap_or_else(PoisonError::into_inner).insert(name) {
            return;
        }
        let (this, from) = (self.clone(), from.clone());
        self.runtime.spawn(async move {
            let come_to = run(&this.client, &this.queue, &this.clock, &from, errand).await;
            this.under_way.lock().unwrap_or_else(PoisonError::into_inner).remove(&name);
            if let (Some(Progress::Ends { input, next }), Some(queue)) = (come_to, this.queue.upgrade()) {
                // The driver ends with the host; then the shard's next leader sends the step again.
                let _ = queue.send(Work::Input { shard: from.id, term: None, input, waiter: None }).await;
                if let Some(next) = next {
                    this.begin(&from, *next);
                }
            }
        });
    }

    /// Hands a work back to the driver, later.
    pub fn submit(&self, work: Work) {
        let queue = self.queue.clone();
        self.runtime.spawn(async move {
            if let Some(queue) = queue.upgrade() {
                let _ = queue.send(work).await;
            }
        });
    }
}

/// Asks until the shard whose transaction it is has to hear of it; `None` when this host stops.
async fn run(
    client: &Cluster,
    queue: &mpsc::WeakSender<Work>,
    clock: &Clock,
    from: &Served,
    mut errand: Errand,
) -> Option<Progress> {
    loop {
        let ask = |(number, shard, call)| async move {
            let request = MetaRequest { shard, epoch: Epoch(0), number: 0, call };
            Some((number, ask_until_answered(client, request, || queue.upgrade().is_some()).await?))
        };
        for answer in futures::future::join_all(errand.asks().into_iter().map(ask)).await {
            match errand.answered(&read_lock(&from.shard), clock.wall(), answer?) {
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

/// Asks whoever leads a shard, again and again as long as an answer is `wanted`.
pub(super) async fn ask_until_answered(
    client: &Cluster,
    mut request: MetaRequest,
    wanted: impl Fn() -> bool,
) -> Option<MetaReply> {
    let (to, mut pause) = (request.shard, PAUSE_FIRST);
    while wanted() {
        let map = client.map().await.ok()?;
        let host = client.leader(&map, to)?;
        request.epoch = map.epoch;
        match call_meta(&client.peer(&host.address), &request, TIMEOUT).await.map(|answer| answer.reply) {
            Ok(MetaReply::Error(MetaError::NotServed { leader, .. })) => client.not_leader(&map, to, host.id, leader),
            Ok(MetaReply::Error(error @ (MetaError::Busy | MetaError::Storage { .. }))) => {
                tracing::debug!(call = ?request.call, %to, %error, "not done, trying again");
            }
            Ok(reply) => return Some(reply),
            Err(error) => {
                tracing::debug!(call = ?request.call, %to, %error, "not answered, trying again");
                client.not_leader(&map, to, host.id, None);
            }
        }
        // Nobody announces a new leader, or that what was in the way has gone.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_LONGEST);
    }
    None
}
