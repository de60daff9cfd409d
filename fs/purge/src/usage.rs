//! Adds up a tree's files by owner, top directory and age.

use std::collections::{BTreeMap, HashSet};

use forebay_client::{ClientError, Filesystem};
use forebay_wire::purge::{AGES_S, Usage, UsageRow};

use crate::names_of;
use crate::walk::{Skips, Walk, with_use};

/// Walks the tree at `path`. A file with several names counts once.
pub async fn of(fs: &Filesystem, path: &str) -> Result<Usage, ClientError> {
    let (mut walk, depth) = (Walk::new(&[path.to_owned()], &[], Skips::Nothing), names_of(path.as_bytes()).count());
    let (mut rows, mut linked) = (BTreeMap::<_, (u64, u64, u64)>::new(), HashSet::new());
    while let Some(mut files) = walk.next(fs).await.map_err(|failure| failure.error)? {
        files.retain(|file| file.attr.nlink <= 1 || linked.insert(file.attr.ino));
        for file in with_use(fs, files).await? {
            let names: Vec<&[u8]> = names_of(crate::split(&file.path).0).take(depth + 1).collect();
            let directory = format!("/{}", String::from_utf8_lossy(&names.join(&b'/')));
            let name = name_of(&file.path, depth);
            let unused_for_s = AGES_S.into_iter().rfind(|age_s| file.last_use.idle_s >= *age_s).unwrap_or(0);
            let sum = rows.entry((file.attr.uid, directory, name, unused_for_s)).or_default();
            *sum = (
                sum.0 + 1,
                sum.1.saturating_add(file.attr.allocated_bytes),
                sum.2.saturating_add(file.attr.cold_bytes),
            );
        }
    }
    let row = |((uid, directory, name, unused_for_s), (files, bytes, cold_bytes))| UsageRow {
        uid,
        directory,
        name,
        unused_for_s,
        files,
        bytes,
        cold_bytes,
    };
    Ok(Usage { rows: rows.into_iter().map(row).collect(), age_s: 0 })
}

/// Names the part of the stager's directories that has a file, unless a walk from `depth` is all inside that part.
fn name_of(path: &[u8], depth: usize) -> Option<String> {
    let (names, text) = (Vec::from_iter(names_of(crate::split(path).0).take(3)), String::from_utf8_lossy);
    match names[..] {
        [b"job", job, ..] if depth < 2 => Some(format!("job {}", text(job))),
        [b".forebay", b"purge", ..] if depth < 2 => Some("purged files".into()),
        [b".forebay", b"datasets", id] if depth < 3 => Some(format!("dataset {}", text(id))),
        [b"workspace", owner, name] if depth < 3 && !owner.starts_with(b".") => {
            Some(format!("workspace {}/{}", text(owner), text(name)))
        }
        _ => None,
    }
}
