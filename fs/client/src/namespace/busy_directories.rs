//! The contended directories in which this client is creating or removing files.
//!
//! Such a directory is not leased, and the kernel asks for its attributes three times for each create. With
//! [lazy times](crate::Filesystem::allow_lazy_directory_times), the client answers by itself during a *burst* of its own changes.
//! The owner, mode, ACLs and link count are then exact, under a [permissions lease](permissions_of). The times are those
//! of the client's last create or of its last fetch, at most [`LAG`] ago, and the size is that of its last fetch.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use forebay_cache::SparseMutex;
use forebay_types::{Attr, Cred, FileKind, InodeId, Timestamp};
use forebay_wire::lease::permissions_of;
use forebay_wire::meta::ReadOp;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use crate::ClientError;
use crate::namespace::expect_attr;
use crate::namespace::reader::NamespaceReader;

/// A burst ends when the client has begun no change for this long.
const LAG: Duration = Duration::from_millis(100);
/// A burst that begins within this time takes over the fetched partitions. Under load, fetching them all again would
/// outlast every burst, and keep up that load.
const RESUME_WITHIN: Duration = Duration::from_secs(1);
/// Ended bursts are dropped when the table has a multiple of this many.
const SWEEP_AT: usize = 256;

struct Burst {
    /// When the reply to the last change arrived.
    changed_at: Instant,
    /// When the reply to the last create arrived, and the time that the create gave the directory.
    created: Option<(Instant, Timestamp)>,
    /// For each partition that was fetched during the burst: when that was, and the newest attributes seen since.
    parts: FxHashMap<InodeId, (Instant, Attr)>,
}

impl Burst {
    /// A partition's attributes, if their times are recent enough.
    fn attr(&self, part: InodeId, now: Instant) -> Option<Attr> {
        let &(fetched_at, mut attr) = self.parts.get(&part)?;
        if let Some((_, time)) = self.created.filter(|(_, time)| *time > attr.ctime) {
            (attr.mtime, attr.ctime) = (time, time);
        }
        (now < self.created.map_or(fetched_at, |(at, _)| at.max(fetched_at)) + LAG).then_some(attr)
    }
}

/// The bursts, by directory.
#[derive(Default)]
pub(crate) struct BusyDirectories {
    is_lazy: AtomicBool,
    bursts: SparseMutex<FxHashMap<InodeId, Burst>>,
}

impl NamespaceReader {
    pub fn allow_lazy_directory_times(&self) {
        self.busy.is_lazy.store(true, Relaxed);
    }

    /// Records that a change of a partition, which began at `began`, has succeeded. `created` is the new file. Returns
    /// whether the change continues a burst.
    pub fn note_change(&self, part: InodeId, began: Instant, created: Option<&Attr>) -> bool {
        let dir = self.shards.leases.parts.home(part);
        if !self.shards.cluster.options().leases || self.shards.leases.cached_merged_attr(dir).is_some() {
            return false;
        }
        let (mut bursts, now) = (self.busy.bursts.lock(), Instant::now());
        let before = bursts.remove(&dir).filter(|burst| began < burst.changed_at + RESUME_WITHIN);
        let continues = before.as_ref().is_some_and(|burst| began < burst.changed_at + LAG);
        if !continues && bursts.len() % SWEEP_AT == SWEEP_AT - 1 {
            bursts.retain(|_, burst| now < burst.changed_at + LAG);
        }
        let mut burst = before.unwrap_or_else(|| Burst { changed_at: now, created: None, parts: FxHashMap::default() });
        burst.changed_at = now;
        if let Some(file) = created.filter(|file| burst.created.is_none_or(|(_, time)| time <= file.btime)) {
            burst.created = Some((now, file.btime));
        }
        bursts.insert(dir, burst);
        continues
    }

    /// Records attributes that a caller is about to get, so that later answers are not older.
    pub fn note_shown(&self, attr: &Attr) {
        if attr.kind == FileKind::Directory && self.busy.is_lazy.load(Relaxed) {
            self.busy.bursts.if_used(|bursts| {
                let (_, known) = bursts.get_mut(&attr.ino)?.parts.get_mut(&attr.ino)?;
                (known.version < attr.version).then(|| *known = *attr)
            });
        }
    }

    /// The attributes of a directory or partition during a burst; `None` if there is none, or times must be exact.
    pub async fn attr_in_burst(&self, part: InodeId) -> Option<Result<Attr, ClientError>> {
        if !self.busy.is_lazy.load(Relaxed) {
            return None;
        }
        let (dir, now) = (self.shards.leases.parts.home(part), Instant::now());
        let known = self.busy.bursts.lock().get(&dir).filter(|burst| now < burst.changed_at + LAG)?.attr(part, now);
        let leased = self.shards.leases.attr(permissions_of(part));
        if let Some((known, _)) = known.zip(leased).filter(|(known, leased)| known.version >= leased.version) {
            return Some(Ok(known));
        }
        let root = Cred::ROOT;
        let fetch = self.shards.read(part.shard(), &root, ReadOp::Permissions { dir: part });
        let fetched = Box::pin(fetch).await.and_then(expect_attr);
        if let (Ok(attr), Some(burst)) = (&fetched, self.busy.bursts.lock().get_mut(&dir))
            && burst.parts.get(&part).is_none_or(|(_, known)| known.version <= attr.version)
        {
            burst.parts.insert(part, (now, *attr));
        }
        Some(fetched)
    }
}
