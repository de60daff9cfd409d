//! Creates, lists and revokes credentials.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use forebay_client::Cluster;
use forebay_cluster::SUSPENDED;
use forebay_net::{ClusterKey, KeyError};
use forebay_wire::access::{AccessChange, Credential, CredentialRole};
use forebay_wire::cluster::ClusterError;
use schemars::JsonSchema;
use serde::Serialize;

use super::Changed;
use crate::operations::{Connection, Operation};
use crate::replies::access::{Applied, NewCredential};
use crate::replies::{Named, access};

/// Create a credential, and write its file. The file works wherever a key file does.
#[derive(Args)]
pub struct Create {
    /// Its name.
    pub name: String,
    /// What it is for: node, stager, gateway or org-admin.
    #[arg(long, value_parser = parse_role)]
    pub role: CredentialRole,
    /// The file to write; it must not exist [default: NAME.key].
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Print the file's contents instead of writing it.
    #[arg(long, conflicts_with = "file")]
    pub print: bool,
    /// Its organization [default: that of your credential, or else of --fs, or else root].
    #[arg(long, value_name = "NAME")]
    pub org: Option<String>,
    /// Also add an export rule that gives it full access to this filesystem. May be repeated.
    #[arg(long, value_name = "FS")]
    pub fs: Vec<String>,
}

impl Operation for Create {
    type Reply = Applied<NewCredential>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, key) = (connection.cluster()?, connection.cluster_key()?);
        let Self { name, role, file, print, org, fs } = self;
        let file = (!print).then(|| file.clone().unwrap_or_else(|| format!("{}.key", name.replace('/', "_")).into()));
        let (changed, credential) =
            create((&cluster, &key), (name, *role), file.as_deref(), (fs.clone(), org.clone())).await?;
        let contents = print.then(|| credential.file_text());
        let value = NewCredential { id: changed.id, name: name.clone(), role: role.word().into(), file, contents };
        Ok(changed.applied(value))
    }
}

fn parse_role(text: &str) -> Result<CredentialRole, String> {
    let found = CredentialRole::ALL.into_iter().find(|role| role.word().eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("choose one of {}", CredentialRole::ALL.map(CredentialRole::word).join(", ")))
}

/// Create the credentials 'nodes' and 'stager' of a new site, each with full access to a filesystem.
#[derive(Args)]
pub struct Init {
    /// The filesystem.
    pub fs: String,
    /// The directory for the files nodes.key and stager.key.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Put this and a dash in front of both names, as a further organization must.
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
}

/// The files that [`Init`] has written.
#[derive(Serialize, JsonSchema)]
pub struct InitialFiles {
    /// That of the compute nodes.
    pub node_file: PathBuf,
    /// That of the stager.
    pub stager_file: PathBuf,
}

impl Operation for Init {
    type Reply = Applied<InitialFiles>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, key) = (connection.cluster()?, connection.cluster_key()?);
        let Self { fs, dir, prefix } = self;
        let names = ["nodes", "stager"].map(|name| prefix.as_ref().map_or(name.into(), |it| format!("{it}-{name}")));
        forebay_cluster::check_name("credential", &names[1])?;
        let wanted = [(names[0].as_str(), CredentialRole::Node), (names[1].as_str(), CredentialRole::Stager)];
        let [nodes, stager] = wanted.map(|(name, _)| dir.join(format!("{name}.key")));
        let policy = super::policy(&cluster).await?;
        // Checked first, so that a failure does not leave one of the two.
        for (name, _) in wanted {
            if policy.credentials.iter().any(|known| known.name == name && known.revoked_s.is_none()) {
                return Err(ClusterError::Exists { what: "credential".into(), name: name.into() }.into());
            }
        }
        if stager.exists() {
            return Err(KeyError::Exists { path: stager }.into());
        }
        create((&cluster, &key), wanted[0], Some(&nodes), (vec![fs.clone()], None)).await?;
        let (changed, _) = create((&cluster, &key), wanted[1], Some(&stager), (vec![fs.clone()], None)).await?;
        Ok(changed.applied(InitialFiles { node_file: nodes, stager_file: stager }))
    }
}

/// Writes the file first, so that no credential is registered whose private key has been lost.
async fn create(
    (cluster, key): (&Cluster, &ClusterKey),
    (name, role): (&str, CredentialRole),
    file: Option<&Path>,
    (filesystems, organization): (Vec<String>, Option<String>),
) -> anyhow::Result<(Changed, ClusterKey)> {
    let credential = key.new_credential(name)?;
    match file.map_or(Ok(()), |file| credential.save(file)) {
        Err(KeyError::Io { path, source }) => {
            return Err(source).with_context(|| format!("cannot write the credential's file {}", path.display()));
        }
        saved => saved?,
    }
    let public_key = credential.public_key();
    let change = AccessChange::CreateCredential { name: name.into(), role, public_key, filesystems, organization };
    // The first error is the one to report.
    let changed = super::change(cluster, change).await.inspect_err(|_| drop(file.map(std::fs::remove_file)));
    Ok((changed.with_context(|| format!("cannot create credential '{name}'"))?, credential))
}

/// List credentials, and the filesystems that have a rule for each.
#[derive(Args)]
pub struct List {
    /// Include revoked ones.
    #[arg(long)]
    pub all: bool,
}

impl Operation for List {
    type Reply = Vec<access::Credential>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let policy = super::policy(&connection.cluster()?).await?;
        let describe = |it: &Credential| {
            let is_for_it = |id: Option<u32>| id.is_none_or(|id| id == it.id);
            let own = policy
                .filesystems
                .iter()
                .filter(|fs| matches!(it.revoked_s, None | SUSPENDED) && fs.ownership.organization == it.organization);
            let exported = own.filter(|fs| {
                it.role == CredentialRole::OrgAdmin || policy.rules_of(fs).any(|rule| is_for_it(rule.credential))
            });
            access::Credential {
                id: it.id,
                name: it.name.clone(),
                role: it.role.word().into(),
                organization: policy.organization_name(it.organization).into(),
                created_s: it.created_s,
                revoked_s: it.revoked_s,
                filesystems: exported.map(|fs| fs.name.clone()).collect(),
            }
        };
        Ok(policy
            .credentials
            .iter()
            .filter(|it| self.all || matches!(it.revoked_s, None | SUSPENDED))
            .map(describe)
            .collect())
    }
}

/// Revoke a credential for good: close its connections, end its sessions and remove its rules.
#[derive(Args)]
pub struct Revoke {
    /// Its name.
    pub name: String,
}

impl Operation for Revoke {
    type Reply = Applied<Named>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let change = AccessChange::RevokeCredential { name: self.name.clone() };
        Ok(super::change(&connection.cluster()?, change).await?.applied(Named { name: self.name.clone() }))
    }
}

/// Make a credential valid again that 'forebay cluster recover' has suspended. Check its export rules first.
#[derive(Args)]
pub struct Reinstate {
    /// Its name.
    pub name: String,
}

impl Operation for Reinstate {
    type Reply = Applied<Named>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, name) = (connection.cluster()?, self.name.clone());
        let policy = super::policy(&cluster).await?;
        let found = policy.credentials.iter().find(|it| it.name == name && it.revoked_s == SUSPENDED);
        let Some(&Credential { role, public_key, organization, .. }) = found else {
            return Err(ClusterError::NotFound { what: "suspended credential".into(), name }.into());
        };
        let organization = Some(policy.organization_name(organization).into());
        let change = AccessChange::CreateCredential { name, role, public_key, filesystems: Vec::new(), organization };
        Ok(super::change(&cluster, change).await?.applied(Named { name: self.name.clone() }))
    }
}
