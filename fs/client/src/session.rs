//! The client's session: renewed in the background, and closed at the end. A mount [replaces](crate::session::reopen) one that
//! the cluster has ended.

pub(crate) mod export_rule;
pub(crate) mod reopen;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use forebay_types::{OpId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::meta::dedup::DedupMode;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::cluster::RetryBudget;
use crate::{ClientError, Cluster};

/// Each program of a session has this many sequence numbers of each kind. So the old one may go on using its own after it
/// has saved the session.
const NUMBERS_PER_PROGRAM: u64 = 1 << 40;

/// A registration with the cluster, and the numbering of its mutations.
pub(crate) struct Session {
    cluster: Cluster,
    state: watch::Sender<State>,
    numbers: Mutex<Numbers>,
    pub renewal_interval: Duration,
    renewal: Mutex<JoinHandle<()>>,
    /// The client's name and the filesystem's last restore, if ended sessions are [replaced](reopen).
    pub reopens_as: OnceLock<(String, Option<bytes::Bytes>)>,
    /// Whether its filesystem is encrypted.
    pub is_encrypted: bool,
}

#[derive(Clone, Copy)]
struct State {
    id: SessionId,
    has_ended: bool,
    /// Whether a new session follows one that has ended.
    is_replaced: bool,
    /// The filesystem's setting at the last renewal.
    dedup: DedupMode,
}

#[derive(Default)]
struct Numbers {
    last: u64,
    unanswered: BTreeSet<u64>,
}

/// A mutation's id. It counts as outstanding until this is dropped.
pub(crate) struct SequenceGuard {
    session: Arc<Session>,
    pub id: OpId,
}

impl Session {
    /// Opens a session for a filesystem and keeps it alive until [`Self::close`] or drop.
    pub async fn open(cluster: &Cluster, client: &str, fs: &str) -> Result<Self, ClientError> {
        check_level(cluster.current_level().await?)?;
        let request = ClusterRequest::OpenSession { client: client.into(), fs: fs.into() };
        let (id, timeout_ms, is_encrypted, dedup) = match cluster.ask(&request).await? {
            ClusterReply::Session { session, timeout_ms } => (session, timeout_ms, false, DedupMode::Off),
            ClusterReply::EncryptedSession { session, timeout_ms } => (session, timeout_ms, true, DedupMode::Off),
            ClusterReply::DedupSession { session, timeout_ms, is_encrypted, mode } => {
                (session, timeout_ms, is_encrypted, mode)
            }
            _ => return Err(ClientError::UnexpectedReply { what: "OpenSession" }),
        };
        let state = State { id, has_ended: false, is_replaced: false, dedup };
        Ok(Self::start(cluster, state, Duration::from_millis(timeout_ms / 3), is_encrypted))
    }

    /// Continues a session that another program has saved.
    pub fn resume(cluster: &Cluster, saved: &crate::SavedSession) -> Self {
        let state =
            State { id: saved.id, has_ended: false, is_replaced: saved.reopens_as.is_some(), dedup: saved.dedup };
        let interval = Duration::from_millis(saved.renewal_interval_ms.max(1));
        let session = Self::start(cluster, state, interval, saved.is_encrypted);
        session.continuing(saved.numbers_from, saved.reopens_as.clone())
    }

    /// Continues the session of a client that was killed.
    pub fn recover(cluster: &Cluster, saved: &crate::journal::SessionEntry) -> Self {
        // It is not replaced, but must outlast outages as such a session does.
        let state = State { id: saved.id, has_ended: false, is_replaced: true, dedup: DedupMode::Off };
        let session = Self::start(cluster, state, Duration::from_millis(saved.renewal_interval_ms), saved.is_encrypted);
        session.continuing(saved.numbers_from, saved.reopens_as.clone())
    }

    fn continuing(self, numbers_from: u64, reopens_as: Option<(String, Option<bytes::Bytes>)>) -> Self {
        self.lock().last = numbers_from;
        if let Some(reopens_as) = reopens_as {
            self.reopens_as.get_or_init(|| reopens_as);
        }
        self
    }

    fn start(cluster: &Cluster, state: State, renewal_interval: Duration, is_encrypted: bool) -> Self {
        let (id, state) = (state.id, watch::Sender::new(state));
        let renewal = Mutex::new(tokio::spawn(renew(cluster.clone(), id, renewal_interval, state.clone())));
        let (numbers, reopens_as) = Default::default();
        Self { cluster: cluster.clone(), state, numbers, renewal_interval, renewal, reopens_as, is_encrypted }
    }

    /// The number of the latest mutation.
    pub fn last_number(&self) -> u64 {
        self.lock().last
    }

    /// Where the sequence numbers of the session's next program begin.
    pub fn numbers_of_successor(&self) -> u64 {
        (self.lock().last / NUMBERS_PER_PROGRAM + 1) * NUMBERS_PER_PROGRAM
    }

    pub fn id(&self) -> SessionId {
        self.state.borrow().id
    }

    pub fn dedup(&self) -> DedupMode {
        self.state.borrow().dedup
    }

    /// Fails if the session has ended.
    pub fn check(&self) -> Result<(), ClientError> {
        if self.state.borrow().has_ended { Err(ClientError::SessionEnded) } else { Ok(()) }
    }

    /// Like [`Self::check`], but waits for the next session if one follows.
    pub async fn until_open(&self, attempts: &RetryBudget) -> Result<(), ClientError> {
        if self.check().is_ok() {
            return Ok(());
        }
        let settled = async {
            let _ = self.state.subscribe().wait_for(|state| !(state.has_ended && state.is_replaced)).await;
            self.check()
        };
        Box::pin(attempts.within("the session has ended, and no new one could be opened", settled)).await
    }

    pub async fn until_ended(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.has_ended).await;
    }

    /// Sets whether a new session follows one that has ended.
    pub fn set_replaced(&self, is_replaced: bool) {
        self.state.send_modify(|state| state.is_replaced = is_replaced);
    }

    /// Continues as `next`. Mutations keep their numbering.
    pub fn continue_as(&self, next: &Self) {
        let id = next.id();
        self.state.send_modify(|state| (state.id, state.has_ended) = (id, false));
        let renewal = tokio::spawn(renew(self.cluster.clone(), id, next.renewal_interval, self.state.clone()));
        std::mem::replace(&mut *self.renewal(), renewal).abort();
    }

    /// Allocates an id for a mutation.
    pub fn number(self: &Arc<Self>) -> Result<SequenceGuard, ClientError> {
        self.check()?;
        let mut numbers = self.lock();
        numbers.last += 1;
        let sequence = numbers.last;
        numbers.unanswered.insert(sequence);
        Ok(SequenceGuard { session: self.clone(), id: OpId { session: self.id(), sequence } })
    }

    /// Takes the id of a mutation that a killed client had in flight. Call it before anything is sent.
    pub fn number_again(self: &Arc<Self>, sequence: u64) -> SequenceGuard {
        self.lock().unanswered.insert(sequence);
        SequenceGuard { session: self.clone(), id: OpId { session: self.id(), sequence } }
    }

    /// Every mutation below this number has been answered.
    pub fn answered_below(&self) -> u64 {
        let numbers = self.lock();
        numbers.unanswered.first().copied().unwrap_or(numbers.last + 1)
    }

    /// Records that a session has ended, which may be an earlier one.
    pub fn mark_ended(&self, id: SessionId) {
        mark_ended(&self.state, id);
    }

    /// Ends the session, and notifies the cluster if it can be reached within `timeout`.
    pub async fn close(&self, timeout: Duration) {
        self.renewal().abort();
        self.set_replaced(false);
        let request = ClusterRequest::CloseSession { session: self.id() };
        if let Err(error) = self.cluster.ask_within(&request, timeout).await {
            tracing::info!(%error, "cannot close the session; it will expire");
        }
        self.mark_ended(self.id());
    }

    fn renewal(&self) -> std::sync::MutexGuard<'_, JoinHandle<()>> {
        self.renewal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Numbers> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SequenceGuard {
    fn drop(&mut self) {
        self.session.lock().unanswered.remove(&self.id.sequence);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewal().abort();
    }
}

/// Fails unless a cluster of this level has the grants and replays that a session relies on. Hosts of the previous release
/// would open a session at any level.
pub(crate) fn check_level(level: Level) -> Result<(), ClientError> {
    Ok(level.require(Level::SERVING, "this client").map_err(ClusterError::from)?)
}

fn mark_ended(state: &watch::Sender<State>, id: SessionId) {
    state.send_modify(|state| state.has_ended |= state.id == id);
}

/// The request that renews a session. One that would be replaced is kept through outages, which loses less.
fn renewal(cluster: &Cluster, session: SessionId, is_replaced: bool) -> ClusterRequest {
    match is_replaced && cluster.options().keeps_session {
        true => ClusterRequest::KeepSession { session },
        false => ClusterRequest::RenewSession { session },
    }
}

/// Renews until the cluster says that the session has ended.
async fn renew(cluster: Cluster, session: SessionId, interval: Duration, state: watch::Sender<State>) {
    let mut timer = tokio::time::interval(interval);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let request = renewal(&cluster, session, state.borrow().is_replaced);
        match cluster.ask_within(&request, interval).await {
            Ok(reply) => {
                let dedup = if let ClusterReply::DedupSession { mode, .. } = reply { mode } else { DedupMode::Off };
                state.send_if_modified(|state| std::mem::replace(&mut state.dedup, dedup) != dedup);
                // Also learn of hosts that went down or came back, and of a finished upgrade.
                drop(tokio::join!(cluster.refresh(), tokio::time::timeout(interval / 2, cluster.current_level())));
            }
            Err(ClientError::Cluster(ClusterError::SessionEnded { .. })) => {
                // A restore or a deletion does so on purpose. The callers report what fails because of it.
                tracing::info!(%session, "the cluster has ended this client's session");
                return mark_ended(&state, session);
            }
            Err(error) => tracing::info!(%error, %session, "session renewal failed; retrying"),
        }
    }
}
