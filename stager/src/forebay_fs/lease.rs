//! The lease that makes one of a Slurm cluster's stagers the active one.
//!
//! The holder is the session that the file `lease.<number>` with the highest number names, for as long as that session
//! lasts. A standby takes over by fencing that session and creating the next file, which only one can do. A fenced
//! stager cannot change the filesystem or the journal. It also stops sending commands to Slurm before its session can
//! have expired.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_client::ClientError;
use forebay_types::{Errno, InodeId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterRequest};
use serde::{Deserialize, Serialize};

use super::calls::Calls;
use super::{ForebayFs, ROOT};
use crate::fs::FsError;

/// The directory that holds a subdirectory for each Slurm cluster, with its lease and its journal.
const STAGERS: &str = "/.forebay/stager";
const PREFIX: &str = "lease.";
/// Interval at which a standby looks at the lease, and the holder confirms it. No event signals a session's end.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a confirmation holds. The cluster ends a session 30 s after its last renewal.
const VALID_FOR: Duration = Duration::from_secs(20);

/// The contents of a lease file.
#[derive(Serialize, Deserialize)]
struct Holder {
    session: SessionId,
    client: String,
}

/// A lease that this stager has taken.
pub(super) struct Lease {
    /// The Slurm cluster's directory.
    pub dir: InodeId,
    confirmed: Mutex<Instant>,
}

impl Lease {
    pub fn is_valid(&self) -> bool {
        self.confirmed.lock().unwrap_or_else(PoisonError::into_inner).elapsed() < VALID_FOR
    }

    /// Takes the lease for a new session. Returns false if another stager has held it since.
    pub async fn retake(&self, calls: &Calls, client: &str) -> Result<bool, ClientError> {
        match holder(calls, self.dir).await? {
            Some((number, old)) if old.client == client => take(calls, self.dir, Some((number, old)), client).await,
            _ => Ok(false),
        }
    }
}

async fn numbers(calls: &Calls, dir: InodeId) -> Result<Vec<u64>, ClientError> {
    let number = |name: &[u8]| std::str::from_utf8(name).ok()?.strip_prefix(PREFIX)?.parse().ok();
    Ok(calls.fs.list(&ROOT, dir).await?.iter().filter_map(|entry| number(&entry.name)).collect())
}

async fn holder(calls: &Calls, dir: InodeId) -> Result<Option<(u64, Holder)>, ClientError> {
    let Some(number) = numbers(calls, dir).await?.into_iter().max() else { return Ok(None) };
    let text = calls.fs.read_named(&ROOT, dir, format!("{PREFIX}{number}").as_bytes(), 4096).await?;
    // A file that has gone was replaced by a newer one.
    let holder = serde_json::from_slice(&text.ok_or(Errno::Again)?).map_err(|_| Errno::Io)?;
    Ok(Some((number, holder)))
}

/// Succeeds the holder `old`. Returns false if another stager was quicker.
async fn take(calls: &Calls, dir: InodeId, old: Option<(u64, Holder)>, client: &str) -> Result<bool, ClientError> {
    let session = calls.fs.session();
    // The lease of a cloned or downloaded filesystem names a session that may be any client's here.
    let sessions = calls.fs.status().await?.sessions;
    let is_others = |old: &Holder| sessions.iter().any(|(id, client, ..)| *id == old.session && *client != old.client);
    if let Some((_, old)) = old.as_ref().filter(|(_, old)| old.session != session && !is_others(old)) {
        let number = old.session.number();
        let was_issued = number < session.number() || sessions.iter().any(|(id, ..)| id.number() >= number);
        // A credential cannot fence another's session, so it fails here until that session has expired.
        let is_foreign = calls.fs.cluster().has_credential() && old.session.credential() != session.credential();
        if was_issued && (!is_foreign || sessions.iter().any(|(id, ..)| *id == old.session)) {
            calls.fs.fence(old.session).await?;
        }
    }
    let number = old.map_or(1, |(number, _)| number + 1);
    let text = serde_json::to_vec(&Holder { session, client: client.into() }).unwrap_or_default();
    if !calls.create_small(dir, &format!("{PREFIX}{number}"), 0o600, text.into()).await? {
        return Ok(false);
    }
    // The name may have been free only because a later holder had removed it.
    let all = numbers(calls, dir).await?;
    for older in all.iter().filter(|other| **other < number) {
        calls.fs.unlink(&ROOT, dir, format!("{PREFIX}{older}").as_bytes()).await?;
    }
    Ok(all.iter().all(|other| *other <= number))
}

/// Takes the lease if it is free, and returns its directory. Otherwise returns the holder's name.
async fn try_take(calls: &Calls, cluster: &str, client: &str) -> Result<Result<InodeId, String>, ClientError> {
    let dir = calls.directory(calls.ensure_own(STAGERS).await?, cluster, (0, 0), 0o700, None).await?.ino;
    let old = holder(calls, dir).await?;
    let sessions = calls.fs.status().await?.sessions;
    let is_alive = |old: &Holder| {
        sessions.iter().any(|(id, name, fs, _)| (*id, name, fs.as_str()) == (old.session, &old.client, calls.fs.name()))
    };
    if let Some((_, old)) = old.as_ref().filter(|(_, old)| old.client != client && is_alive(old)) {
        return Ok(Err(old.client.clone()));
    }
    Ok(if take(calls, dir, old, client).await? { Ok(dir) } else { Err("another stager".into()) })
}

impl ForebayFs {
    /// Waits until this is the active stager of a Slurm cluster. Calls `standing_by` whenever it has to wait.
    pub async fn take_lease(self: &Arc<Self>, cluster: &str, standing_by: impl Fn()) {
        let mut shown = String::new();
        loop {
            let began = Instant::now();
            let tried = self.with(STAGERS, |calls| async move { try_take(&calls, cluster, &self.client).await }).await;
            let reason = match tried {
                Ok(Ok(dir)) => {
                    self.lease.get_or_init(|| Lease { dir, confirmed: Mutex::new(began) });
                    return drop(tokio::spawn(self.clone().confirm_lease()));
                }
                Ok(Err(holder)) => format!("{holder} is active"),
                Err(error) => error.to_string(),
            };
            if shown != reason {
                tracing::info!("standing by: {reason}");
                shown = reason;
            }
            standing_by();
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    async fn confirm_lease(self: Arc<Self>) {
        let renew = |calls: Calls| async move {
            match calls.fs.cluster().ask(&ClusterRequest::RenewSession { session: calls.fs.session() }).await {
                Err(ClientError::Cluster(ClusterError::SessionEnded { .. })) => Err(ClientError::SessionEnded),
                renewed => renewed.map(drop),
            }
        };
        while self.ousted.borrow().is_none() {
            let began = Instant::now();
            let renewed: Result<(), FsError> = self.with(STAGERS, renew).await;
            if let (Ok(()), Some(lease)) = (renewed, self.lease.get()) {
                *lease.confirmed.lock().unwrap_or_else(PoisonError::into_inner) = began;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}
