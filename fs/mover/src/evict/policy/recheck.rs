//! Checks a file again just before it is moved, because a walk may take hours.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_purge::walk::File;
use forebay_types::InodeId;
use forebay_wire::tier::TierError;

use super::candidates;
use crate::evict::check_no_hold_above;
use crate::lock;
use crate::task::Work;
use crate::walk::holder;

/// How long the absence of holds above a directory is trusted.
const HOLDS_TTL: Duration = Duration::from_secs(1);

pub(super) struct Recheck<'a> {
    work: &'a Work,
    /// The directories that the stager manages.
    stager: Vec<InodeId>,
    /// When directories were last found to be neither held nor the stager's.
    unheld: Mutex<BTreeMap<InodeId, Instant>>,
}

impl<'a> Recheck<'a> {
    pub async fn new(work: &'a Work) -> Result<Self, TierError> {
        Ok(Self { work, stager: candidates::stager_directories(work).await?, unheld: Mutex::default() })
    }

    /// Drops what it knows of directories, which bounds its memory.
    pub fn forget(&self) {
        lock(&self.unheld).clear();
    }

    /// Fails with [`TierError::Held`] if a directory above the file has a hold.
    pub async fn is_still_unused(&self, file: &File) -> Result<bool, TierError> {
        let (work, ino) = (self.work, file.attr.ino);
        let is_known = lock(&self.unheld).get(&file.dir).is_some_and(|checked| checked.elapsed() < HOLDS_TTL);
        if !is_known {
            if check_no_hold_above(work, file.dir).await?.iter().any(|dir| self.stager.contains(dir)) {
                return Ok(false);
            }
            lock(&self.unheld).insert(file.dir, Instant::now());
        }
        let attr = work.retry_on_fs(&file.shown(), |fs| async move { fs.getattr(ino).await }).await?;
        if attr.version != file.attr.version || (attr.xattrs && holder(work, &file.shown(), ino).await?.is_some()) {
            return Ok(false);
        }
        let again = candidates::with_idle_times(work, vec![file.clone()]).await?;
        Ok(again.first().is_some_and(|now| now.last_use.idle_s >= file.last_use.idle_s))
    }
}
