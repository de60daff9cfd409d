//! Finds the paths of inodes, for messages. A file does not know its names, so this may walk the whole tree.

use std::collections::{BTreeMap, BTreeSet};

use forebay_client::Filesystem;
use forebay_types::{Cred, FileKind, FsId, InodeId};

/// Entries per request.
const PAGE: u32 = 1024;

/// Returns a path for each of the inodes that has one, in the live filesystem or in a snapshot. It skips the directories
/// that it cannot read.
pub async fn find(fs: &Filesystem, snapshot: Option<FsId>, mut wanted: BTreeSet<InodeId>) -> BTreeMap<InodeId, String> {
    let (mut found, mut stack) = (BTreeMap::new(), vec![(InodeId::ROOT, String::new(), 0)]);
    while let Some((dir, path, after)) = stack.pop().filter(|_| !wanted.is_empty()) {
        let page = match snapshot {
            Some(id) => fs.snapshot(id).readdir(&Cred::ROOT, dir, after, PAGE, false).await,
            None => fs.readdir(&Cred::ROOT, dir, after, PAGE, false).await,
        };
        let Ok((entries, is_end)) = page else { continue };
        if let Some(last) = entries.last().filter(|_| !is_end) {
            stack.push((dir, path.clone(), last.cookie));
        }
        for entry in entries.iter().filter(|entry| !matches!(&entry.name[..], b"." | b"..")) {
            let path = || format!("{path}/{}", String::from_utf8_lossy(&entry.name));
            if wanted.remove(&entry.ino) {
                found.insert(entry.ino, path());
            } else if entry.kind == FileKind::Directory {
                stack.push((entry.ino, path(), 0));
            }
        }
    }
    found
}
