//! Finds the paths of inodes, for messages. A file does not know its names, so this may walk the whole tree.

use std::collections::{BTreeMap, BTreeSet};

use forebay_client::{Filesystem, SnapshotReader, WalkPage};
use forebay_types::{FileKind, FsId, InodeId};

/// Returns a path for each of the inodes that has one, in the live filesystem or in a snapshot. It skips the directories
/// that it cannot read.
pub async fn find(fs: &Filesystem, snapshot: Option<FsId>, mut wanted: BTreeSet<InodeId>) -> BTreeMap<InodeId, String> {
    let (mut found, snapshot) = (BTreeMap::new(), snapshot.map(|id| fs.snapshot(id)));
    let mut walk = snapshot.as_ref().map_or(fs.tree(), SnapshotReader::tree).walk(InodeId::ROOT, String::new());
    while !wanted.is_empty()
        && let Some(WalkPage { context: path, entries, .. }) = walk.next().await
    {
        for entry in entries.unwrap_or_default() {
            let path = || format!("{path}/{}", String::from_utf8_lossy(&entry.name));
            if wanted.remove(&entry.ino) {
                found.insert(entry.ino, path());
            } else if entry.kind == FileKind::Directory {
                walk.enter(entry.ino, path());
            }
        }
    }
    found
}
