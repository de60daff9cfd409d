//! One pass that moves a policy's files to the warm drives: those that are idle, then the coldest of the others.

use forebay_purge::walk::File;
use forebay_tier::evict::policy::Coldest;
use forebay_wire::map::DriveClass;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::candidates::Candidates;
use super::recheck::Recheck;
use super::{COLDEST_FILES, CONCURRENCY, placed_on, stored};
use crate::error::{self, is_gone};
use crate::task::Work;
use crate::warm::{Migration, Placed, striped_range};

/// Moves the idle files, and at least `free_bytes` if the policy's files have that many on the hot drives. The progress
/// counts the files that have moved, and the stored bytes as `moved_bytes`.
pub(crate) async fn demote_idle(work: &Work, free_bytes: u64) -> Result<(), TierError> {
    let Some((after_s, policy)) = stored(work).await?.and_then(|it| Some((it.warm_after_s?, it))) else {
        return Ok(());
    };
    work.retry(|| work.stores.refresh_map()).await?;
    let migration = Migration::new(work, DriveClass::Warm, free_bytes > 0);
    let mut pass = Pass { work, recheck: Recheck::new(work).await?, migration };
    let (mut candidates, mut coldest) = (Candidates::start(work, &policy), Coldest::new(free_bytes, COLDEST_FILES));
    while let Some(mut files) = candidates.next().await? {
        files.retain(|file| striped_range(&file.attr).is_some() && (free_bytes > 0 || file.last_use.idle_s >= after_s));
        let found = placed_on(work, DriveClass::Hot, files).await?;
        let (idle, young): (Vec<_>, Vec<_>) = found.into_iter().partition(|(file, _)| file.last_use.idle_s >= after_s);
        pass.queue(idle).await?;
        for (file, placed) in young {
            coldest.offer(file.last_use.idle_s, placed.bytes, (file, placed));
        }
    }
    pass.flush().await?;
    // What only snapshots have has no path.
    let list = || async { work.stores.cluster().snapshots(work.fs).await.map_err(|it| error::filesystem("", it)) };
    if policy.paths.is_empty() && !work.retry(list).await?.snapshots.is_empty() {
        pass.migration.flush_snapshots(&*work.stores.map().await?).await?;
    }
    coldest.freed(pass.migration.moved_bytes);
    pass.queue(coldest.into_files()).await?;
    pass.flush().await
}

struct Pass<'a> {
    work: &'a Work,
    recheck: Recheck<'a>,
    migration: Migration<'a>,
}

impl Pass<'_> {
    async fn queue(&mut self, files: Vec<(File, Placed)>) -> Result<(), TierError> {
        let recheck = &self.recheck;
        let check = |(file, placed): (File, Placed)| {
            async move { (recheck.is_still_unused(&file).await, file.attr.ino, placed) }.boxed()
        };
        let checked: Vec<_> = stream::iter(files).map(check).buffered(CONCURRENCY).collect().boxed().await;
        self.recheck.forget();
        for (is_unused, ino, placed) in checked {
            match is_unused {
                Ok(true) if self.migration.add(ino, &placed.stripes) => self.flush().await?,
                Err(error) if !is_gone(&error) && !matches!(error, TierError::Held { .. }) => self.work.failed(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), TierError> {
        for _ in 0..self.migration.flush().await? {
            self.work.found(0).finish();
        }
        Ok(())
    }
}
