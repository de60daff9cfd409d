//! `forebay credential`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::replies::Named;
use forebay_admin::replies::access::{self, Applied, NewCredential};
use forebay_client::Cluster;
use forebay_net::{ClusterKey, KeyError};
use forebay_wire::access::{AccessChange, AccessPolicy, Credential, CredentialRole};
use forebay_wire::cluster::ClusterError;
use serde_json::json;

use super::Changed;
use crate::connect::Connection;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create the credentials 'nodes' and 'stager' of a new site, each with full access to a filesystem.
    Init {
        /// The filesystem.
        fs: String,
        /// The directory for the files nodes.key and stager.key.
        #[arg(long, value_name = "DIR", default_value = ".")]
        dir: PathBuf,
        /// Put this and a dash in front of both names, as a further organization must.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
    },
    /// Create a credential, and write its file. The file works wherever a key file does.
    Create {
        /// Its name.
        name: String,
        /// What it is for: node, stager, gateway or org-admin.
        #[arg(long, value_parser = parse_role)]
        role: CredentialRole,
        /// The file to write; it must not exist [default: NAME.key].
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Print the file's contents instead of writing it.
        #[arg(long, conflicts_with = "file")]
        print: bool,
        /// Its organization [default: that of your credential, or else of --fs, or else root].
        #[arg(long, value_name = "NAME")]
        org: Option<String>,
        /// Also add an export rule that gives it full access to this filesystem. May be repeated.
        #[arg(long, value_name = "FS")]
        fs: Vec<String>,
    },
    /// List credentials, and the filesystems that have a rule for each.
    List {
        /// Include revoked ones.
        #[arg(long)]
        all: bool,
    },
    /// Revoke a credential for good: close its connections, end its sessions and remove its rules.
    Revoke {
        /// Its name.
        name: String,
    },
}

fn parse_role(text: &str) -> Result<CredentialRole, String> {
    let found = CredentialRole::ALL.into_iter().find(|role| role.word().eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("choose one of {}", CredentialRole::ALL.map(CredentialRole::word).join(", ")))
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let (cluster, key) = (super::connect(connection).await?, connection.cluster_key()?);
    match command {
        Command::Init { fs, dir, prefix } => {
            let names =
                ["nodes", "stager"].map(|name| prefix.as_ref().map_or(name.into(), |it| format!("{it}-{name}")));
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
            let (changed, _) = create((&cluster, &key), wanted[1], Some(&stager), (vec![fs], None)).await?;
            let text = format!(
                "wrote {} for the compute nodes and {} for the stager's hosts; install each there in place of the \
                 cluster key",
                nodes.display(),
                stager.display()
            );
            changed.print(output, json!({ "node_file": nodes, "stager_file": stager }), text);
        }
        Command::Create { name, role, file, print, org, fs } => {
            let file = (!print).then(|| file.unwrap_or_else(|| format!("{}.key", name.replace('/', "_")).into()));
            let has_access = !fs.is_empty() || role == CredentialRole::OrgAdmin;
            let (changed, credential) = create((&cluster, &key), (&name, role), file.as_deref(), (fs, org)).await?;
            let (contents, word) = (print.then(|| credential.file_text()), role.word());
            let value =
                NewCredential { id: changed.id, name: name.clone(), role: word.into(), file: file.clone(), contents };
            let advice = if has_access { "" } else { "; give it access with 'forebay fs access add'" };
            match file {
                Some(file) => changed.print(
                    output,
                    value,
                    format!("created {word} credential '{name}' in {}{advice}", file.display()),
                ),
                None => output.print(&Applied { change: value, unconfirmed_hosts: changed.unconfirmed }, || {
                    credential.file_text().trim_end().into()
                }),
            }
        }
        Command::List { all } => list(&*super::policy(&cluster).await?, all, output),
        Command::Revoke { name } => {
            let changed = super::change(&cluster, AccessChange::RevokeCredential { name: name.clone() }).await?;
            changed.print(output, Named { name: name.clone() }, format!("revoked credential '{name}'"));
        }
    }
    Ok(())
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

fn list(policy: &AccessPolicy, all: bool, output: &Output) {
    let describe = |it: &Credential| {
        let is_for_it = |id: Option<u32>| id.is_none_or(|id| id == it.id);
        let own = policy
            .filesystems
            .iter()
            .filter(|fs| it.revoked_s.is_none() && fs.ownership.organization == it.organization);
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
    let shown: Vec<_> = policy.credentials.iter().filter(|it| all || it.revoked_s.is_none()).map(describe).collect();
    output.print(&shown, || {
        if shown.is_empty() {
            return "no credential yet: create one with 'forebay credential create'".into();
        }
        let day =
            |time_s| DateTime::from_timestamp(time_s, 0).map(|time| time.date_naive().to_string()).unwrap_or_default();
        let mut rows = vec![["NAME", "ROLE", "ORG", "CREATED", "STATE", "FILESYSTEMS"].map(str::to_owned).to_vec()];
        rows.extend(shown.iter().map(|it| {
            let state = it.revoked_s.map_or("valid".into(), |time_s| format!("revoked {}", day(time_s)));
            vec![
                it.name.clone(),
                it.role.clone(),
                it.organization.clone(),
                day(it.created_s),
                state,
                it.filesystems.join(", "),
            ]
        }));
        table(&rows)
    });
}
