//! One pass of a filesystem's tiering policy: evicts the files that are old enough, then the coldest of the others.
//!
//! [`demote`] chooses files for the warm drives in the same way.

mod candidates;
mod demote;
mod recheck;
mod snapshots;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use forebay_client::{Filesystem, wall_clock};
use forebay_purge::walk::File;
use forebay_tier::evict::policy::{Coldest, Policy, RECALLED_XATTR, XATTR};
use forebay_tier::evict::{PACK_FILES, PACKED_MAX_BYTES};
use forebay_types::{Attr, ByteRange, Cred, Errno, InodeId, limits};
use forebay_wire::map::DriveClass;
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use self::candidates::Candidates;
pub(crate) use self::demote::demote_idle;
use self::recheck::Recheck;
use self::snapshots::{Snapshots, only_capacity_is_full};
use super::{Evictor, Item};
use crate::task::Work;
use crate::transfer::Subject;
use crate::warm::Placed;

/// A file that keeps failing is left to the next pass, so that it cannot block the others.
const ATTEMPTS: u32 = 3;
/// Old files are evicted during the walk whenever this much data, or an object's worth of files, has been found.
const BATCH_BYTES: u64 = 4 << 30;
/// The most files that one walk selects for their coldness, which bounds memory.
const COLDEST_FILES: usize = 100_000;
/// Files evicted concurrently.
const CONCURRENCY: usize = 16;

/// Makes one pass. Frees at least `free_bytes` on the drives of `class`, if the policy's files have that many there.
pub(crate) async fn apply_policy(work: &Work, class: DriveClass, free_bytes: u64) -> Result<(), TierError> {
    let Some((tier, policy)) = stored(work).await?.and_then(|policy| Some((policy.tier?, policy))) else {
        return Ok(());
    };
    work.tier(tier).await?;
    let recheck = Recheck::new(work).await?;
    if work.stores.place_of(tier).await?.0.fs != work.fs {
        let reason = "the policy was copied from another filesystem: set it again, or clear it".to_owned();
        return Err(TierError::Invalid { reason });
    }
    let marks = policy.watermarks.filter(|_| class == DriveClass::Hot);
    let snapshots = Snapshots::of(work, marks).await?;
    let (mut evictor, map) = (Evictor::new(work, tier, Some(ATTEMPTS)), work.retry(|| work.stores.map()).await?);
    if map.has_warm_drives() {
        // A filesystem's capacity counts both classes.
        let is_capacity = |fs| async move { only_capacity_is_full(&fs, marks).await };
        evictor.short_class = (!work.retry_on_fs("", is_capacity).await?).then_some((class, map));
    }
    let pass = Pass { evictor, recheck, snapshots };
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
    recheck: Recheck<'a>,
    snapshots: Snapshots,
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
            for (file, bytes) in self.with_freeable_bytes(young).await? {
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

    /// Returns the files that take space where it is short, each with its bytes there.
    async fn with_freeable_bytes(&self, files: Vec<File>) -> Result<Vec<(File, u64)>, TierError> {
        let Some((class, _)) = self.evictor.short_class else {
            let stored = |file: &File| file.hot_bytes().saturating_sub(file.attr.saved_bytes);
            return Ok(files
                .into_iter()
                .map(|file| (stored(&file), file))
                .map(|(bytes, file)| (file, bytes))
                .collect());
        };
        Ok(placed_on(self.evictor.work, class, files).await?.into_iter().map(|(file, it)| (file, it.bytes)).collect())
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
        self.recheck.forget();
    }

    async fn evict_if_unused(&self, file: File) {
        match self.recheck.is_still_unused(&file).await {
            Ok(true) => {
                let counted = self.evictor.work.found_stored(&Attr { size: file.hot_bytes(), ..file.attr });
                let range = ByteRange::new(0, file.attr.size);
                self.evictor.evict(Item { path: file.shown(), attr: file.attr, range, counted }).await;
            }
            Ok(false) | Err(TierError::Held { .. }) => {}
            Err(error) => self.evictor.failed(error),
        }
    }
}

/// Returns the files that have data on a class of drives, each with that data.
async fn placed_on(work: &Work, class: DriveClass, files: Vec<File>) -> Result<Vec<(File, Placed)>, TierError> {
    let look = |file: File| {
        let placed = async move {
            let subject = Subject { work, path: &file.shown(), ino: file.attr.ino };
            let placed = Placed::of(subject, ByteRange::new(0, file.attr.size), class).await?;
            Ok::<_, TierError>((placed.bytes > 0).then_some((file, placed)))
        };
        placed.boxed()
    };
    let found: Vec<_> = stream::iter(files).map(look).buffered(CONCURRENCY).collect().boxed().await;
    found.into_iter().filter_map(Result::transpose).collect()
}
