//! Finds the directory tiers that share files under different paths, through symlinks or bind mounts.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use forebay_types::TierId;
use forebay_wire::map::{ClusterMap, TierEntry};

/// A tier that takes longer counts as unrelated. Otherwise one dead file server would stop the exports to all others.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A tier's root and the directories above it, on any path to it: each one's device and inode, and the root's key below it.
type Ancestors = Vec<((u64, u64), String)>;

/// A directory that has the prefix `ours` in one tier, and `theirs` in `tier`.
pub(crate) struct Overlap {
    tier: TierId,
    ours: String,
    theirs: String,
}

impl Overlap {
    /// The other tier and its key for one of our keys, if that is in the shared directory.
    pub fn place_of(&self, key: &str) -> Option<(TierId, String)> {
        Some((self.tier, format!("{}{}", self.theirs, key.strip_prefix(&self.ours)?)))
    }
}

async fn ancestors(tier: &TierEntry) -> Option<Ancestors> {
    let path = tier.url.strip_prefix("file://")?.to_owned();
    let look = move || {
        let paths = forebay_object::file::paths_to(&std::fs::canonicalize(path).ok()?);
        let describe = |root: &Path, dir: &Path| {
            let (found, below) = (dir.metadata().ok()?, root.strip_prefix(dir).ok()?.to_str()?);
            Some(((found.dev(), found.ino()), if below.is_empty() { String::new() } else { format!("{below}/") }))
        };
        paths.iter().flat_map(|root| root.ancestors().map(move |dir| describe(root, dir))).collect()
    };
    tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(look)).await.ok()?.ok()?
}

/// Returns the tiers whose root is the same directory as that of `tier`, or is above or below it.
pub(crate) async fn find(map: &ClusterMap, tier: TierId) -> Vec<Overlap> {
    let Some(own) = map.tiers.iter().find(|entry| entry.id == tier) else { return Vec::new() };
    let Some(ours) = ancestors(own).await else { return Vec::new() };
    let others: Vec<&TierEntry> = map.tiers.iter().filter(|entry| entry.url != own.url).collect();
    let found = futures::future::join_all(others.iter().map(|entry| ancestors(entry))).await;
    let below = |inner: &Ancestors, outer: &Ancestors| Some(inner.iter().find(|(id, _)| *id == outer[0].0)?.1.clone());
    let overlap = |(entry, theirs): (&&TierEntry, Option<Ancestors>)| {
        let (tier, theirs) = (entry.id, theirs?);
        let inside = below(&ours, &theirs).map(|theirs| Overlap { tier, ours: String::new(), theirs });
        inside.or_else(|| Some(Overlap { tier, ours: below(&theirs, &ours)?, theirs: String::new() }))
    };
    others.iter().zip(found).filter_map(overlap).collect()
}
