//! The export rule under which a credential has mounted a filesystem. Hosts enforce a part of it, and the mount the rest.

use std::sync::Arc;
use std::time::Duration;

use forebay_types::Errno;
use forebay_wire::access::{CredentialRole, Denial, MountRule};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::xattr;
use tokio::sync::watch;

use crate::{ClientError, Cluster, Filesystem};

/// Interval between fetches of the rule. The hosts do not announce a change.
const FETCH_EVERY: Duration = Duration::from_secs(10);

/// The rule in force, or why there is none any longer.
pub type ExportStatus = Result<Arc<MountRule>, Denial>;

/// Fetches the rule. Returns `None` for a client with the cluster key, to which no rule applies.
pub(crate) async fn fetch(cluster: &Cluster, fs: &str) -> Result<Option<Arc<MountRule>>, ClientError> {
    if !cluster.has_credential() {
        return Ok(None);
    }
    match cluster.ask(&ClusterRequest::MountRule { fs: fs.into() }).await? {
        ClusterReply::MountRule(rule) => Ok(Some(rule.into())),
        _ => Err(ClientError::UnexpectedReply { what: "MountRule" }),
    }
}

impl Filesystem {
    /// The export rule of this client's credential, which follows changes within 10 s. `None` with the cluster key.
    pub fn export_rule(&self) -> Option<watch::Receiver<ExportStatus>> {
        self.export.as_ref().map(watch::Sender::subscribe)
    }

    /// Background task that fetches the rule.
    pub(crate) async fn follow_export_rule(self) {
        let Some(export) = &self.export else { return };
        loop {
            tokio::time::sleep(FETCH_EVERY).await;
            let status = match fetch(self.cluster(), self.name()).await {
                Ok(Some(rule)) => Ok(rule),
                Err(ClientError::Cluster(ClusterError::Denied(denial))) => Err(denial),
                Err(error) if error.is_revocation() => Err(Denial { errno: Errno::Access, reason: error.to_string() }),
                // An outage changes no rule.
                Ok(None) | Err(_) => continue,
            };
            if *export.borrow() != status {
                match &status {
                    Ok(rule) => tracing::info!(rule = rule.rule.id, "another export rule applies"),
                    Err(denial) => tracing::error!(%denial, "this client has lost its access"),
                }
                export.send_modify(|known| *known = status);
            }
        }
    }

    /// Refuses the change of an attribute that a host would refuse, before it enters the operation log.
    pub(crate) fn may_change_xattr(&self, name: &[u8]) -> Result<(), ClientError> {
        let is_stager = |status: &ExportStatus| {
            status.as_ref().is_ok_and(|it| matches!(it.role, CredentialRole::Stager | CredentialRole::OrgAdmin))
        };
        match self.export.as_ref().is_some_and(|export| !is_stager(&export.borrow())) && xattr::is_reserved(name) {
            true => Err(Errno::NotPermitted.into()),
            false => Ok(()),
        }
    }
}
