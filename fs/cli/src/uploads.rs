//! `forebay snapshot`: works on uploaded snapshots, with a store but no cluster.

mod extract;
mod users;

use std::path::PathBuf;

use anyhow::Context;
use clap::Subcommand;
use forebay_client::ClientError;
use forebay_object::Tier;
use forebay_server::uploads::Repository;
use forebay_tier::upload::Locator;
use forebay_wire::store::StoreSettings;
use forebay_wire::tier::TierError;
use serde_json::json;

use crate::connect::Connection;
use crate::output::{Output, bytes, table};
use crate::tier::{StoreFlags, invalid};

#[derive(Subcommand)]
pub enum Command {
    /// Restore an upload to a plain directory.
    Extract {
        #[command(flatten)]
        upload: Box<Upload>,
        /// A directory that is empty or does not exist.
        dir: PathBuf,
    },
    /// List the uploads of the same filesystem in the same store.
    List(Box<Upload>),
    /// Delete an upload, and the objects that no other upload needs.
    Delete {
        #[command(flatten)]
        upload: Box<Upload>,
        /// Delete it even if a downloaded filesystem needs it. The files that are not recalled there are lost.
        #[arg(long)]
        force: bool,
    },
}

/// An upload, and how to reach its store.
#[derive(clap::Args)]
pub struct Upload {
    /// The URL that 'forebay fs snapshot upload' printed.
    locator: String,
    #[command(flatten)]
    pub store: StoreFlags,
}

impl Upload {
    pub fn locator(&self) -> anyhow::Result<Locator> {
        Locator::parse(&self.locator).map_err(|fault| invalid(fault.0))
    }

    /// Returns the checked settings of the store.
    pub fn settings(&self) -> anyhow::Result<StoreSettings> {
        let url = self.locator()?.root;
        let options = self.store.options(&url, true)?;
        if url.starts_with("file:") && !options.is_empty() {
            return Err(invalid(format!("{url} is a directory: leave out the settings of an object store")));
        }
        let settings = StoreSettings::default().with(options);
        forebay_object::remote::check_settings(&url, &settings).map_err(ClientError::Tier)?;
        Ok(settings)
    }

    fn open(&self) -> anyhow::Result<Repository> {
        let locator = self.locator()?;
        let tier = Tier::open_with(&locator.root, &self.settings()?, None).map_err(ClientError::Tier)?;
        Ok(Repository::new(tier, locator))
    }
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Extract { upload, dir } => extract::run(&upload.open()?, &dir, output).await,
        Command::List(upload) => Ok(list(&upload.open()?, output).await.map_err(ClientError::Tier)?),
        Command::Delete { upload, force } => {
            let repository = upload.open()?;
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
