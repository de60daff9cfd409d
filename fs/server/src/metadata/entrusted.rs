//! Parts of clients' logs that go to several shards side by side ([`LeaseRequest::Entrust`](forebay_wire::lease::LeaseRequest::Entrust)).
//!
//! A client that dies between two of them would leave later operations done and earlier ones not. So a host has all of them first, in memory, and
//! sends them where the client has not said in time that they were answered. For a shard that is a copy that comes late: it is done once, and only while
//! the directories are the client's. They are for longer than this takes, so nobody sees the gap.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_types::{OpId, limits};
use forebay_wire::lease::LeaseReply;
use forebay_wire::meta::MetaRequest;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::outbox::ask_until_answered;

/// How long a client is left to itself: far longer than a round takes, and far less than a lease is good.
const PATIENCE: Duration = Duration::from_secs(2);
/// Most rounds kept at a time. A client has one, for milliseconds.
const MOST: usize = 1024;

/// See the module.
pub(super) struct Entrusted {
    client: Cluster,
    /// Each is withdrawn by being dropped.
    rounds: Mutex<BTreeMap<OpId, oneshot::Sender<()>>>,
}

impl Entrusted {
    pub fn new(client: Cluster) -> Self {
        Self { client, rounds: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<OpId, oneshot::Sender<()>>> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a round, in the place of one of the same name.
    pub fn keep(&self, round: OpId, parts: Vec<MetaRequest>) -> LeaseReply {
        let mut rounds = self.lock();
        rounds.retain(|_, kept| !kept.is_closed());
        if rounds.len() >= MOST {
            return LeaseReply::Refused { reason: format!("{MOST} rounds of logs are kept here already") };
        }
        let (kept, mut withdrawn) = oneshot::channel();
        rounds.insert(round, kept);
        let client = self.client.clone();
        tokio::spawn(async move {
            if timeout(PATIENCE, &mut withdrawn).await.is_ok() {
                return;
            }
            tracing::debug!(?round, "a client's log is sent for it");
            let sent = parts.into_iter().map(|part| ask_until_answered(&client, part, || true));
            // After that no shard takes it.
            let _ = timeout(Duration::from_millis(limits::LEASE_MS), futures::future::join_all(sent)).await;
        });
        LeaseReply::Done
    }

    /// Its client has the answers to a round.
    pub fn withdraw(&self, round: OpId) -> LeaseReply {
        self.lock().remove(&round);
        LeaseReply::Done
    }
}
