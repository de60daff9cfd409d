//! Finds the hot files that a policy may evict, and how long each has been unused.
//!
//! The walk skips the stager's directories and those with a hold. A file with several names is a candidate only if the
//! walk finds them all, since another might be in such a directory.

use std::collections::HashMap;

use forebay_client::Filesystem;
use forebay_purge::walk::{Failure, File, Skips, Walk, with_use};
use forebay_tier::evict::policy::{Policy, STAGER_DIRECTORIES};
use forebay_types::{Cred, InodeId};
use forebay_wire::tier::TierError;
use tokio::sync::Mutex;

use crate::error::is_gone;
use crate::task::Work;

/// A walk through a policy's directories.
pub(super) struct Candidates<'a> {
    work: &'a Work,
    min_size_bytes: u64,
    walk: Mutex<Walk>,
    /// The names found so far of files that have more.
    links: HashMap<InodeId, u32>,
}

impl<'a> Candidates<'a> {
    pub fn start(work: &'a Work, policy: &Policy) -> Self {
        let whole = ["/".to_owned()];
        let walk = Walk::new(if policy.paths.is_empty() { &whole } else { &policy.paths }, &[], Skips::Held);
        Self { work, min_size_bytes: policy.min_size_bytes, walk: Mutex::new(walk), links: HashMap::new() }
    }

    /// Returns some more candidates, or `None` at the end. A directory that cannot be read fails the task, but the
    /// others are walked.
    pub async fn next(&mut self) -> Result<Option<Vec<File>>, TierError> {
        let (work, walk) = (self.work, &self.walk);
        work.retry(|| work.filesystem()).await?;
        let step = || async move {
            let fs = work.filesystem().await?;
            match walk.lock().await.next(&fs).await {
                Ok(found) => Ok(found),
                Err(Failure { path, error }) => Err(work.explain(&fs, &path, error).await),
            }
        };
        let mut found = match work.retry(step).await {
            Ok(None) => return Ok(None),
            Ok(Some(found)) => found,
            Err(error) => {
                work.failed(error);
                self.walk.get_mut().skip();
                Vec::new()
            }
        };
        found.retain(|file| self.admits(file));
        with_idle_times(work, found).await.map(Some)
    }

    fn admits(&mut self, file: &File) -> bool {
        if file.hot_bytes() == 0 || file.attr.size < self.min_size_bytes {
            return false;
        }
        if file.attr.nlink > 1 {
            let found = self.links.entry(file.attr.ino).or_default();
            *found += 1;
            if *found < file.attr.nlink {
                return false;
            }
            self.links.remove(&file.attr.ino);
        }
        true
    }
}

/// Returns the inodes of the stager's directories that exist.
pub(super) async fn stager_directories(work: &Work) -> Result<Vec<InodeId>, TierError> {
    let mut found = Vec::new();
    for name in STAGER_DIRECTORIES {
        let find = |fs: Filesystem| async move { fs.lookup(&Cred::ROOT, InodeId::ROOT, name.as_bytes()).await };
        match work.retry_on_fs(name, find).await {
            Ok(attr) => found.push(attr.ino),
            Err(error) if is_gone(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns the files that are not open, with their last use.
pub(super) async fn with_idle_times(work: &Work, files: Vec<File>) -> Result<Vec<File>, TierError> {
    let ask = |fs: Filesystem| {
        let files = files.clone();
        async move { with_use(&fs, files).await }
    };
    Ok(work.retry_on_fs("", ask).await?.into_iter().filter(|file| !file.last_use.is_open).collect())
}
