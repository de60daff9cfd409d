//! The host's copy of the access policy: whom it admits, and what their requests may do.
//!
//! Heartbeats keep the copy up to date. Only the mode is stored, so a host that has restarted admits no credential until
//! it has heard from the cluster group. `docs/internals/access.md` has the design.

mod audit;
mod authorize;
mod replies;
mod tasks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use forebay_cluster::Table;
use forebay_env::{Batch, Durability, Kv, KvError};
use forebay_net::{ClearChunks, ClusterKey, PeerInfo, Rejection};
use forebay_types::{Epoch, Errno};
use forebay_wire::access::{AccessPolicy, AuthMode, Denial, PublicKey};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::stats;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::authorize::{Principal, Request, authorize};
use crate::host::Member;

const MODE: Table<AuthMode> = Table::new("host's authentication mode", b"h/auth");
/// How long a host admits credentials without word from the cluster group, which may have revoked them.
const TRUSTED_FOR: Duration = Duration::from_secs(60);
/// The shortest interval between two fetches that refused requests cause.
const FETCH_EVERY: Duration = Duration::from_millis(100);

/// Why a credential's request is not served.
pub(crate) enum Refusal {
    /// The policy forbids it.
    Denied(Denial),
    /// The host's policy forbids it, but may be out of date.
    Unsure,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Denied(denial) => denial.fmt(f),
            Self::Unsure => f.write_str("this host cannot check the export rules until it reaches the cluster group"),
        }
    }
}

/// The policy, and how recent it is.
pub(crate) struct Access {
    policy: watch::Sender<Arc<AccessPolicy>>,
    /// What the mode allows.
    pub clear: watch::Sender<ClearChunks>,
    /// When the cluster group last confirmed the policy.
    confirmed: watch::Sender<Option<Instant>>,
    /// When the latest fetch began, and whether it succeeded. Locked during a fetch.
    fetched: tokio::sync::Mutex<Option<(Instant, bool)>>,
    denied: AtomicU64,
    reported: audit::Reported,
}

impl Access {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let policy = AccessPolicy { mode: MODE.get(kv, b"")?.unwrap_or_default().0, ..AccessPolicy::default() };
        // A host that has never had a policy finds `Open` too, so that allows nothing until a fetch confirms it.
        let over_rdma = policy.mode == AuthMode::Enforce { rdma_plain: true };
        Ok(Self {
            clear: watch::Sender::new(ClearChunks { over_tcp: false, over_rdma }),
            policy: watch::Sender::new(Arc::new(policy)),
            confirmed: watch::Sender::new(None),
            fetched: tokio::sync::Mutex::default(),
            denied: AtomicU64::new(0),
            reported: audit::Reported::default(),
        })
    }

    pub fn policy(&self) -> Arc<AccessPolicy> {
        self.policy.borrow().clone()
    }

    /// What the policy allows, if the cluster had `level` before it was fetched. Below level 5, `Open` is only the
    /// default: it keeps RDMA working during an upgrade, but nobody has declared the network trusted.
    fn allowed_at(&self, level: Level) -> ClearChunks {
        let mode = self.policy.borrow().mode;
        ClearChunks { over_tcp: mode == AuthMode::Open && level >= Level::FIVE, over_rdma: mode != AuthMode::CLOSED }
    }

    fn trusted_until(&self) -> Option<Instant> {
        self.confirmed.borrow().map(|at| at + TRUSTED_FOR).filter(|until| *until > Instant::now())
    }

    fn find(&self, key: PublicKey) -> Result<u32, Rejection> {
        match self.policy().credentials.iter().find(|known| known.public_key == key) {
            Some(found) if found.revoked_s.is_some() => Err(Rejection::Revoked),
            _ if self.trusted_until().is_none() => Err(Rejection::NotReady),
            found => found.map(|found| found.id).ok_or(Rejection::Unknown),
        }
    }

    /// Returns, with the reason, when a peer must be disconnected.
    pub async fn until_expelled(&self, peer: &PeerInfo) -> &'static str {
        let Some(id) = peer.credential else { return std::future::pending().await };
        let mut policies = self.policy.subscribe();
        loop {
            let policy = policies.borrow_and_update().clone();
            if policy.credential(id).is_none_or(|credential| credential.revoked_s.is_some()) {
                return "its credential has been revoked";
            }
            drop(policy);
            let Some(until) = self.trusted_until() else { return "the cluster group cannot confirm its credential" };
            let _ = tokio::time::timeout_at(until, policies.changed()).await;
        }
    }

    /// The host's statistics about access.
    pub fn counts(&self, key: &ClusterKey) -> [(&'static str, u64); 3] {
        let policy = self.policy();
        let shared = key.fingerprints().iter().filter(|key| policy.shared_keys.contains(key)).count();
        let suspended = policy.credentials.iter().filter(|it| it.revoked_s == forebay_cluster::SUSPENDED).count();
        [
            (forebay_cluster::SUSPENDED_CREDENTIALS, suspended as u64),
            (stats::DENIED_REQUESTS, self.denied.load(Relaxed)),
            (stats::SHARED_CLUSTER_KEYS, shared as u64),
        ]
    }
}

impl Member {
    /// Acts on the epoch in the reply to a heartbeat that was sent at `sent`.
    pub(crate) async fn follow_access(&self, epoch: Epoch, sent: Instant) {
        let allowed = self.access.allowed_at(self.client.level());
        if self.access.policy().epoch() >= epoch && *self.access.clear.borrow() == allowed {
            self.access.confirmed.send_replace(Some(sent));
        } else {
            self.refresh_access().await;
        }
    }

    /// Fetches the policy, unless another fetch begins after this call. Returns whether that has succeeded.
    async fn refresh_access(&self) -> bool {
        let asked = Instant::now();
        let mut fetched = self.access.fetched.lock().await;
        match *fetched {
            Some((began, has_succeeded)) if began > asked => return has_succeeded,
            // A client that repeats a forbidden request must not keep the cluster group busy.
            Some((began, _)) => tokio::time::sleep_until(began + FETCH_EVERY).await,
            None => {}
        }
        let (began, level) = (Instant::now(), self.client.level());
        let result = self.fetch_access().await;
        match &result {
            Ok(()) => {
                let allowed = self.access.allowed_at(level);
                self.access.clear.send_if_modified(|clear| std::mem::replace(clear, allowed) != allowed);
                self.access.confirmed.send_replace(Some(began));
            }
            Err(reason) => tracing::debug!(reason, "cannot fetch the access policy"),
        }
        *fetched = Some((began, result.is_ok()));
        result.is_ok()
    }

    async fn fetch_access(&self) -> Result<(), String> {
        let old = self.access.policy();
        let new = match self.call_group(ClusterRequest::AccessPolicy { known: old.version }).await? {
            ClusterReply::AccessPolicy(Some(new)) => new,
            ClusterReply::AccessPolicy(None) => return Ok(()),
            ClusterReply::Error(error) => return Err(error.to_string()),
            _ => return Err("unexpected reply".into()),
        };
        if new.mode != old.mode {
            let mut batch = Batch::default();
            MODE.put(&mut batch, b"", &new.mode);
            // A full disk must not keep a revocation from taking effect.
            if let Err(error) = crate::host::store::write(&*self.kv, batch, Durability::Flushed) {
                tracing::error!(%error, "cannot store the authentication mode; a restart begins with the old one");
            }
            tracing::info!(mode = ?new.mode, "the authentication mode has changed");
        }
        self.access.policy.send_replace(new.into());
        Ok(())
    }

    /// Returns a policy that is at least as new as the map of `epoch`.
    pub(crate) async fn access_at(&self, epoch: Epoch) -> Result<Arc<AccessPolicy>, ClusterError> {
        if self.access.policy().epoch() < epoch {
            self.refresh_access().await;
        }
        Some(self.access.policy())
            .filter(|policy| policy.epoch() >= epoch)
            .ok_or(ClusterError::NotHere { leader: None })
    }

    /// Returns the id of the credential with this key, which may have been created a moment ago.
    pub(crate) async fn find_credential(&self, key: PublicKey) -> Result<u32, Rejection> {
        match self.access.find(key) {
            Err(Rejection::Unknown | Rejection::NotReady) if self.refresh_access().await => self.access.find(key),
            Err(Rejection::Unknown) => Err(Rejection::NotReady),
            found => found,
        }
    }

    /// Fails unless the peer may send this request. Holders of the cluster key may send all.
    pub(crate) async fn authorize(&self, peer: &PeerInfo, request: Request<'_>) -> Result<(), Refusal> {
        let Some(credential) = peer.credential else { return Ok(()) };
        let check = || authorize(&Principal::of(&self.access.policy(), credential, peer.addr.ip())?, request);
        let denial = match check() {
            Ok(()) => return Ok(()),
            // No rule, filesystem or snapshot that is newer than the policy could allow it.
            Err(denial) if matches!(denial.errno, Errno::NotPermitted | Errno::CrossDevice) => denial,
            Err(_) if !Box::pin(self.refresh_access()).await => return Err(Refusal::Unsure),
            Err(_) => match check() {
                Ok(()) => return Ok(()),
                Err(denial) => denial,
            },
        };
        if !matches!(denial.errno, Errno::CrossDevice | Errno::Stale) {
            self.access.denied.fetch_add(1, Relaxed);
            tracing::debug!(addr = %peer.addr, name = peer.name, %denial, "request denied");
            self.audit(peer, None, format!("was refused: {denial}"));
        }
        Err(Refusal::Denied(denial))
    }
}
