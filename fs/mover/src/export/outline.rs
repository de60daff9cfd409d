//! The part of an export that has no data: directories, symlinks and special files, and what was left out.
//!
//! The manifest records all of it. A directory tier also gets real directories and symlinks, with their times.

use std::collections::HashSet;
use std::sync::Arc;

use forebay_object::PutMode;
use forebay_object::file::FileTier;
use forebay_tier::export::Keys;
use forebay_tier::link::portable_target;
use forebay_tier::manifest::{Attributes, DirectoryEntry, Manifest, SymlinkEntry};
use forebay_tier::name;
use forebay_wire::tier::{LeftOut, LeftOutReason, TierError};
use futures::future::{FutureExt, join_all};

use crate::task::Work;

/// Directories and symlinks that are written concurrently.
const CONCURRENCY: usize = 16;

/// A directory or symlink of an export.
pub(super) struct Node {
    pub attributes: Attributes,
    /// Modes of the directories from the export's root down to the one that contains it.
    pub parents: Vec<u16>,
    pub kind: NodeKind,
}

/// What a [`Node`] is.
pub(super) enum NodeKind {
    /// A directory. One that the patterns do not select is exported only if something in it is.
    Directory {
        is_selected: bool,
    },
    Link(SymlinkEntry),
}

/// The entries found so far.
#[derive(Default)]
pub(super) struct Outline {
    pub nodes: Vec<Node>,
    pub special_files: Vec<String>,
    pub left_out: Vec<LeftOut>,
    pub has_excluded_results: bool,
}

impl Outline {
    pub fn leave_out(&mut self, reason: LeftOutReason, path: &str) {
        LeftOut::note(&mut self.left_out, reason, path);
    }

    /// Drops the directories that are not exported, and adds the rest to a manifest that has all its files.
    pub fn describe(&mut self, manifest: &mut Manifest) {
        let is_selected = |node: &Node| !matches!(node.kind, NodeKind::Directory { is_selected: false });
        let nodes = self.nodes.iter().filter(|node| is_selected(node)).map(|node| &node.attributes.path);
        let mut occupied = HashSet::new();
        for path in manifest.files.iter().map(|file| &file.path).chain(nodes) {
            for above in name::with_parents(path).skip(1) {
                if occupied.contains(above) {
                    break;
                }
                occupied.insert(above.to_owned());
            }
        }
        self.nodes.retain(|node| is_selected(node) || occupied.contains(&node.attributes.path));
        for Node { attributes, kind, .. } in &self.nodes {
            match kind {
                NodeKind::Link(link) => manifest.symlinks.push(link.clone()),
                NodeKind::Directory { .. } if occupied.contains(&attributes.path) => {}
                NodeKind::Directory { .. } => {
                    manifest.directories.push(DirectoryEntry { path: attributes.path.clone(), mode: attributes.mode });
                }
            }
            manifest.attributes.push(attributes.clone());
        }
        manifest.special_files = std::mem::take(&mut self.special_files);
    }

    /// Removes the temporary files that killed hosts have left in the export's directories. No share may be running.
    pub async fn remove_partial_files(&self, work: &Work, tier: &Arc<FileTier>, keys: &Keys) -> Result<(), TierError> {
        let below = self.nodes.iter().filter(|node| matches!(node.kind, NodeKind::Directory { .. }));
        let directories: Vec<String> =
            below.map(|node| keys.file(&node.attributes.path)).chain([keys.beside("")]).collect();
        for batch in directories.chunks(CONCURRENCY) {
            let mut removing = Vec::new();
            for key in batch {
                removing.push(work.retry(move || tier.clone().remove_partial_files(key)).boxed());
            }
            join_all(removing).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Creates the directories and symlinks in a directory tier. Returns false if the tier cannot hold symlinks.
    pub async fn write(
        &self,
        work: &Work,
        tier: &Arc<FileTier>,
        keys: &Keys,
        mode: PutMode,
    ) -> Result<bool, TierError> {
        let is_link = |node: &&Node| matches!(node.kind, NodeKind::Link(_));
        let links: HashSet<&str> =
            self.nodes.iter().filter(is_link).map(|node| node.attributes.path.as_str()).collect();
        let mut is_complete = true;
        for batch in self.nodes.chunks(CONCURRENCY) {
            let mut writing = Vec::new();
            for node in batch {
                let links = &links;
                writing.push(work.retry(move || node.write(tier, keys, mode, links)).boxed());
            }
            for written in join_all(writing).await {
                is_complete &= written?;
            }
        }
        // Last, because each new name changes its directory's time.
        for batch in self.nodes.chunks(CONCURRENCY) {
            let mut setting = Vec::new();
            for Node { attributes, .. } in batch {
                let set =
                    move || async move { tier.clone().set_mtime(&keys.file(&attributes.path), attributes.mtime).await };
                setting.push(work.retry(set).boxed());
            }
            join_all(setting).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(is_complete)
    }
}

impl Node {
    async fn write(
        &self,
        tier: &Arc<FileTier>,
        keys: &Keys,
        mode: PutMode,
        links: &HashSet<&str>,
    ) -> Result<bool, TierError> {
        let (key, mut modes) = (keys.file(&self.attributes.path), self.parents.clone());
        match &self.kind {
            NodeKind::Link(link) => tier.clone().put_link(&key, portable_target(link, links), mode, modes).await,
            NodeKind::Directory { .. } => {
                modes.push(self.attributes.mode);
                tier.clone().put_directory(&key, modes).await.map(|()| true)
            }
        }
    }
}
