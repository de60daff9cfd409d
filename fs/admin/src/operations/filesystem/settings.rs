//! Creates a filesystem, and changes its compression, capacity, deduplication and the wrapping of its key.

use std::collections::BTreeSet;

use anyhow::Context;
use clap::Args;
use forebay_types::{Compression, FsId};
use forebay_wire::access::{AccessChange, NewFilesystem};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterStatus};
use forebay_wire::map::HostState;
use forebay_wire::meta::dedup::DedupMode;

use super::capacity;
use super::capacity::{Capacity, parse_capacity};
use crate::operations::{Connection, Operation, invalid};
use crate::replies::access;
use crate::replies::filesystems::{CreatedFilesystem, UpdatedFilesystem};

/// Create a filesystem.
#[derive(Args)]
pub struct Create {
    /// Its name.
    pub name: String,
    /// Compression of its data: none, lz4 or zstd [default: that of its group, or lz4].
    #[arg(long, value_name = "HOW")]
    pub compression: Option<Compression>,
    #[command(flatten)]
    new: New,
}

impl Operation for Create {
    type Reply = CreatedFilesystem;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let fs = self.new.clone().create(connection, &self.name, self.compression).await?;
        let cluster = connection.cluster()?;
        let owner = access::Owner::of(&*crate::operations::access::policy(&cluster).await?, fs);
        let compression = cluster.map().await?.compression(fs).to_string();
        let capacity_bytes = self.new.capacity_bytes();
        Ok(CreatedFilesystem { id: fs.0, name: self.name.clone(), compression, capacity_bytes, owner })
    }
}

/// The settings of a new filesystem.
#[derive(Args, Clone)]
pub(crate) struct New {
    /// Limit on its hot data, such as 10TiB. Writes beyond it fail with ENOSPC. Required outside the organization root.
    #[arg(long, value_name = "SIZE", value_parser = parse_capacity)]
    capacity: Option<Capacity>,
    /// Its organization [default: that of its group or of your credential, or root].
    #[arg(long, value_name = "NAME")]
    org: Option<String>,
    /// Its filesystem group, whose export rules and defaults it gets.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Encrypt its data at rest. Every storage host needs the master key. This cannot be changed later.
    #[arg(long)]
    pub encrypt: bool,
}

impl New {
    pub fn capacity_bytes(&self) -> Option<u64> {
        self.capacity.and_then(|capacity| capacity.0)
    }

    /// Fails if an existing filesystem lacks one of these settings that it cannot be given later.
    pub async fn need_same(&self, cluster: &forebay_client::Cluster, name: &str) -> anyhow::Result<()> {
        let policy = crate::operations::access::visible_policy(cluster).await?;
        let has = policy.filesystem_named(name).map(|fs| access::Owner::of(&policy, fs.id));
        let has = has.map_or((None, None, None), |it| (it.organization, it.group, it.encrypted));
        let differs = |wanted: &Option<String>, found: &Option<String>| wanted.is_some() && wanted != found;
        // Without a flag, a new filesystem would belong to root.
        let org = self
            .org
            .clone()
            .or((self.group.is_none() && has.0.is_some()).then(|| forebay_wire::access::ROOT_NAME.into()));
        if differs(&org, &has.0) || differs(&self.group, &has.1) || (self.encrypt && has.2 != Some(true)) {
            let cause = "exists with another organization, group or encryption";
            return Err(invalid(format!("filesystem '{name}' {cause}: choose another name")));
        }
        Ok(())
    }

    /// Creates the filesystem, and returns when its capacity is in force.
    pub async fn create(
        self,
        connection: &Connection,
        name: &str,
        compression: Option<Compression>,
    ) -> anyhow::Result<FsId> {
        let Self { capacity, org: organization, group, encrypt } = self;
        let (cluster, capacity_bytes) = (connection.cluster()?, capacity.and_then(|capacity| capacity.0));
        let request = if capacity_bytes.is_some()
            || organization.is_some()
            || group.is_some()
            || encrypt
            || cluster.has_credential()
        {
            let new = NewFilesystem {
                name: name.into(),
                organization,
                group,
                compression,
                capacity_bytes,
                encrypt,
                key: None,
            };
            AdminRequest::CreateOwnedFs(Box::new(new))
        } else {
            AdminRequest::CreateFs { name: name.into(), compression: compression.unwrap_or_default() }
        };
        let ClusterReply::Filesystem { fs, .. } = cluster.administer(request).await? else {
            anyhow::bail!("unexpected reply from the cluster to CreateFs");
        };
        if capacity_bytes.is_some() {
            let failed =
                || format!("'{name}' was created; set its capacity with 'forebay fs update {name} --capacity'");
            capacity::set(connection, name, capacity_bytes).await.with_context(failed)?;
        }
        Ok(fs)
    }
}

/// Change a filesystem's settings.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct Update {
    /// Its name.
    pub name: String,
    /// Compression of data written from now on: none, lz4 or zstd.
    #[arg(long, value_name = "HOW", group = "change")]
    pub compression: Option<Compression>,
    /// Limit on its hot data, such as 10TiB, or none. It cannot be less than the hot data that it has.
    #[arg(long, value_name = "SIZE", group = "change", value_parser = parse_capacity)]
    pub capacity: Option<Capacity>,
    /// Which writes share equal blocks from now on: off, user or filesystem. With filesystem, a user can confirm a
    /// guess at another user's data.
    #[arg(long, value_name = "SCOPE", group = "change")]
    pub dedup: Option<DedupMode>,
}

impl Operation for Update {
    type Reply = UpdatedFilesystem;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (name, cluster) = (self.name.clone(), connection.cluster()?);
        // The capacity comes first, so that its refusal leaves everything unchanged.
        let capacity_bytes = self.capacity.map(|capacity| capacity.0);
        if let Some(bytes) = capacity_bytes {
            capacity::set(connection, &name, bytes).await?;
        }
        if let Some(compression) = self.compression {
            cluster.administer(AdminRequest::UpdateFs { name: name.clone(), compression }).await?;
        }
        if let Some(mode) = self.dedup {
            cluster.administer(AdminRequest::Access(AccessChange::SetDedup { fs: name.clone(), mode })).await?;
        }
        let compression = self.compression.map(|compression| compression.to_string());
        Ok(UpdatedFilesystem { name, compression, capacity_bytes, dedup: self.dedup })
    }
}

/// Wrap the keys of encrypted filesystems with the current master key. No data is rewritten.
#[derive(Args)]
pub struct Rewrap {
    /// The filesystems [default: all encrypted ones].
    pub names: Vec<String>,
    /// Do it even if hosts are down. Keep the old master key until they are back, or removed.
    #[arg(long)]
    pub force: bool,
}

/// The hosts that cannot learn of a new wrapping now. A recovery from one of them would bring the old one back.
fn absent_hosts(report: &ClusterStatus) -> Vec<String> {
    let down = report.map.hosts.iter().filter(|host| host.state == HostState::Down && !host.is_lost());
    down.map(|host| host.name.clone()).collect()
}

impl Operation for Rewrap {
    type Reply = access::Rewrapped;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, mut names) = (connection.cluster()?, self.names.clone());
        if names.is_empty() {
            let policy = crate::operations::access::policy(&cluster).await?;
            names.extend(policy.filesystems.iter().filter(|fs| !fs.keys.is_empty()).map(|fs| fs.name.clone()));
        }
        let absent = absent_hosts(&crate::upgrade::report(&cluster).await?);
        anyhow::ensure!(
            self.force || absent.is_empty() || names.is_empty(),
            "the keys keep their old wrapping, because hosts that are down ({}) cannot be checked for the new master \
             key: bring them back or remove them, or give --force",
            absent.join(", ")
        );
        for name in &names {
            let change = AdminRequest::Access(AccessChange::Rewrap { fs: name.clone(), keys: Vec::new() });
            cluster
                .administer(change)
                .await
                .with_context(|| format!("filesystem '{name}' still has its old wrapping"))?;
        }
        let report = crate::upgrade::report(&cluster).await?;
        let missed = [absent, absent_hosts(&report), crate::status::margin::stalled_hosts(&report)].concat();
        let missed_by = BTreeSet::from_iter(missed).into_iter().filter(|_| !names.is_empty()).collect();
        Ok(access::Rewrapped { filesystems: names, missed_by })
    }
}
