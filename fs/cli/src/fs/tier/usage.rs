//! `forebay fs tier usage`: the files that need each cold tier.

use std::collections::BTreeMap;

use forebay_admin::replies::tiers::TierUsage;
use forebay_client::{ClientError, Filesystem};
use forebay_types::{InodeId, TierId};

use crate::output::{Output, bytes, table};

/// Number of example files kept per tier.
const EXAMPLES: usize = 16;

/// The data that exists only in one tier.
#[derive(Default)]
pub struct Usage {
    pub files: u64,
    pub bytes: u64,
    /// Some of the files, each with the key of one of its objects.
    pub examples: Vec<(InodeId, String)>,
}

/// Scans the filesystem and returns the usage of every tier that holds file data.
pub async fn scan(fs: &Filesystem) -> Result<BTreeMap<TierId, Usage>, ClientError> {
    let mut tiers = BTreeMap::<TierId, Usage>::new();
    fs.checker()
        .cold_files(|file| {
            let usage = tiers.entry(file.tier).or_default();
            usage.files += 1;
            usage.bytes += file.bytes;
            if usage.examples.len() < EXAMPLES {
                usage.examples.push((file.ino, file.key));
            }
        })
        .await?;
    Ok(tiers)
}

/// Prints a row for each tier that is attached or needed.
pub async fn show(fs: &Filesystem, output: &Output) -> anyhow::Result<()> {
    let mut tiers = scan(fs).await?;
    let map = fs.cluster().current_map().await?;
    for tier in map.tiers.iter().filter(|tier| tier.fs == fs.id()) {
        tiers.entry(tier.id).or_default();
    }
    let name = |id: &TierId| map.tiers.iter().find(|tier| tier.id == *id).map(|tier| tier.name.as_str());
    let key = |usage: &Usage| usage.examples.first().map(|(_, key)| key.clone());
    let value = tiers.iter().map(|(id, usage)| TierUsage {
        id: id.0,
        name: name(id).map(Into::into),
        files: usage.files,
        bytes: usage.bytes,
        example_key: key(usage),
    });
    output.print(&value.collect::<Vec<_>>(), || {
        let mut rows = vec![["ID", "NAME", "FILES", "BYTES", "EXAMPLE KEY"].map(str::to_owned).to_vec()];
        for (id, usage) in &tiers {
            let (name, key) = (name(id).unwrap_or("(detached)"), key(usage).unwrap_or_default());
            let (files, key) = (usage.files.to_string(), key.escape_debug().to_string());
            rows.push(vec![id.0.to_string(), name.to_owned(), files, bytes(usage.bytes), key]);
        }
        let mut text = table(&rows);
        for id in tiers.keys().filter(|id| name(id).is_none()) {
            let command = format!("forebay fs tier attach {} NAME URL --id {}", fs.name(), id.0);
            text.push_str(&format!("\nfiles in tier {} are unreadable until it is attached again: {command}", id.0));
        }
        text
    });
    Ok(())
}
