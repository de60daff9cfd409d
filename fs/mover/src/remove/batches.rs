//! Unlinks the files of large directories under a delegation, so that hundreds share one log entry.
//!
//! The mover's usual session takes no leases, because a shard's new leader would wait for them after the host has died.
//! A removal therefore opens a session of its own at its first large directory, and ends it with the task.
//!
//! This is only a fast path, which reports no failure. The caller lists the directory again with the usual session, and
//! removes whatever is left.

use forebay_client::{ClientError, Filesystem, Listing};
use forebay_types::{Attr, Cred, FileKind, InodeId};
use forebay_wire::meta::DirEntry;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::{CONCURRENCY, PAGE};
use crate::task::Work;

/// Unlinks after which the log is sent and the task's progress is updated.
const FILES_PER_SYNC: usize = 4096;
/// Unlinks of one page that may go to the shard. More show that others use the directory, and the caller's concurrent
/// unlinks are then faster.
const UNLOGGED_MAX: usize = 64;

/// A task's delegating session.
#[derive(Default)]
pub(super) struct Batches {
    session: Option<Session>,
    has_failed: bool,
}

/// Ends the session when it is dropped, as it is when the task is cancelled.
struct Session(Filesystem);

impl Drop for Session {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let fs = self.0.clone();
            runtime.spawn(async move { fs.abandon().await });
        }
    }
}

impl Batches {
    /// Unlinks as many of a directory's files as it can, as `cred`.
    pub async fn unlink_files(&mut self, work: &Work, cred: &Cred, dir: InodeId) {
        if self.session.is_none() && !self.has_failed {
            self.session = work.stores.mount_delegating(work.fs).await.map(Session);
        }
        let Some(fs) = self.session.as_ref().map(|session| session.0.clone()) else {
            self.has_failed = true;
            return;
        };
        if let Err(error) = unlink_pages(work, &fs, cred, dir).await {
            tracing::debug!(%error, %dir, "cannot unlink in batches; the files are unlinked one by one");
            (self.session, self.has_failed) = (None, true);
        }
    }
}

async fn unlink_pages(work: &Work, fs: &Filesystem, cred: &Cred, dir: InodeId) -> Result<(), ClientError> {
    let (mut rest, mut unlinked) = (Some(Listing::with_attrs(dir, PAGE)), Vec::new());
    while let Some(at) = rest {
        rest = match unlink_page(fs, cred, (dir, at), &mut unlinked).await {
            Err(ClientError::Posix(_)) => None,
            next => next?,
        };
        if rest.is_none() || unlinked.len() >= FILES_PER_SYNC {
            // A file counts only once its removal is durable.
            fs.sync_names().await?;
            for attr in std::mem::take(&mut unlinked) {
                work.found_stored(&attr).finish();
            }
        }
    }
    Ok(())
}

/// Unlinks the files in one page, and adds them to `unlinked`. Returns the position to go on from, if any.
async fn unlink_page(
    fs: &Filesystem,
    cred: &Cred,
    (dir, at): (InodeId, Listing),
    unlinked: &mut Vec<Attr>,
) -> Result<Option<Listing>, ClientError> {
    let (entries, next) = fs.tree().as_user(cred).read(at).await?;
    let mut stats = Vec::new();
    for DirEntry { name, ino, kind, attr, .. } in entries {
        let stat = async move {
            match attr {
                Some(attr) => Some((name, attr)),
                None => Some((name, fs.getattr(ino).await.ok()?)),
            }
        };
        if kind != FileKind::Directory {
            stats.push(stat.boxed());
        }
    }
    let files: Vec<_> = stream::iter(stats).buffered(CONCURRENCY).collect::<Vec<_>>().boxed().await;
    let mut unlogged = 0;
    // One at a time, because a client asks for no delegation while one of its mutations is in flight there.
    for file in files {
        // A file with several links is never delegated.
        let Some((name, attr)) = file.filter(|(_, attr)| attr.nlink == 1) else { continue };
        fs.unlink(cred, dir, &name).await?;
        unlinked.push(attr);
        unlogged += usize::from(fs.operations_not_sent() == 0);
        if unlogged > UNLOGGED_MAX {
            return Ok(None);
        }
        // A logged unlink waits for nothing, and this thread also serves clients.
        tokio::task::yield_now().await;
    }
    Ok(next)
}
