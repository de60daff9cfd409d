//! `forebay snapshot`: works on uploaded snapshots, with a store but no cluster.

mod extract;
pub mod keys;
mod users;

use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::snapshot::download::StoredUpload;
use forebay_client::ClientError;
use forebay_mover::uploads::Repository;
use forebay_server::master_key::{self, MasterKey};
use forebay_wire::tier::TierError;
use serde_json::json;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// Restore an upload to a plain directory.
    Extract {
        #[command(flatten)]
        upload: Box<StoredUpload>,
        /// A directory that is empty or does not exist.
        dir: PathBuf,
        #[command(flatten)]
        master: MasterKeyFile,
    },
    /// List the uploads of the same filesystem in the same store.
    List(Box<StoredUpload>),
    /// Wrap the key of this upload, and of the filesystem's others in the same store, with the first master key.
    Rewrap {
        #[command(flatten)]
        upload: Box<StoredUpload>,
        #[command(flatten)]
        master: MasterKeyFile,
    },
    /// Delete an upload, and the objects that no other upload needs.
    Delete {
        #[command(flatten)]
        upload: Box<StoredUpload>,
        /// Delete it even if a downloaded filesystem needs it, or the cluster cannot be asked. The
        /// files that are not recalled there are lost.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        master: MasterKeyFile,
    },
}

#[derive(clap::Args)]
pub struct MasterKeyFile {
    /// For an encrypted upload: the file with the master key that the hosts had when they wrote it.
    #[arg(long, value_name = "FILE", default_value = master_key::DEFAULT_PATH)]
    master_key: PathBuf,
}

impl MasterKeyFile {
    /// Gives a repository its key, if it has one. Every manifest has it, each in the wrapping of its time.
    async fn unlock(self, repository: Repository) -> anyhow::Result<Repository> {
        let (master, mut failure) = (MasterKey(self.master_key), None);
        let all = repository.complete().await.unwrap_or_default();
        for number in [repository.locator().number].into_iter().chain(all.into_iter().rev()) {
            // The command itself reports a manifest that it needs and cannot read.
            let Ok(manifest) = repository.with_number(number).manifest().await else { continue };
            let Some(wrapped) = manifest.key else { return Ok(repository) };
            match master.unwrap(&wrapped).await {
                Ok(key) => return Ok(repository.with_key(Some(key))),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        failure
            .map_or(Ok(repository), |error| Err(error).context("the upload is encrypted (--master-key names the key)"))
    }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Extract { upload, dir, master } => {
            extract::run(&master.unlock(upload.open()?).await?, &dir, output).await
        }
        Command::Rewrap { upload, master } => keys::rewrap(upload.open()?, master, output).await,
        Command::List(upload) => Ok(list(&upload.open()?, output).await.map_err(ClientError::Tier)?),
        Command::Delete { upload, force, master } => {
            let repository = master.unlock(upload.open()?).await?;
            if force {
                repository.remove_claims().await.map_err(ClientError::Tier)?;
            } else {
                users::need_none(connection, &repository).await?;
            }
            delete(&repository, output).await
        }
    }
}

async fn list(repository: &Repository, output: &Output) -> Result<(), TierError> {
    let mut numbers = repository.unfinished().await?;
    numbers.extend(repository.complete().await?);
    let mut values = Vec::new();
    let mut rows = vec![["SNAPSHOT", "TIME", "FILES", "SIZE", "STATE", "LOCATOR"].map(str::to_owned).to_vec()];
    for number in numbers {
        let upload = repository.with_number(number);
        let (state, manifest, problem) = match upload.manifest().await {
            Ok(manifest) => ("complete", Some(manifest), None),
            Err(TierError::Missing { .. }) => ("unfinished", None, None),
            Err(error @ TierError::Verify { .. }) => ("unreadable", None, Some(error.to_string())),
            Err(error) => return Err(error),
        };
        let locator = upload.locator().to_string();
        let mut value = json!({ "id": number, "locator": locator, "state": state, "problem": problem });
        let mut row = vec!["-".to_owned(); 4];
        if let Some(manifest) = manifest {
            value["filesystem"] = json!(manifest.filesystem);
            value["snapshot"] = json!(manifest.snapshot);
            value["time_s"] = json!(manifest.time_s);
            value["files"] = json!(manifest.files);
            value["bytes"] = json!(manifest.bytes);
            value["encrypted"] = json!(manifest.key.is_some());
            let time = chrono::DateTime::from_timestamp(manifest.time_s, 0).unwrap_or_default().to_string();
            row = vec![manifest.snapshot, time, manifest.files.to_string(), bytes(manifest.bytes)];
        }
        row.extend([state.to_owned(), locator]);
        values.push(value);
        rows.push(row);
    }
    output.print(&json!(values), || if values.is_empty() { "no uploads".to_owned() } else { table(&rows) });
    Ok(())
}

async fn delete(repository: &Repository, output: &Output) -> anyhow::Result<()> {
    let locator = repository.locator();
    let deleted = repository.delete().await.map_err(ClientError::Tier);
    let deleted = deleted.with_context(|| format!("the space of {locator} is not freed; run the command again"))?;
    if !deleted.existed && deleted.objects == 0 && deleted.blocked_by.is_empty() {
        return Err(ClientError::Tier(TierError::Missing { url: locator.to_string() }).into());
    }
    let blocked_by: Vec<String> =
        deleted.blocked_by.iter().map(|number| locator.with_number(*number).to_string()).collect();
    let value = json!({
        "locator": locator.to_string(),
        "existed": deleted.existed,
        "deleted_objects": deleted.objects,
        "deleted_bytes": deleted.bytes,
        "blocked_by": blocked_by,
    });
    output.print_line(&value, || {
        let what = if deleted.existed { "deleted the upload" } else { "there is no such upload" };
        match blocked_by.first() {
            None => format!("{what}; freed {} objects, {}", deleted.objects, bytes(deleted.bytes)),
            Some(other) => format!("{what}; to free its space, repeat this once {other} is finished or deleted"),
        }
    });
    Ok(())
}
