//! `forebay fs show`: one filesystem with its usage, its space and its cold tiers.

use anyhow::Context;
use forebay_admin::replies::access::Owner;
use forebay_admin::replies::filesystems::FilesystemDetails;
use forebay_admin::status;
use forebay_stager::core::printable;
use forebay_wire::access::ROOT_NAME;

use crate::connect::Connection;
use crate::output::{Output, bytes};

pub async fn run(connection: &Connection, name: &str, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    let policy = crate::access::visible_policy(&cluster).await?;
    let all = status::collect_hosts(&cluster).await;
    let usage = status::filesystem_usage(&cluster, name).await.with_context(|| format!("filesystem '{name}'"))?;
    let fs = all.filesystems.iter().find(|fs| fs.name == name).context("the filesystem is new: try again")?;
    let mut tiers = Vec::new();
    for tier in all.tiers.iter().filter(|tier| tier.filesystem == name) {
        tiers.push(status::tier_status(&cluster, &all.hosts, tier.clone()).await);
    }
    let left = usage.capacity_bytes.map(|capacity| (capacity, capacity.saturating_sub(usage.hot_bytes)));
    let (most_total, most_free) = left.unwrap_or((u64::MAX, u64::MAX));
    let value = FilesystemDetails {
        id: fs.id,
        name: name.into(),
        compression: fs.compression.clone(),
        sessions: fs.sessions,
        usage,
        total_bytes: all.capacity.map(|space| space.total_bytes.min(most_total)),
        free_bytes: all.capacity.map(|space| space.free_bytes.min(most_free)),
        tiers: tiers.clone(),
        owner: Owner::of(&policy, forebay_types::FsId(fs.id)),
    };
    output.print(&value, || {
        let (used, hot, cold) = (bytes(usage.used_bytes), bytes(usage.hot_bytes), bytes(usage.cold_bytes));
        let mut lines = vec![
            format!("filesystem   {name} (id {})", fs.id),
            format!("used         {used} in {} files: {hot} hot, {cold} cold", usage.used_files),
            format!("compression  {}, {} saved", fs.compression, bytes(usage.saved_bytes)),
            format!(
                "dedup        {}, {} saved, {} blocks in the index",
                usage.dedup,
                bytes(usage.deduplicated_bytes),
                usage.indexed_blocks
            ),
            format!("clients      {} sessions", fs.sessions),
        ];
        let Owner { organization, group, encrypted } = &value.owner;
        lines.extend(organization.iter().filter(|name| *name != ROOT_NAME).map(|name| format!("organization {name}")));
        lines.extend(group.iter().map(|name| format!("group        {name}")));
        lines.extend((*encrypted == Some(true)).then(|| "encrypted    yes".to_owned()));
        lines.extend(left.map(|(capacity, left)| format!("capacity     {}, {} left", bytes(capacity), bytes(left))));
        lines.extend(all.capacity.map(|space| {
            let (free, total) = (bytes(space.free_bytes), bytes(space.total_bytes));
            format!("hot tier     {free} free of {total}, shared by all filesystems")
        }));
        lines.extend(tiers.iter().map(|tier| {
            let state = match (&tier.error, tier.reachable) {
                (Some(error), _) => format!("UNREACHABLE: {error}"),
                (None, Some(_)) => "reachable".into(),
                (None, None) => "not tried".into(),
            };
            printable(&format!("cold tier    {} ({}) {state}", tier.name, tier.url))
        }));
        lines.join("\n")
    });
    Ok(())
}
