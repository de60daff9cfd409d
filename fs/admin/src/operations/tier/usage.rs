//! Finds the files that need each cold tier.

use std::collections::BTreeMap;

use forebay_client::{ClientError, Filesystem};
use forebay_types::{InodeId, TierId};

use crate::replies::tiers::TierUsage;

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

/// Returns a row for each tier that is attached or needed.
pub async fn list(fs: &Filesystem) -> anyhow::Result<Vec<TierUsage>> {
    let mut tiers = scan(fs).await?;
    let map = fs.cluster().current_map().await?;
    for tier in map.tiers.iter().filter(|tier| tier.fs == fs.id()) {
        tiers.entry(tier.id).or_default();
    }
    let (mut dead_bytes, mut next) = (BTreeMap::<TierId, u64>::new(), Some(0));
    while let Some(first) = next {
        let objects;
        (objects, next) = fs.mover().object_uses(first).await?;
        for used in objects {
            *dead_bytes.entry(used.object.tier).or_default() +=
                used.object.object_bytes.saturating_sub(used.live_bytes());
        }
    }
    let name = |id: &TierId| map.tiers.iter().find(|tier| tier.id == *id).map(|tier| tier.name.as_str());
    let key = |usage: &Usage| usage.examples.first().map(|(_, key)| key.clone());
    let value = tiers.iter().map(|(id, usage)| TierUsage {
        id: id.0,
        name: name(id).map(Into::into),
        files: usage.files,
        bytes: usage.bytes,
        dead_bytes: dead_bytes.get(id).copied().unwrap_or(0),
        example_key: key(usage),
    });
    Ok(value.collect())
}
