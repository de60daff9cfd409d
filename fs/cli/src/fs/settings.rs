//! `forebay fs create` and `forebay fs update`: a filesystem's compression and capacity.

use std::time::Duration;

use anyhow::Context;
use forebay_admin::events::Category;
use forebay_admin::replies::filesystems::{CreatedFilesystem, UpdatedFilesystem};
use forebay_admin::status::Usage;
use forebay_client::{ClientError, Filesystem};
use forebay_types::{Compression, Owner};
use forebay_wire::cluster::{AdminRequest, ClusterReply};
use forebay_wire::level::Level;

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

/// The value of `--capacity` in bytes; `None` for no limit.
#[derive(Clone, Copy)]
pub struct Capacity(Option<u64>);

pub fn parse_capacity(text: &str) -> Result<Capacity, String> {
    if text == "none" {
        return Ok(Capacity(None));
    }
    match forebay_types::parse_size(text)? {
        size @ LEAST_BYTES.. => Ok(Capacity(Some(size))),
        _ => Err(format!("a capacity of '{text}' is below 1MiB: give a size such as 10TiB, or none")),
    }
}

pub async fn create(
    connection: &Connection,
    name: String,
    (compression, capacity): (Compression, Option<Capacity>),
    output: &Output,
) -> anyhow::Result<()> {
    let (cluster, capacity) = (connection.cluster()?, capacity.and_then(|capacity| capacity.0));
    if capacity.is_some() {
        cluster.require_level(Level::TWO, "a filesystem's capacity").await?;
    }
    let request = AdminRequest::CreateFs { name: name.clone(), compression };
    let ClusterReply::Filesystem { fs, .. } = cluster.administer(request).await? else {
        anyhow::bail!("unexpected reply from the cluster to CreateFs");
    };
    if capacity.is_some() {
        let failed = || format!("'{name}' was created; set its capacity with 'forebay fs update {name} --capacity'");
        set_capacity(connection, &name, capacity).await.with_context(failed)?;
    }
    let value = CreatedFilesystem {
        id: fs.0,
        name: name.clone(),
        compression: compression.to_string(),
        capacity_bytes: capacity,
    };
    output.print(&value, || {
        let limit = capacity.map(|capacity| format!(" with a capacity of {}", bytes(capacity)));
        format!("created filesystem '{name}'{}", limit.unwrap_or_default())
    });
    Ok(())
}

pub async fn update(
    connection: &Connection,
    name: String,
    (compression, capacity): (Option<Compression>, Option<Capacity>),
    output: &Output,
) -> anyhow::Result<()> {
    let (mut value, mut lines) =
        (UpdatedFilesystem { name: name.clone(), compression: None, capacity_bytes: None }, Vec::new());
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
    if capacity != usage.capacity_bytes {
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
    let late = "the capacity is stored, but has not reached every shard yet: see 'forebay status'";
    Ok(tokio::time::timeout(IN_FORCE_WITHIN, in_force).await.context(late)??)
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
