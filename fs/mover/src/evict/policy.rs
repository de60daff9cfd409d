//! One pass of a filesystem's tiering policy: evicts the files that are old enough, then the coldest of the others.
//!
//! A file is checked again just before it is evicted, because a walk may take hours.

mod candidates;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use forebay_client::{Filesystem, wall_clock};
use forebay_purge::walk::File;
use forebay_tier::evict::policy::{Coldest, Policy, RECALLED_XATTR, XATTR};
use forebay_tier::evict::{PACK_FILES, PACKED_MAX_BYTES};
use forebay_types::{Attr, ByteRange, Cred, Errno, InodeId, limits};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use self::candidates::Candidates;
use self::snapshots::Snapshots;
use super::{Evictor, Item, check_no_hold_above};
use crate::lock;
use crate::task::Work;
use crate::walk::holder;

/// A file that keeps failing is left to the next pass, so that it cannot block the others.
const ATTEMPTS: u32 = 3;
/// Old files are evicted during the walk whenever this much data, or an object's worth of files, has been found.
const BATCH_BYTES: u64 = 4 << 30;
/// The most files that one walk selects for their coldness, which bounds memory.
const COLDEST_FILES: usize = 100_000;
/// Files evicted concurrently.
const CONCURRENCY: usize = 16;
/// How long the absence of holds above a directory is trusted.
const HOLDS_TTL: Duration = Duration::from_secs(1);

/// Makes one pass. Frees at least `free_bytes` on the drives, if the policy's files have that many.
pub(crate) async fn apply_policy(work: &Work, free_bytes: u64) -> Result<(), TierError> {
    let Some(policy) = stored(work).await? else { return Ok(()) };
    work.tier(policy.tier).await?;
    let stager = candidates::stager_directories(work).await?;
    if work.stores.place_of(policy.tier).await?.0.fs != work.fs {
        let reason = "the policy was copied from another filesystem: set it again, or clear it".to_owned();
        return Err(TierError::Invalid { reason });
    }
    let snapshots = Snapshots::of(work, policy.watermarks).await?;
    let evictor = Evictor::new(work, policy.tier, Some(ATTEMPTS));
    let pass = Pass { evictor, stager, snapshots, unheld: Mutex::default() };
    let ended = pass.run(&policy, free_bytes).await;
    pass.evictor.session.close().await;
    ended
}

/// Records that a file or tree is being recalled on request, which counts as a use of it.
pub(crate) async fn note_recall(work: &Work, root: InodeId) {
    let noting = async {
        if stored(work).await?.is_none() {
            return Ok(());
        }
        let now = (wall_clock().secs + 1).to_string();
        let set = |fs: Filesystem| async move {
            fs.setxattr(&Cred::ROOT, root, RECALLED_XATTR.as_bytes(), now.as_bytes(), XattrWhen::Always).await
        };
        work.on_fs("", set).await
    };
    if let Err(error) = noting.await {
        tracing::debug!(%error, %root, "a recall does not count as a use");
    }
}

async fn stored(work: &Work) -> Result<Option<Policy>, TierError> {
    let get = |fs: Filesystem| async move { fs.getxattr(&Cred::ROOT, InodeId::ROOT, XATTR.as_bytes()).await };
    match work.retry_on_fs("", get).await {
        Ok(value) => Ok(serde_json::from_slice(&value).ok()),
        Err(TierError::Filesystem { errno: Errno::NoData, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

struct Pass<'a> {
    evictor: Evictor<'a>,
    /// The directories that the stager manages.
    stager: Vec<InodeId>,
    snapshots: Snapshots,
    /// When directories were last found to be neither held nor the stager's.
    unheld: Mutex<BTreeMap<InodeId, Instant>>,
}

impl Pass<'_> {
    fn freed_bytes(&self) -> u64 {
        self.evictor.freed_bytes.load(Ordering::Relaxed)
    }

    async fn run(&self, policy: &Policy, free_bytes: u64) -> Result<(), TierError> {
        loop {
            let before = self.freed_bytes();
            let wanted = free_bytes.saturating_sub(before);
            let mut coldest = Coldest::new(wanted, COLDEST_FILES);
            let mut shared = Coldest::new(wanted.saturating_sub(self.snapshots.retained_bytes), COLDEST_FILES);
            let is_held_up = self.evict_old(policy, (&mut coldest, &mut shared), wanted > 0).await?;
            coldest.freed(self.freed_bytes() - before);
            let selected = coldest.into_files();
            let may_be_more = selected.len() == COLDEST_FILES;
            self.evict(selected).await;
            if may_be_more && self.freed_bytes() > before && self.freed_bytes() < free_bytes {
                continue;
            }
            // These come last, because their space is free only when the schedule has deleted their snapshots.
            let unshared = self.freed_bytes();
            shared.freed(unshared - before);
            self.evict(shared.into_files()).await;
            self.snapshots.retain(self.evictor.work, self.freed_bytes() - unshared);
            if is_held_up && self.freed_bytes() + self.snapshots.retained_bytes < free_bytes {
                return Err(self.snapshots.refusal());
            }
            return Ok(());
        }
    }

    /// Walks the policy's directories, evicts the old files, and offers the others to `coldest` if `for_space`, or to
    /// `retained` if a scheduled snapshot has their data. Returns whether it has skipped files for another snapshot.
    async fn evict_old(
        &self,
        policy: &Policy,
        (coldest, retained): (&mut Coldest<File>, &mut Coldest<File>),
        for_space: bool,
    ) -> Result<bool, TierError> {
        let mut candidates = Candidates::start(self.evictor.work, policy);
        let (mut old, mut old_bytes, mut is_held_up) = (Vec::new(), 0, false);
        while let Some(files) = candidates.next().await? {
            let mut young = Vec::new();
            for file in files {
                let hot_bytes = file.hot_bytes();
                if policy.is_due(file.last_use.idle_s) {
                    old_bytes += hot_bytes;
                    old.push(file);
                } else if for_space && hot_bytes > limits::INLINE_MAX as u64 {
                    // Smaller files are in the metadata, and take no space on the drives.
                    young.push(file);
                }
            }
            let shared = self.shared_with_snapshots(&young).await?;
            for file in young {
                let bytes = file.hot_bytes().saturating_sub(file.attr.saved_bytes);
                if !shared.contains(&file.attr.ino) {
                    coldest.offer(file.last_use.idle_s, bytes, file);
                } else if self.snapshots.will_release(&file.attr) {
                    retained.offer(file.last_use.idle_s, bytes, file);
                } else {
                    is_held_up = true;
                }
            }
            if old.len() >= PACK_FILES || old_bytes >= BATCH_BYTES {
                old_bytes = 0;
                self.evict(std::mem::take(&mut old)).await;
            }
        }
        self.evict(old).await;
        Ok(is_held_up)
    }

    /// The files whose eviction frees nothing at once, because a snapshot keeps the hot copy.
    async fn shared_with_snapshots(&self, files: &[File]) -> Result<BTreeSet<InodeId>, TierError> {
        if files.is_empty() || !self.snapshots.are_in_the_way {
            return Ok(BTreeSet::new());
        }
        let inodes: Vec<InodeId> = files.iter().map(|file| file.attr.ino).collect();
        let ask = |fs: Filesystem| {
            let inodes = inodes.clone();
            async move { fs.shared_with_snapshots(&inodes).await }
        };
        self.evictor.work.retry_on_fs("", ask).await
    }

    /// Evicts files. The small ones go first, so that none waits in the queue for long after its last check.
    async fn evict(&self, files: Vec<File>) {
        let (small, large): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| file.attr.size <= PACKED_MAX_BYTES);
        for group in [small, large] {
            let evict = |file: File| self.evict_if_unused(file).boxed();
            stream::iter(group).for_each_concurrent(CONCURRENCY, evict).boxed().await;
            self.evictor.flush().await;
        }
        lock(&self.unheld).clear();
    }

    async fn evict_if_unused(&self, file: File) {
        match self.is_still_unused(&file).await {
            Ok(true) => {
                let counted = self.evictor.work.found_stored(&Attr { size: file.hot_bytes(), ..file.attr });
                let range = ByteRange::new(0, file.attr.size);
                self.evictor.evict(Item { path: file.shown(), attr: file.attr, range, counted }).await;
            }
            Ok(false) | Err(TierError::Held { .. }) => {}
            Err(error) => self.evictor.failed(error),
        }
    }

    async fn is_still_unused(&self, file: &File) -> Result<bool, TierError> {
        let (work, ino) = (self.evictor.work, file.attr.ino);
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
