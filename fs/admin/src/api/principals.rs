//! Serves the token of an organization with a credential of that organization, in place of the cluster key. So the hosts
//! decide what it sees and changes, by the same rules as on the command line.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use axum::http::StatusCode;
use forebay_client::Cluster;
use forebay_net::{ClusterKey, Role};
use forebay_wire::access::{AccessChange, AccessPolicy, CredentialRole, PublicKey};
use forebay_wire::cluster::AdminRequest;
use tokio::sync::Mutex;

use super::Target;
use super::problem::Problem;
use super::tokens::{TokenOrganization, write_private};
use crate::operations::ConnectionFlags;

/// Whom a request acts as.
#[derive(Clone)]
pub struct Principal {
    pub cluster: Cluster,
    pub flags: ConnectionFlags,
}

/// The daemon's credentials. It creates each on first use, and keeps it in its state directory.
pub struct Principals {
    target: Target,
    state: PathBuf,
    /// By organization: the credential's public key, the line for the hosts' key that its file has, and the principal.
    known: Mutex<HashMap<u32, (PublicKey, String, Principal)>>,
}

fn unavailable(error: impl std::fmt::Display) -> Problem {
    Problem::unavailable(format!("the organization's credential is unavailable: {error}"))
}

fn is_valid(policy: &AccessPolicy, organization: u32, key: PublicKey) -> bool {
    policy
        .credentials
        .iter()
        .any(|it| it.public_key == key && it.organization == organization && it.revoked_s.is_none())
}

impl Principals {
    pub fn new(target: Target, state: PathBuf) -> Self {
        Self { target, state, known: Mutex::default() }
    }

    /// The principal of a token with this organization.
    pub async fn of(&self, organization: Option<&TokenOrganization>) -> Result<Principal, Problem> {
        let Target { cluster, flags, key, .. } = &self.target;
        let Some(TokenOrganization { id, name, cluster: issuer }) = organization else {
            return Ok(Principal { cluster: cluster.clone(), flags: flags.clone() });
        };
        cluster.current_map().await.map_err(unavailable)?;
        let mut known = self.known.lock().await;
        let (map, policy) =
            (cluster.map().await.map_err(unavailable)?, cluster.access_policy().await.map_err(unavailable)?);
        let is_of_cluster = issuer.as_ref().is_none_or(|issuer| *issuer == map.cluster.to_string());
        if !is_of_cluster || !policy.organizations.iter().any(|known| (known.id, &known.name) == (*id, name)) {
            let text = format!("organization '{name}' has been deleted: ask an administrator for a new token");
            return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
        }
        let host_line = key.host_line();
        if let Some((.., principal)) = known.get(id).filter(|it| is_valid(&policy, *id, it.0) && it.1 == host_line) {
            return Ok(principal.clone());
        }
        let path = self.state.join(format!("organization-{id}.key"));
        let credential = match ClusterKey::load(&path).ok().filter(|it| is_valid(&policy, *id, it.public_key())) {
            Some(credential) => credential,
            None => self.create(name).await?,
        };
        let credential = save(&path, &credential, &host_line).map_err(|error| unavailable(format!("{error:#}")))?;
        let (public_key, seeds) =
            (credential.public_key(), map.hosts.iter().map(|host| host.address.clone()).collect());
        let cluster = Cluster::new(seeds, credential, Role::Client, "api", cluster.options().clone());
        let principal = Principal { cluster, flags: ConnectionFlags { key: Some(path), ..flags.clone() } };
        known.insert(*id, (public_key, host_line, principal.clone()));
        Ok(principal)
    }

    async fn create(&self, organization: &str) -> Result<ClusterKey, Problem> {
        let Target { cluster, key, .. } = &self.target;
        let name = format!("api-{}", &Cluster::new_task_id().map_err(unavailable)?.to_string()[..8]);
        let credential = key.new_credential(&name).map_err(unavailable)?;
        let (role, public_key, organization) =
            (CredentialRole::OrgAdmin, credential.public_key(), Some(organization.into()));
        let create = AccessChange::CreateCredential { name, role, public_key, filesystems: Vec::new(), organization };
        cluster.administer(AdminRequest::Access(create)).await.map_err(unavailable)?;
        // The next request must find it in the policy.
        cluster.current_map().await.map_err(unavailable)?;
        Ok(credential)
    }
}

/// Writes a credential with the hosts' current key, which may have been rotated while it was not in use.
fn save(path: &Path, credential: &ClusterKey, host_line: &str) -> anyhow::Result<ClusterKey> {
    let text = credential.file_text();
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("host ")).chain([host_line, ""]).collect();
    write_private(path, lines.join("\n").as_bytes())?;
    Ok(ClusterKey::load(path)?)
}
