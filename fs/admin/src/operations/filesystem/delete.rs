//! Deletes a filesystem. Every step can be repeated, so a second run finishes an interrupted one.

use anyhow::Context;
use clap::Args;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_types::TierId;
use forebay_wire::cluster::{AdminRequest, ClusterError};
use forebay_wire::map::FsEntry;
use forebay_wire::tier::TaskSpec;

use crate::operations::sessions::once_unused;
use crate::operations::{Connection, Operation, UsageError, task, tier};
use crate::replies::filesystems::DeletedFilesystem;

const OBJECTS_REMAIN: &str = "cannot delete its evicted objects, which --keep-objects skips";

/// Delete a filesystem and all its files. It must not be mounted.
#[derive(Args)]
pub struct Delete {
    /// Its name.
    pub name: String,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Leave its evicted objects in the cold tiers, as when a tier cannot be reached any more.
    #[arg(long)]
    pub keep_objects: bool,
    /// Also delete objects that release 0.1.0 evicted. Their keys name no cluster, so give this only if no other
    /// cluster has ever evicted to the same URL: its data would be deleted.
    #[arg(long, conflicts_with = "keep_objects")]
    pub legacy: bool,
}

impl Operation for Delete {
    type Reply = DeletedFilesystem;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let map = cluster.current_map().await?;
        let Some(entry) = map.filesystems.iter().find(|fs| [&*fs.name, fs.given_name()].contains(&&*self.name)) else {
            let names: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
            let have = if names.is_empty() { "none".into() } else { names.join(", ") };
            return Err(UsageError::UnknownFilesystem { fs: self.name.clone(), have }.into());
        };
        let (id, name) = (entry.id, entry.given_name());
        if !self.yes
            && !connection.frontend.confirm(&format!("This deletes every file in filesystem '{name}'."), name)?
        {
            return Err(UsageError::NotConfirmed { fs: name.into() }.into());
        }
        need_no_cold_clone(&cluster, entry).await?;
        once_unused(async || cluster.administer(AdminRequest::DeleteFs { fs: id, finish: false }).await).await?;
        let deleted_objects = finish(&cluster, entry, self)
            .await
            .with_context(|| format!("filesystem '{name}' is partly deleted; run 'forebay fs delete {name}' again"))?;
        Ok(DeletedFilesystem { id: id.0, name: name.into(), deleted_objects })
    }
}

/// Fails if a clone has data in one of the filesystem's tiers, which the deletion detaches.
async fn need_no_cold_clone(cluster: &Cluster, entry: &FsEntry) -> Result<(), ClientError> {
    let name = format!("filesystem '{}'", entry.given_name());
    // Once no snapshot is left, the search cannot miss a new clone.
    if !cluster.snapshots(entry.id).await?.snapshots.is_empty() {
        let list = format!("forebay fs snapshot list {}", entry.given_name());
        let reason = format!("it has snapshots; delete those that '{list}' shows");
        return Err(ClusterError::InUse { name, reason }.into());
    }
    let map = cluster.current_map().await?;
    let tiers: Vec<TierId> = map.tiers.iter().filter(|tier| tier.fs == entry.id).map(|tier| tier.id).collect();
    match tier::users::in_clones(cluster, entry.id, &tiers).await? {
        Some(found) => Err(ClusterError::InUse { name, reason: format!("its cold tier is in use: {found}") }.into()),
        None => Ok(()),
    }
}

/// Frees the data of a filesystem whose deletion has begun, and removes it. Returns the number of objects deleted.
async fn finish(cluster: &Cluster, entry: &FsEntry, arguments: &Delete) -> anyhow::Result<u64> {
    let name = [entry.given_name(), FsEntry::DELETING_SUFFIX].concat();
    let fs = Filesystem::mount(cluster, &name, FsEntry::DELETING_CLIENT).await?;
    let map = cluster.current_map().await?;
    let tiers: Vec<_> = map.tiers.iter().filter(|tier| tier.fs == entry.id && !arguments.keep_objects).collect();
    let release = async || {
        for tier in &tiers {
            tier::detach::release(cluster, tier).await.context(OBJECTS_REMAIN)?;
        }
        anyhow::Ok(())
    };
    // First, because the filesystem's root says which records it has in its tiers.
    if let Err(error) = release().await {
        fs.abandon().await;
        return Err(error);
    }
    let purged = fs.purge().await;
    fs.abandon().await;
    purged?;
    let mut deleted_objects = 0;
    if !tiers.is_empty() {
        let spec = TaskSpec::Collect { fs: entry.id, dry_run: false, legacy: arguments.legacy };
        let done = task::run_quietly(cluster, spec).await;
        deleted_objects = done.context(OBJECTS_REMAIN)?.done_files;
        // Removes the directories that are empty now.
        release().await?;
    }
    cluster.administer(AdminRequest::DeleteFs { fs: entry.id, finish: true }).await?;
    Ok(deleted_objects)
}
