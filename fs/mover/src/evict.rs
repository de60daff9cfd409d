//! Evict: ensures that hot data is in a cold tier, then points the file's extents at it, which frees space on the
//! drives.
//!
//! Data that still equals its source object is not uploaded again ([`file`]). Other data goes to new objects with
//! checksums ([`objects`]), which small files share ([`pack`]). [`policy`] chooses files by itself, and [`collector`]
//! deletes the objects that no file needs any more.

mod collector;
mod compact;
mod file;
mod objects;
mod pack;
mod policy;
mod session;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use forebay_tier::evict::Part;
use forebay_types::{Attr, ByteRange, Cred, Extent, FileKind, InodeId, TierId};
use forebay_wire::map::{ClusterMap, DriveClass};
use forebay_wire::tier::TierError;

pub(crate) use self::collector::collect;
pub(crate) use self::compact::compact;
pub use self::objects::read_object;
pub(crate) use self::objects::{read_cold, read_for_client, read_verified, write_verified};
pub(crate) use self::policy::{apply_policy, demote_idle, note_recall};
pub(crate) use self::session::OwnSession;
use super::error::is_gone;
use super::lock;
use super::task::{FileProgress, Work};
use super::transfer::Subject;
use super::walk::{self, Found, WalkOptions, holder};

/// Evicts a file, or everything below a directory.
pub(crate) async fn run(
    work: &Work,
    root: InodeId,
    range: Option<ByteRange>,
    tier: TierId,
    how: WalkOptions,
) -> Result<(), TierError> {
    let attr = walk::root(work, root).await?;
    if attr.kind == FileKind::Directory {
        check_no_hold_above(work, root).await?;
    }
    let range = range.unwrap_or(ByteRange::between(0, u64::MAX));
    let evictor = &Evictor::new(work, tier, None);
    let how = WalkOptions { respect_holds: true, ..how };
    let walked = walk::each(work, attr, how, |found| Box::pin(visit(evictor, found, range))).await;
    evictor.flush().await;
    evictor.session.close().await;
    walked
}

async fn visit(evictor: &Evictor<'_>, Found { path, attr, .. }: Found, range: ByteRange) {
    if attr.kind != FileKind::Regular {
        return;
    }
    let range = range.intersect(ByteRange::new(0, attr.size)).unwrap_or_default();
    let counted = evictor.work.found(range.len);
    if attr.cold_bytes >= attr.allocated_bytes {
        return counted.finish();
    }
    match holder(evictor.work, &path, attr.ino).await {
        Ok(None) => evictor.evict(Item { path, attr, range, counted }).await,
        Ok(Some(holder)) => evictor.failed(TierError::Held { path, holder }),
        Err(error) => evictor.failed(error),
    }
}

/// Fails if the directory or one of its ancestors has a hold. Otherwise returns them all.
async fn check_no_hold_above(work: &Work, dir: InodeId) -> Result<Vec<InodeId>, TierError> {
    let (mut at, mut checked) = (dir, Vec::new());
    loop {
        let path = at.to_string();
        if let Some(holder) = holder(work, &path, at).await? {
            return Err(TierError::Held { path, holder });
        }
        checked.push(at);
        let up = work.retry_on_fs(&path, |fs| async move { fs.lookup(&Cred::ROOT, at, b"..").await }).await?;
        if up.ino == at {
            return Ok(checked);
        }
        at = up.ino;
    }
}

/// A file that was found and counted, and the range of it to evict.
struct Item<'a> {
    path: String,
    attr: Attr,
    range: ByteRange,
    counted: FileProgress<'a>,
}

impl Item<'_> {
    fn subject<'a>(&'a self, work: &'a Work) -> Subject<'a> {
        Subject { work, path: &self.path, ino: self.attr.ino }
    }
}

/// Evicts the files of one task, and reports their failures to it.
struct Evictor<'a> {
    work: &'a Work,
    /// The tier that receives data without a cold copy.
    tier: TierId,
    /// After this many attempts a transient error fails a file; `None` for never.
    max_attempts: Option<u32>,
    session: OwnSession,
    queue: Mutex<pack::Queue<'a>>,
    /// Space that has been freed on the drives, before parity.
    freed_bytes: AtomicU64,
    /// The class of drives whose space counts, if not all does.
    short_class: Option<(DriveClass, Arc<ClusterMap>)>,
}

impl<'a> Evictor<'a> {
    fn new(work: &'a Work, tier: TierId, max_attempts: Option<u32>) -> Self {
        let (session, queue, freed_bytes) = Default::default();
        Self { work, tier, max_attempts, session, queue, freed_bytes, short_class: None }
    }

    /// Evicts a file. A small one may wait for others until [`Self::flush`].
    async fn evict(&self, item: Item<'a>) {
        if !pack::takes(self.work, &item).await {
            return file::evict(self, item).await;
        }
        let full = lock(&self.queue).push(item);
        pack::evict(self, full).await;
    }

    /// Evicts the small files that are waiting.
    async fn flush(&self) {
        let rest = lock(&self.queue).take();
        pack::evict(self, rest).await;
    }

    /// Fails the task once its other files are done, unless the error only means that a file is gone.
    fn failed(&self, error: TierError) {
        if !is_gone(&error) {
            self.work.failed(error);
        }
    }

    /// Counts the space of a part that has been evicted.
    fn freed(&self, part: &Part) {
        let stored = |extent: &Extent| extent.range.len - extent.location.saved_bytes(extent.range.len);
        let counts = |extent: &Extent| {
            self.short_class.as_ref().is_none_or(|(class, map)| map.extent_class(extent) == Some(*class))
        };
        let on_drives = part.expect.iter().filter(|extent| extent.location.stripe().is_some() && counts(extent));
        self.freed_bytes.fetch_add(on_drives.map(stored).sum(), Ordering::Relaxed);
    }

    /// [`Work::retry`] within the limit of attempts.
    async fn retry<T, R>(&self, mut attempt: impl FnMut() -> R) -> Result<T, TierError>
    where
        R: Future<Output = Result<T, TierError>>,
    {
        let mut attempts = 0u32;
        let limited = || {
            attempts = attempts.saturating_add(1);
            let is_last = self.max_attempts.is_some_and(|most| attempts >= most);
            let attempting = attempt();
            async move {
                match attempting.await {
                    Err(error) if !is_last => Err(error),
                    result => Ok(result),
                }
            }
        };
        self.work.retry(limited).await?
    }
}
