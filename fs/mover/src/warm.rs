//! Moves files between hot and warm drives.
//!
//! A task finds the stripes that its files have on one class of drives, and the leaders of the stripes' shards rewrite
//! that data to the other. So snapshots and clones go on sharing it, and the task may stop anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use forebay_net::call_tier;
use forebay_types::{ByteRange, Errno, FileKind, InodeId, ShardId, StripeId, limits};
use forebay_wire::map::{ClusterMap, DriveClass};
use forebay_wire::tier::{DataMove, DataMoved, STRIPES_PER_MOVE, TierError, TierReply, TierRequest};
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use tokio::sync::Mutex;

use crate::error::{self, is_gone};
use crate::task::Work;
use crate::transfer::{Subject, window};
use crate::walk::{self, Found, WalkOptions};

/// Files whose data is requested together. Each request makes a shard read all its extents.
const FILES_AT_ONCE: usize = 16_384;
/// Fewer files are requested together if they have this many stripes.
const STRIPES_AT_ONCE: usize = 65_536;
/// Requests in flight.
const CONCURRENCY: usize = 32;
/// The most files that are remembered because they share data with files that may come later.
const SHARERS_MAX: usize = 200_000;
/// A leader stops copying well before this.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Hosts that are asked in turn until one leads the shard, and the pause between them.
const LEADER_SEARCH: (u32, Duration) = (20, Duration::from_millis(250));

/// What a file has on one class of drives.
#[derive(Default)]
pub(crate) struct Placed {
    pub stripes: Vec<StripeId>,
    /// Stored bytes, without parity.
    pub bytes: u64,
}

impl Placed {
    /// Reads the extents of a range of a file.
    pub async fn of(subject: Subject<'_>, range: ByteRange, class: DriveClass) -> Result<Self, TierError> {
        let attempt = || async move {
            let (map, mut placed, mut at) = (subject.work.stores.map().await?, Self::default(), range.offset);
            while at < range.end() {
                let window = window(range, at);
                let (_, extents) = subject.look(window).await?;
                for extent in extents.iter().filter(|extent| map.extent_class(extent) == Some(class)) {
                    placed.stripes.extend(extent.location.stripe().map(|at| at.stripe));
                    placed.bytes += extent.range.len - extent.location.saved_bytes(extent.range.len);
                }
                placed.stripes.dedup();
                at = subject.after(window, &extents, range).await?;
            }
            Ok(placed)
        };
        match subject.work.retry(attempt).boxed().await {
            Err(error) if is_gone(&error) => Ok(Self::default()),
            found => found,
        }
    }
}

/// Collects files, and has their data moved.
pub(crate) struct Migration<'a> {
    work: &'a Work,
    to: DriveClass,
    is_awaited: bool,
    /// The files of the next requests, by stripe.
    queued: BTreeMap<StripeId, Vec<InodeId>>,
    queued_files: usize,
    /// The files of earlier requests whose data has stayed, by stripe. A later file may be the one that shares it.
    kept: BTreeMap<StripeId, Vec<InodeId>>,
    /// The stored bytes that have moved.
    pub moved_bytes: u64,
}

impl<'a> Migration<'a> {
    pub fn new(work: &'a Work, to: DriveClass, is_awaited: bool) -> Self {
        let (queued, queued_files, kept, moved_bytes) = Default::default();
        Self { work, to, is_awaited, queued, queued_files, kept, moved_bytes }
    }

    /// Queues a file's stripes, and returns whether it is time for [`Self::flush`].
    pub fn add(&mut self, ino: InodeId, stripes: &[StripeId]) -> bool {
        for stripe in stripes {
            let earlier = self.kept.remove(stripe).unwrap_or_default();
            self.queued.entry(*stripe).or_insert(earlier).push(ino);
        }
        self.queued_files += 1;
        self.queued_files >= FILES_AT_ONCE || self.queued.len() >= STRIPES_AT_ONCE
    }

    /// Whether data of a file has stayed where it was.
    pub fn has_kept_any(&self) -> bool {
        !self.kept.is_empty()
    }

    /// The stripes in which data has stayed. A later call does not repeat them.
    pub fn take_kept(&mut self) -> BTreeSet<StripeId> {
        std::mem::take(&mut self.kept).into_keys().collect()
    }

    /// Moves the queued data, and returns the number of files of which nothing has stayed.
    pub async fn flush(&mut self) -> Result<u64, TierError> {
        let queued = std::mem::take(&mut self.queued);
        self.queued_files = 0;
        let mut stripes = Vec::from_iter(queued.keys().copied());
        stripes.sort_by_key(|stripe| stripe.shard());
        let pages = stripes.chunk_by(|a, b| a.shard() == b.shard()).flat_map(|all| all.chunks(STRIPES_PER_MOVE));
        let request = |page: &[StripeId]| {
            let files = BTreeSet::from_iter(page.iter().flat_map(|stripe| &queued[stripe]).copied());
            self.request(page[0].shard(), page.to_vec(), files.into_iter().collect())
        };
        let requests = pages.map(request).collect();
        let kept = self.send(requests).await?;
        let mut files = BTreeSet::from_iter(queued.values().flatten().copied());
        let mut sharers: usize = self.kept.values().map(Vec::len).sum();
        for (stripe, users) in queued.into_iter().filter(|(stripe, _)| kept.contains(stripe)) {
            for ino in &users {
                files.remove(ino);
            }
            sharers += users.len();
            if sharers <= SHARERS_MAX || self.kept.is_empty() || self.to == DriveClass::Hot {
                self.kept.insert(stripe, users);
            }
        }
        Ok(files.len() as u64)
    }

    /// Moves the data that only the filesystem's snapshots have.
    pub async fn flush_snapshots(&mut self, map: &ClusterMap) -> Result<(), TierError> {
        let requests = map.shards.iter().map(|shard| self.request(shard.id, Vec::new(), Vec::new())).collect();
        self.send(requests).await.map(drop)
    }

    fn request(&self, shard: ShardId, stripes: Vec<StripeId>, files: Vec<InodeId>) -> DataMove {
        DataMove { shard, fs: self.work.fs, to: self.to, is_awaited: self.is_awaited, stripes, files }
    }

    /// Repeats each request until it is finished, and returns the stripes in which data has stayed.
    async fn send(&mut self, requests: Vec<DataMove>) -> Result<BTreeSet<StripeId>, TierError> {
        let work = self.work;
        let finish = |mut request: DataMove| {
            let all = async move {
                let (mut bytes, mut kept) = (0, Vec::new());
                loop {
                    // A recall waits for an election, because its only other way is to copy shared data.
                    let ask = || ask_leader(work, &request);
                    let reply = if request.to == DriveClass::Hot { work.retry(ask).await } else { ask().await };
                    let moved = match reply {
                        Ok(moved) => moved,
                        Err(error) => return (bytes, Err(error)),
                    };
                    work.task.change(|account| account.moved(moved.bytes));
                    bytes += moved.bytes;
                    kept.extend(moved.kept);
                    if moved.unfinished.is_empty() {
                        return (bytes, Ok(kept));
                    }
                    request.stripes = moved.unfinished;
                }
            };
            all.boxed()
        };
        let ends: Vec<_> = stream::iter(requests).map(finish).buffer_unordered(CONCURRENCY).collect().boxed().await;
        self.moved_bytes += ends.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let kept: Vec<Vec<StripeId>> = ends.into_iter().map(|(_, kept)| kept).collect::<Result<_, _>>()?;
        Ok(kept.into_iter().flatten().collect())
    }
}

async fn ask_leader(work: &Work, request: &DataMove) -> Result<DataMoved, TierError> {
    let (cluster, shard) = (work.stores.cluster(), request.shard);
    let request = TierRequest::MoveData(Box::new(request.clone()));
    for attempt in 0..LEADER_SEARCH.0 {
        // The client's own requests keep its knowledge of the leader current, so this pause is for an election.
        tokio::time::sleep(if attempt < 2 { Duration::ZERO } else { LEADER_SEARCH.1 }).await;
        let map = work.stores.map().await?;
        let up = |host: &&forebay_wire::map::HostEntry| host.state == forebay_wire::map::HostState::Up;
        let others: Vec<_> = map.replicas(shard).filter(up).cloned().collect();
        let in_turn = (attempt as usize).checked_rem(others.len()).map(|at| others[at].clone());
        let Some(host) = cluster.leader(&map, shard).filter(|_| attempt == 0).or(in_turn) else { continue };
        match call_tier(&cluster.peer(&host.address), &request, TIMEOUT).await {
            Ok(TierReply::DataMoved(Some(moved))) => return Ok(moved),
            Ok(TierReply::Error(error)) if !error.is_transient() => return Err(error),
            _ => {}
        }
    }
    Err(error::filesystem(&format!("the stripes of {shard}"), Errno::TimedOut.into()))
}

/// The part of a file that may be in stripes.
pub(crate) fn striped_range(attr: &forebay_types::Attr) -> Option<ByteRange> {
    let has_stripes = attr.size > limits::INLINE_MAX as u64 && attr.allocated_bytes > attr.cold_bytes;
    (attr.kind == FileKind::Regular && has_stripes).then(|| ByteRange::new(0, attr.size))
}

/// Moves everything below a directory to the warm drives.
pub(crate) async fn demote(work: &Work, root: InodeId) -> Result<(), TierError> {
    work.retry(|| work.stores.refresh_map()).await?;
    let migration = &Mutex::new(Migration::new(work, DriveClass::Warm, true));
    let queue = |Found { path, attr, .. }: Found| async move {
        let Some(range) = striped_range(&attr).filter(|_| !work.task.has_failures()) else { return Ok(()) };
        let placed = Placed::of(Subject { work, path: &path, ino: attr.ino }, range, DriveClass::Hot).await?;
        let mut migration = migration.lock().await;
        if migration.add(attr.ino, &placed.stripes) { migration.flush().await.map(drop) } else { Ok(()) }
    };
    let visit = |found| queue(found).map(|queued| queued.unwrap_or_else(|error| work.failed(error))).boxed();
    let how = WalkOptions { respect_holds: true, ..WalkOptions::ROOT };
    walk::each(work, walk::root(work, root).await?, how, visit).await?;
    let mut migration = migration.lock().await;
    migration.flush().await?;
    if migration.has_kept_any() {
        return Err(TierError::Invalid { reason: "other files share some of the data, so it stays hot".into() });
    }
    Ok(())
}
