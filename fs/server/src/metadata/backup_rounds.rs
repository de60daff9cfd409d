//! Backup submission of operation log batches that a client sends to several shards concurrently
//! ([`LeaseRequest::BackupSubmit`](forebay_wire::lease::LeaseRequest::BackupSubmit)).
//!
//! If the client died after reaching only some of the shards, later operations could be applied without earlier ones.
//! So it first leaves all parts of the round in a host's memory, and the host sends them unless the client withdraws
//! them in time. A shard sees that as a delayed duplicate: it applies the part at most once, and only while the client
//! still holds the delegations. Those outlast the backup submission, so no other client sees the gap.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_types::{OpId, limits};
use forebay_wire::lease::LeaseReply;
use forebay_wire::meta::MetaRequest;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::outbox::call_until_answered;

/// How long the host waits before sending a round itself. Much longer than a round takes, and much shorter than a
/// lease.
const SUBMIT_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of rounds kept. Each client has one at a time, for a few milliseconds.
const MAX_ROUNDS: usize = 1024;

/// The rounds that clients have left with this host as a backup.
pub(super) struct BackupRounds {
    client: Cluster,
    /// Dropping a round's sender cancels its submission.
    rounds: Mutex<BTreeMap<OpId, oneshot::Sender<()>>>,
}

impl BackupRounds {
    pub fn new(client: Cluster) -> Self {
        Self { client, rounds: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<OpId, oneshot::Sender<()>>> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a round, replacing any with the same id.
    pub fn keep(&self, round: OpId, parts: Vec<MetaRequest>) -> LeaseReply {
        let mut rounds = self.lock();
        rounds.retain(|_, kept| !kept.is_closed());
        if rounds.len() >= MAX_ROUNDS {
            return LeaseReply::Refused { reason: format!("this host already holds {MAX_ROUNDS} backup log rounds") };
        }
        let (kept, mut withdrawn) = oneshot::channel();
        rounds.insert(round, kept);
        let client = self.client.clone();
        tokio::spawn(async move {
            if timeout(SUBMIT_DELAY, &mut withdrawn).await.is_ok() {
                return;
            }
            tracing::debug!(?round, "submitting a client's operation log on its behalf");
            let sent = parts.into_iter().map(|part| call_until_answered(&client, part, || true));
            // Once the client's leases have expired, no shard accepts the round.
            let _ = timeout(Duration::from_millis(limits::LEASE_MS), futures::future::join_all(sent)).await;
        });
        LeaseReply::Done
    }

    /// Cancels a round, because its client has received all replies.
    pub fn withdraw(&self, round: OpId) -> LeaseReply {
        self.lock().remove(&round);
        LeaseReply::Done
    }
}
