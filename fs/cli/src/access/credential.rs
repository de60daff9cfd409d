//! `forebay credential`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use chrono::DateTime;
use clap::Subcommand;
use forebay_client::Cluster;
use forebay_net::ClusterKey;
use forebay_wire::access::{AccessChange, AccessPolicy, Credential, CredentialRole};
use forebay_wire::cluster::ClusterError;
use serde_json::{Value, json};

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
    },
    /// Create a credential, and write its file. The file works wherever a key file does.
    Create {
        /// Its name.
        name: String,
        /// What it is for: node, stager or gateway.
        #[arg(long, value_parser = parse_role)]
        role: CredentialRole,
        /// The file to write; it must not exist [default: NAME.key].
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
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
    key.need_cluster_key(&connection.key_file()?)?;
    match command {
        Command::Init { fs, dir } => {
            let wanted = [("nodes", CredentialRole::Node), ("stager", CredentialRole::Stager)];
            let [nodes, stager] = wanted.map(|(name, _)| dir.join(format!("{name}.key")));
            let policy = super::policy(&cluster).await?;
            // Checked first, so that a failure does not leave one of the two.
            for (name, _) in wanted {
                if policy.credentials.iter().any(|known| known.name == name && known.revoked_s.is_none()) {
                    return Err(ClusterError::Exists { what: "credential".into(), name: name.into() }.into());
                }
            }
            if stager.exists() {
                return Err(forebay_net::KeyError::Exists { path: stager }.into());
            }
            create((&cluster, &key), wanted[0], &nodes, vec![fs.clone()]).await?;
            let changed = create((&cluster, &key), wanted[1], &stager, vec![fs]).await?;
            let text = format!(
                "wrote {} for the compute nodes and {} for the stager's hosts; install each there in place of the \
                 cluster key",
                nodes.display(),
                stager.display()
            );
            changed.print(output, json!({ "node_file": nodes, "stager_file": stager }), text);
        }
        Command::Create { name, role, file, fs } => {
            let (file, has_rule) =
                (file.unwrap_or_else(|| format!("{}.key", name.replace('/', "_")).into()), !fs.is_empty());
            let changed = create((&cluster, &key), (&name, role), &file, fs).await?;
            let advice = if has_rule { "" } else { "; give it access with 'forebay fs access add'" };
            let text = format!("created {} credential '{name}' in {}{advice}", role.word(), file.display());
            changed.print(output, json!({ "id": changed.id, "name": name, "role": role.word(), "file": file }), text);
        }
        Command::List { all } => list(&super::policy(&cluster).await?, all, output),
        Command::Revoke { name } => {
            let changed = super::change(&cluster, AccessChange::RevokeCredential { name: name.clone() }).await?;
            changed.print(output, json!({ "id": changed.id, "name": name }), format!("revoked credential '{name}'"));
        }
    }
    Ok(())
}

/// Writes the file first, so that no credential is registered whose private key has been lost.
async fn create(
    (cluster, key): (&Cluster, &ClusterKey),
    (name, role): (&str, CredentialRole),
    file: &Path,
    filesystems: Vec<String>,
) -> anyhow::Result<Changed> {
    let credential = key.new_credential(name)?;
    credential.save(file)?;
    let change =
        AccessChange::CreateCredential { name: name.into(), role, public_key: credential.public_key(), filesystems };
    // The first error is the one to report.
    let changed = super::change(cluster, change).await.inspect_err(|_| drop(std::fs::remove_file(file)));
    changed.with_context(|| format!("cannot create credential '{name}'"))
}

fn list(policy: &AccessPolicy, all: bool, output: &Output) {
    let filesystems = |credential: &Credential| -> Vec<&str> {
        let is_for_it = |id: Option<u32>| credential.revoked_s.is_none() && id.is_none_or(|id| id == credential.id);
        let exported = policy.filesystems.iter().filter(|fs| fs.rules.iter().any(|rule| is_for_it(rule.credential)));
        exported.map(|fs| fs.name.as_str()).collect()
    };
    let shown: Vec<&Credential> = policy.credentials.iter().filter(|it| all || it.revoked_s.is_none()).collect();
    let describe = |it: &&Credential| {
        json!({
            "id": it.id, "name": it.name, "role": it.role.word(), "created_s": it.created_s, "revoked_s": it.revoked_s,
            "filesystems": filesystems(it),
        })
    };
    output.print(&shown.iter().map(describe).collect::<Value>(), || {
        if shown.is_empty() {
            return "no credential yet: create one with 'forebay credential create'".into();
        }
        let day =
            |time_s| DateTime::from_timestamp(time_s, 0).map(|time| time.date_naive().to_string()).unwrap_or_default();
        let mut rows = vec![["NAME", "ROLE", "CREATED", "STATE", "FILESYSTEMS"].map(str::to_owned).to_vec()];
        rows.extend(shown.iter().map(|it| {
            let state = it.revoked_s.map_or("valid".into(), |time_s| format!("revoked {}", day(time_s)));
            vec![it.name.clone(), it.role.word().into(), day(it.created_s), state, filesystems(it).join(", ")]
        }));
        table(&rows)
    });
}
