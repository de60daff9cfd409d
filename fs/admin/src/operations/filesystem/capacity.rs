//! Sets a filesystem's capacity.

use std::time::Duration;

use anyhow::Context;
use forebay_client::{ClientError, Filesystem};
use forebay_types::Owner;
use forebay_wire::access::{AccessChange, ROOT};
use forebay_wire::cluster::AdminRequest;

use crate::events::Category;
use crate::operations::{Connection, UsageError, access, bytes};
use crate::status::Usage;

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
pub struct Capacity(pub(super) Option<u64>);

pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    match forebay_types::parse_size(text)? {
        size @ LEAST_BYTES.. => Ok(size),
        _ => Err(format!("a capacity of '{text}' is below 1MiB: give a size such as 10TiB")),
    }
}

pub(super) fn parse_capacity(text: &str) -> Result<Capacity, String> {
    if text == "none" { Ok(Capacity(None)) } else { parse_size(text).map(Some).map(Capacity) }
}

/// Sets the capacity of the filesystem `name`, and returns when it is in force.
pub(super) async fn set(connection: &Connection, name: &str, capacity: Option<u64>) -> anyhow::Result<()> {
    connection.with_filesystem(name, async |fs| store(connection, fs, capacity).await).await
}

async fn store(connection: &Connection, fs: &Filesystem, capacity: Option<u64>) -> anyhow::Result<()> {
    let policy = access::visible_policy(fs.cluster()).await?;
    let ownership = policy.filesystem(fs.id()).map(|found| found.ownership);
    let mut given = ownership.and_then(|it| it.capacity_bytes);
    if let Some(first) = given.take_if(|_| ownership.is_some_and(|it| it.organization == ROOT)) {
        until_applied(fs, Some(first)).await?;
        change_record(fs, None).await?;
    }
    let (name, usage) = (fs.name(), Usage::of(fs).await?);
    if let Some(capacity) = capacity.filter(|capacity| *capacity < usage.hot_bytes) {
        let (capacity, used) = (bytes(capacity), bytes(usage.hot_bytes));
        return Err(UsageError::CapacityBelowUse { fs: name.into(), capacity, used }.into());
    }
    if let Some(given) = given {
        if capacity != Some(given) {
            change_record(fs, capacity).await?;
        }
        until_applied(fs, capacity).await?;
        // A shard that was full refuses writes until its next budget.
        tokio::time::sleep(BUDGET_ROUND).await;
    } else if capacity != usage.capacity_bytes {
        fs.quota().set_capacity(capacity).await?;
        let text = format!("set the capacity of filesystem '{name}' to {}", capacity.map_or("none".into(), bytes));
        connection.record(fs.cluster(), Category::Filesystem, &text).await;
        // A shard that was full refuses writes until its next budget.
        tokio::time::sleep(BUDGET_ROUND).await;
    }
    let in_force = async {
        while !is_in_force(fs, capacity).await? {
            let stored = fs.cluster().filesystem_capacity(fs.id()).await?.map(|(bytes, _)| bytes);
            anyhow::ensure!(
                stored == capacity,
                "another command has changed the capacity of '{name}': see 'forebay fs list'"
            );
            // Shards get their budgets in rounds, and do not announce them.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(IN_FORCE_WITHIN, in_force).await.context(LATE)?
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

/// Changes the capacity in the filesystem's record, from which the hosts set its quota.
async fn change_record(fs: &Filesystem, capacity: Option<u64>) -> Result<(), ClientError> {
    let change = AccessChange::SetCapacity { fs: fs.name().into(), capacity_bytes: capacity.unwrap_or(0) };
    fs.cluster().administer(AdminRequest::Access(change)).await.map(drop)
}

async fn until_applied(fs: &Filesystem, capacity: Option<u64>) -> anyhow::Result<()> {
    let applied = async {
        while fs.cluster().filesystem_capacity(fs.id()).await?.map(|(bytes, _)| bytes) != capacity {
            // A host applies the new capacity in the background, and does not announce it.
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok::<_, ClientError>(())
    };
    Ok(tokio::time::timeout(IN_FORCE_WITHIN, applied).await.context(LATE)??)
}
