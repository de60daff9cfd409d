//! `forebay fs create` and `forebay fs update`: a filesystem's owner, compression, capacity and deduplication.

use std::time::Duration;

use anyhow::Context;
use forebay_admin::events::Category;
use forebay_admin::replies::access;
use forebay_admin::replies::filesystems::{CreatedFilesystem, UpdatedFilesystem};
use forebay_admin::status::Usage;
use forebay_client::{ClientError, Filesystem};
use forebay_types::{Compression, FsId, Owner};
use forebay_wire::access::{AccessChange, NewFilesystem};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::level::Level;
use forebay_wire::meta::dedup::DedupMode;

use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, bytes};

/// The smallest capacity. A smaller number probably lacks its unit.
const LEAST_BYTES: u64 = 1 << 20;
/// How long to wait for a capacity to reach every shard.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(20);
/// The shards get new budgets within this time.
const BUDGET_ROUND: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LATE: &str = "the capacity is stored, but has not reached every shard yet: see 'forebay status'";

/// The value of `--capacity` in bytes; `None` for no limit.
#[derive(Clone, Copy)]
pub struct Capacity(Option<u64>);

pub fn parse_size(text: &str) -> Result<u64, String> {
    match forebay_types::parse_size(text)? {
        size @ LEAST_BYTES.. => Ok(size),
        _ => Err(format!("a capacity of '{text}' is below 1MiB: give a size such as 10TiB")),
    }
}

pub fn parse_capacity(text: &str) -> Result<Capacity, String> {
    if text == "none" { Ok(Capacity(None)) } else { parse_size(text).map(Some).map(Capacity) }
}

/// The settings of a new filesystem.
#[derive(clap::Args)]
pub struct New {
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
    /// Fails if an existing filesystem lacks one of these settings that it cannot be given later.
    pub async fn need_same(&self, cluster: &forebay_client::Cluster, name: &str) -> anyhow::Result<()> {
        let policy = crate::access::visible_policy(cluster).await?;
        let has = policy.filesystem_named(name).map(|fs| access::Owner::of(&policy, fs.id));
        let has = has.map_or((None, None, None), |it| (it.organization, it.group, it.encrypted));
        let differs = |wanted: &Option<String>, found: &Option<String>| wanted.is_some() && wanted != found;
        if differs(&self.org, &has.0) || differs(&self.group, &has.1) || (self.encrypt && has.2 != Some(true)) {
            let cause = "exists with another organization, group or encryption";
            return Err(crate::fs::tier::invalid(format!("filesystem '{name}' {cause}: choose another name")));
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
        if capacity_bytes.is_some() {
            cluster.require_level(Level::TWO, "a filesystem's capacity").await?;
        }
        let request = if organization.is_some() || group.is_some() || encrypt || cluster.has_credential() {
            cluster.require_level(Level::THREE, "an organization, a group or encryption").await?;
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
            set_capacity(connection, name, capacity_bytes).await.with_context(failed)?;
        }
        Ok(fs)
    }
}

pub async fn create(
    connection: &Connection,
    name: String,
    (compression, new): (Option<Compression>, New),
    output: &Output,
) -> anyhow::Result<()> {
    let capacity = new.capacity.and_then(|capacity| capacity.0);
    let fs = new.create(connection, &name, compression).await?;
    let cluster = connection.cluster()?;
    let owner = access::Owner::of(&*crate::access::policy(&cluster).await?, fs);
    let kind = if owner.encrypted == Some(true) { "encrypted filesystem" } else { "filesystem" };
    let compression = cluster.map().await?.compression(fs).to_string();
    output.print(
        &CreatedFilesystem { id: fs.0, name: name.clone(), compression, capacity_bytes: capacity, owner },
        || {
            let limit = capacity.map(|capacity| format!(" with a capacity of {}", bytes(capacity)));
            format!("created {kind} '{name}'{}", limit.unwrap_or_default())
        },
    );
    Ok(())
}

pub async fn update(
    connection: &Connection,
    name: String,
    (compression, capacity, dedup): (Option<Compression>, Option<Capacity>, Option<DedupMode>),
    output: &Output,
) -> anyhow::Result<()> {
    let (mut value, mut lines) =
        (UpdatedFilesystem { name: name.clone(), compression: None, capacity_bytes: None, dedup }, Vec::new());
    if dedup.is_some() {
        connection.cluster()?.require_level(Level::THREE, "deduplication").await?;
    }
    // The capacity comes first, so that its refusal leaves everything unchanged.
    if let Some(Capacity(capacity)) = capacity {
        set_capacity(connection, &name, capacity).await?;
        value.capacity_bytes = Some(capacity);
        lines.push(match capacity {
            Some(capacity) => format!("the capacity of '{name}' is {}", bytes(capacity)),
            None => format!("'{name}' is limited only by the drives"),
        });
    }
    if let Some(compression) = compression {
        connection.cluster()?.administer(AdminRequest::UpdateFs { name: name.clone(), compression }).await?;
        value.compression = Some(compression.to_string());
        lines.push(match compression {
            Compression::None => format!("new data in '{name}' is not compressed"),
            _ => format!("new data in '{name}' is compressed with {compression}"),
        });
    }
    if let Some(mode) = dedup {
        let change = AccessChange::SetDedup { fs: name.clone(), mode };
        connection.cluster()?.administer(AdminRequest::Access(change)).await?;
        let what = match mode {
            DedupMode::Off => "is not deduplicated",
            DedupMode::User => "is deduplicated for each user",
            DedupMode::Filesystem => "is deduplicated across all users, who can confirm guesses at each other's data",
        };
        lines.push(format!("new data in '{name}' {what}; mounted nodes follow within 10 s"));
    }
    output.print(&value, || lines.join("\n"));
    Ok(())
}

async fn set_capacity(connection: &Connection, name: &str, capacity: Option<u64>) -> anyhow::Result<()> {
    let fs = connection.filesystem(name).await?;
    let result = store_capacity(&fs, capacity).await;
    fs.abandon().await;
    result
}

async fn store_capacity(fs: &Filesystem, capacity: Option<u64>) -> anyhow::Result<()> {
    let (name, usage) = (fs.name(), Usage::of(fs).await?);
    if let Some(capacity) = capacity {
        fs.cluster().require_level(Level::TWO, "a filesystem's capacity").await?;
        if capacity < usage.hot_bytes {
            let (capacity, used) = (bytes(capacity), bytes(usage.hot_bytes));
            return Err(UsageError::CapacityBelowUse { fs: name.into(), capacity, used }.into());
        }
    }
    let policy = crate::access::visible_policy(fs.cluster()).await?;
    if let Some(given) = policy.filesystem(fs.id()).and_then(|found| found.ownership.capacity_bytes) {
        if capacity != Some(given) {
            let change = AccessChange::SetCapacity { fs: name.into(), capacity_bytes: capacity.unwrap_or(0) };
            fs.cluster().administer(AdminRequest::Access(change)).await?;
        }
        let applied = async {
            while fs.cluster().filesystem_capacity(fs.id()).await?.map(|(bytes, _)| bytes) != capacity {
                // A host applies the new capacity in the background, and does not announce it.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok::<_, ClientError>(())
        };
        tokio::time::timeout(IN_FORCE_WITHIN, applied).await.context(LATE)??;
        // A shard that was full refuses writes until its next budget.
        tokio::time::sleep(BUDGET_ROUND).await;
    } else if capacity != usage.capacity_bytes {
        fs.quota().set_capacity(capacity).await?;
        let text = format!("set the capacity of filesystem '{name}' to {}", capacity.map_or("none".into(), bytes));
        crate::audit::record(fs.cluster(), Category::Filesystem, &text).await;
        // A shard that was full refuses writes until its next budget.
        tokio::time::sleep(BUDGET_ROUND).await;
    }
    let in_force = async {
        while !is_in_force(fs, capacity).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok::<_, ClientError>(())
    };
    Ok(tokio::time::timeout(IN_FORCE_WITHIN, in_force).await.context(LATE)??)
}

/// Whether the shards' budgets are within the capacity, or are gone if there is none.
async fn is_in_force(fs: &Filesystem, capacity: Option<u64>) -> Result<bool, ClientError> {
    let mut allowed = 0_u64;
    for shard in &fs.cluster().map().await?.shards {
        for usage in fs.quota().usage_in_shard(shard.id, &[Owner::FILESYSTEM]).await? {
            let allowance = usage.budget.and_then(|(_, budget)| budget.bytes);
            if allowance.is_some() != capacity.is_some() {
                return Ok(false);
            }
            // A shard that is already at or beyond its budget cannot grow.
            let open = allowance.filter(|allowance| allowance.up_to > usage.used.bytes);
            allowed = allowed.saturating_add(open.map_or(0, |allowance| allowance.up_to));
        }
    }
    Ok(capacity.is_none_or(|capacity| allowed <= capacity))
}
