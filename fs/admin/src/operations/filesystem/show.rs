//! Lists filesystems, and shows one with its usage, its space and its cold tiers.

use anyhow::Context;
use clap::Args;

use crate::operations::{Connection, Operation, access};
use crate::replies::access::Owner;
use crate::replies::filesystems::{FilesystemDetails, ListedFilesystem};
use crate::status;
use crate::status::Usage;

/// List filesystems, with their hot and cold bytes.
#[derive(Args)]
pub struct List {}

impl Operation for List {
    type Reply = Vec<ListedFilesystem>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let (policy, map) = (access::visible_policy(&cluster).await?, cluster.map().await?);
        let mut all = Vec::new();
        for entry in &map.filesystems {
            let (deleting, restoring) = (entry.is_being_deleted(), entry.is_being_restored());
            let usage = match deleting || restoring {
                true => Usage::default(),
                false => connection.with_filesystem(&entry.name, async |fs| Ok(Usage::of(fs).await?)).await?,
            };
            let (name, compression, owner) =
                (entry.name.clone(), entry.compression.to_string(), Owner::of(&policy, entry.id));
            all.push(ListedFilesystem { id: entry.id.0, name, compression, usage, deleting, restoring, owner });
        }
        Ok(all)
    }
}

/// Show a filesystem's usage, free space and cold tiers.
#[derive(Args)]
pub struct Show {
    /// Its name.
    pub name: String,
}

impl Operation for Show {
    type Reply = FilesystemDetails;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let name = self.name.as_str();
        let cluster = connection.cluster()?;
        let policy = access::visible_policy(&cluster).await?;
        let all = status::collect_hosts(&cluster).await;
        let (usage, _) =
            status::filesystem_usage(&cluster, name).await.with_context(|| format!("filesystem '{name}'"))?;
        let fs = all.filesystems.iter().find(|fs| fs.name == name).context("the filesystem is new: try again")?;
        let mut tiers = Vec::new();
        for tier in all.tiers.iter().filter(|tier| tier.filesystem == name) {
            tiers.push(status::tier_status(&cluster, &all.hosts, tier.clone()).await);
        }
        let mut hot_tier = all.capacity;
        if let Some(space) = hot_tier.as_mut().filter(|_| cluster.has_credential()) {
            *space = space.with_reserved(status::reserved_bytes(&cluster, forebay_types::FsId(fs.id)).await);
        }
        let left = usage.capacity_bytes.map(|capacity| (capacity, capacity.saturating_sub(usage.hot_bytes)));
        let (most_total, most_free) = left.unwrap_or((u64::MAX, u64::MAX));
        Ok(FilesystemDetails {
            id: fs.id,
            name: name.into(),
            compression: fs.compression.clone(),
            sessions: fs.sessions,
            usage,
            total_bytes: hot_tier.map(|space| space.total_bytes.min(most_total)),
            free_bytes: hot_tier.map(|space| space.free_bytes.min(most_free)),
            tiers,
            hot_tier,
            owner: Owner::of(&policy, forebay_types::FsId(fs.id)),
        })
    }
}
