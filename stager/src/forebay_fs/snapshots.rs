//! Finds a job's input in a snapshot and counts its files, with the permissions of the job's user.

use std::time::Duration;

use forebay_client::{ClientError, Filesystem, Listing, SnapshotReader};
use forebay_control::stager::InputSnapshot;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierUser;
use tokio::time::Instant;

use crate::core::Probed;
use crate::snapshot_input;

/// How long files are counted. The job needs nothing from the count, so a large tree must not delay it.
const COUNT_FOR: Duration = Duration::from_secs(5);
/// Directory entries per request.
const PAGE: u32 = 1024;

/// The regular files that have been counted.
#[derive(Default)]
struct Count {
    files: u64,
    bytes: u64,
    cold_bytes: u64,
}

impl Count {
    fn add(&mut self, attr: &Attr) {
        if attr.kind == FileKind::Regular {
            self.files += 1;
            self.bytes = self.bytes.saturating_add(attr.size);
            self.cold_bytes = self.cold_bytes.saturating_add(attr.cold_bytes);
        }
    }
}

/// Gives a snapshot that the catalog lacks the error with which shards refuse a deleted one.
pub(super) fn stale_if_gone(error: ClientError) -> ClientError {
    match error {
        ClientError::Cluster(ClusterError::NotFound { .. }) => Errno::Stale.into(),
        other => other,
    }
}

pub(super) async fn probe(fs: &Filesystem, name: &str, path: &str, user: TierUser) -> Result<Probed, ClientError> {
    let entry = fs.cluster().find_snapshot(fs.id(), name).await?;
    let reader = fs.snapshot(entry.id);
    let cred = Cred::of_user(user.uid, user.gid, user.groups);
    let mut top = reader.getattr(InodeId::ROOT).await?;
    for component in path.split('/').filter(|component| !component.is_empty()) {
        top = reader.lookup(&cred, top.ino, component.as_bytes()).await?;
        // A symlink could lead out of the snapshot, and the report would then name data that the job did not read.
        if top.kind == FileKind::Symlink {
            return Err(Errno::Loop.into());
        }
    }
    need_read(&reader, &cred, top.ino).await?;
    let (mut count, until) = (Count::default(), Instant::now() + COUNT_FOR);
    count.add(&top);
    let mut waiting = Vec::from_iter((top.kind == FileKind::Directory).then_some(top.ino));
    let mut partly_counted = false;
    while !partly_counted && let Some(dir) = waiting.pop() {
        partly_counted = match count_directory(&reader, &cred, dir, until, &mut count, &mut waiting).await {
            Ok(finished) => !finished,
            Err(ClientError::Posix(Errno::Access)) if dir != top.ino => false,
            Err(error) => return Err(error),
        };
    }
    let (id, cold_bytes) = (entry.id.snapshot_number(), count.cold_bytes);
    let snapshot = InputSnapshot { id, name: entry.name, time_s: entry.time_s, cold_bytes, partly_counted };
    let file = path.rsplit('/').next().filter(|_| top.kind != FileKind::Directory).map(str::to_owned);
    Ok(Probed { file, ..snapshot_input::probed(snapshot, path, count.files, count.bytes) })
}

/// Fails unless the user may read a file or directory. A snapshot has no `open`, but the shard applies the same mode
/// and ACL check before it looks for a `user.*` attribute.
async fn need_read(reader: &SnapshotReader, cred: &Cred, ino: InodeId) -> Result<(), ClientError> {
    match reader.getxattr(cred, ino, b"user.forebay").await {
        Ok(_) | Err(ClientError::Posix(Errno::NoData)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Counts a directory's files, and adds its subdirectories to `waiting`. Returns false if the time ran out.
async fn count_directory(
    reader: &SnapshotReader,
    cred: &Cred,
    dir: InodeId,
    until: Instant,
    count: &mut Count,
    waiting: &mut Vec<InodeId>,
) -> Result<bool, ClientError> {
    if Instant::now() >= until {
        return Ok(false);
    }
    need_read(reader, cred, dir).await?;
    let mut at = Listing::with_attrs(dir, PAGE);
    loop {
        let (entries, rest) = reader.tree().as_user(cred).read(at).await?;
        for entry in entries {
            if Instant::now() >= until {
                return Ok(false);
            }
            // A listing has no attributes for inodes of other shards, or if the user may not search the directory.
            let attr = match entry.attr {
                Some(attr) => attr,
                None => reader.lookup(cred, dir, &entry.name).await?,
            };
            count.add(&attr);
            waiting.extend((attr.kind == FileKind::Directory).then_some(attr.ino));
        }
        match rest {
            Some(rest) if Instant::now() < until => at = rest,
            _ => return Ok(rest.is_none()),
        }
    }
}
