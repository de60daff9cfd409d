//! The chunk service, which serves a host's drives.
//!
//! A drive neither accepts nor serves a chunk of a slot that it does not hold. [`Drives::erase_stale`] erases such
//! chunks according to one epoch of the map. It skips a drive that has seen a put or a listing from a later epoch, so
//! that a chunk that was acknowledged or listed under a newer map is never erased.

mod cache;
pub(crate) mod damage;
pub(crate) mod found;
mod header;
pub(crate) mod new_drive;
mod read;
pub(crate) mod reconcile;
mod replacement;
pub(crate) mod unchecked;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_drive::ChunkKey;
use forebay_env::{Key, Kv, Prefixed};
use forebay_meta::ReceiptKey;
use forebay_net::{PeerInfo, Role};
use forebay_storage::drive::{self, Drive, DriveError, IoEngine, OpenDrive, OpenError, ReadRings};
use forebay_types::{DriveId, Epoch, Uuid, limits};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, DriveStats};
use forebay_wire::map::{ClusterMap, DriveEntry};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use self::cache::{ChunkCache, Readers};
use self::damage::Damage;
use crate::cluster::peers::SharedMap;

/// Key prefix of the drives' indexes in the host's store.
const INDEX_PREFIX: &[u8] = b"d/";
/// Maximum number of chunks per listing.
const LIST_MAX: u32 = 4096;

/// Timeout for a drive's statistics, 1/10 of the heartbeat interval. If a hung drive delayed the heartbeat, the host
/// and all its other drives would be marked down.
const STATS_TIMEOUT: Duration = Duration::from_millis(50);

/// A working drive, or the reason why it is unusable.
enum State {
    Working(Drive),
    Broken { capacity_bytes: u64, reason: String },
}

/// One of the cluster's drives on this host.
struct Slot {
    state: State,
    gate: Arc<Gate>,
    latest: LastStats,
    header: Arc<header::HeaderCheck>,
}

/// The statistics that a drive reported last.
#[derive(Default)]
struct LastStats(Mutex<Option<DriveStats>>);

impl LastStats {
    /// Returns fresh statistics, or the previous ones after a timeout. Without previous ones it waits: the drive has
    /// just been opened, and replies within its device's I/O deadline.
    async fn or(&self, now: impl Future<Output = DriveStats>) -> DriveStats {
        let known = self.lock().clone();
        let said = match known {
            Some(known) => match tokio::time::timeout(STATS_TIMEOUT, now).await {
                Ok(said) => said,
                Err(_) => return self.lock().clone().unwrap_or(known),
            },
            None => now.await,
        };
        *self.lock() = Some(said.clone());
        said
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<DriveStats>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the erasure of stale chunks from racing with puts and listings.
#[derive(Default)]
struct Gate {
    /// Held shared by puts and listings, and exclusively by erasure.
    turn: Arc<RwLock<()>>,
    /// The highest map epoch of any put or listing.
    seen: AtomicU64,
}

/// The drives, by id.
pub(crate) struct Drives {
    slots: std::sync::RwLock<BTreeMap<DriveId, Arc<Slot>>>,
    receipt_key: ReceiptKey,
    map: SharedMap,
    /// The store in which the drives cache their indexes.
    index: Arc<dyn Kv>,
    pub damage: Damage,
    /// Set when a drive turns out on opening to have lost durable data.
    has_lost: AtomicBool,
    /// Set when a broken drive has been opened after all.
    has_returned: AtomicBool,
    pub unchecked: unchecked::Unchecked,
    /// `None` if the kernel refuses io_uring.
    rings: Option<ReadRings>,
    inline_reads: AtomicU64,
    readers: Readers,
    cache: ChunkCache,
    /// Whether the drives that are opened discard their free segments.
    pub trims: bool,
}

impl Drives {
    /// `store` is the host's store. The drives use one key prefix of it.
    pub fn new(receipt_key: ReceiptKey, map: SharedMap, store: Arc<dyn Kv>, cache_bytes: u64) -> Self {
        let index = Arc::new(Prefixed::new(store, Key::from(INDEX_PREFIX)));
        let (slots, damage, has_lost, has_returned, unchecked, inline_reads) = Default::default();
        let rings = ReadRings::start().inspect_err(|error| {
            tracing::info!(%error, "the drives use threads, which are slower than io_uring: see kernel.io_uring_disabled");
        });
        let (rings, readers, cache) = (rings.ok(), Readers::default(), ChunkCache::new(cache_bytes));
        Self {
            slots,
            receipt_key,
            map,
            index,
            damage,
            has_lost,
            has_returned,
            unchecked,
            rings,
            inline_reads,
            readers,
            cache,
            trims: false,
        }
    }

    /// The number of reads that did not need a drive's thread.
    pub fn inline_reads(&self) -> u64 {
        self.inline_reads.load(Ordering::Relaxed)
    }

    /// Whether a drive opened since the last call had lost durable data. Which chunks it lost is unknown.
    pub fn take_lost(&self) -> bool {
        self.has_lost.swap(false, Ordering::SeqCst)
    }

    /// Whether a broken drive has been opened since the last call.
    pub fn take_returned(&self) -> bool {
        self.has_returned.swap(false, Ordering::SeqCst)
    }

    /// Whether the drive is registered here, but could not be opened.
    pub fn is_broken(&self, drive: DriveId) -> bool {
        self.slot(drive).is_some_and(|slot| matches!(slot.state, State::Broken { .. }))
    }

    fn all(&self) -> BTreeMap<DriveId, Arc<Slot>> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn slot(&self, drive: DriveId) -> Option<Arc<Slot>> {
        self.slots.read().unwrap_or_else(PoisonError::into_inner).get(&drive).cloned()
    }

    /// Returns the ids of the working drives.
    pub fn ids(&self) -> Vec<DriveId> {
        self.all().iter().filter(|(_, slot)| matches!(slot.state, State::Working(_))).map(|(id, _)| *id).collect()
    }

    async fn enter(&self, drive: DriveId, epoch: Epoch) -> Option<OwnedRwLockReadGuard<()>> {
        let slot = self.slot(drive)?;
        slot.gate.seen.fetch_max(epoch.0, Ordering::SeqCst);
        Some(slot.gate.turn.clone().read_owned().await)
    }

    /// Whether the drive should have this chunk: it holds the slot, and the slot is not still moving to it.
    pub fn should_have(&self, drive: DriveId, (stripe, index): ChunkKey) -> bool {
        let map = self.map.get();
        let group = map.group(stripe.pg());
        group.is_some_and(|group| group.drives.get(usize::from(index)) == Some(&drive) && group.moving(index).is_none())
    }

    /// Erases chunks of slots that the drive does not hold in the map of `epoch`. Returns `false` without erasing if
    /// the drive has seen a request from a later epoch.
    pub async fn erase_stale(&self, drive: DriveId, chunks: Vec<ChunkKey>, epoch: Epoch) -> Result<bool, DriveError> {
        let Some(slot) = self.slot(drive) else { return Ok(false) };
        let State::Working(working) = &slot.state else { return Ok(false) };
        let _alone = slot.gate.turn.write().await;
        if slot.gate.seen.load(Ordering::SeqCst) > epoch.0 {
            return Ok(false);
        }
        working.delete(chunks).await?;
        Ok(true)
    }

    /// Erases chunks of deleted stripes.
    pub async fn erase_gone(&self, drive: DriveId, chunks: Vec<ChunkKey>) -> Result<(), ChunkError> {
        self.delete(drive, chunks).await.map(drop)
    }

    /// Returns a page of the drive's chunks after `after`, and whether it is the last page.
    pub async fn held(&self, drive: DriveId, after: Option<ChunkKey>) -> Result<(Vec<ChunkKey>, bool), ChunkError> {
        let listed = self.working(drive)?.list(after, LIST_MAX as usize, false).await;
        listed.map_err(|error| chunk_error(drive, error))
    }

    /// Opens one of the cluster's drives, first assigning it to the cluster if it belongs to none.
    ///
    /// A drive that cannot be opened or has the wrong identity is recorded as broken, so that the host keeps working
    /// and reports it to the cluster. Call this again for a broken drive, whose device may have appeared since. Only a drive
    /// that another process uses at the first attempt is an error.
    pub fn open(&self, entry: &DriveEntry, path: &Path, cluster: Uuid) -> Result<(), OpenError> {
        let (id, broken) = (entry.id, self.slot(entry.id));
        if drive::inspect(path).is_ok_and(|found| found.cluster == cluster) {
            self.unchecked.add(id);
        }
        let state = match open(entry, path, cluster, self.index.clone()) {
            Ok((working, has_lost)) => {
                if self.trims
                    && let Err(error) = working.trim()
                {
                    tracing::warn!(drive = %id, %error, "the drive is not trimmed");
                }
                self.has_lost.fetch_or(has_lost, Ordering::SeqCst);
                State::Working(working)
            }
            Err(UnusableDrive::Open(error @ OpenError::InUse { .. })) if broken.is_none() => return Err(error),
            Err(error) => {
                if broken.is_none() {
                    tracing::error!(drive = %id, %error, "drive cannot be used; its chunks are served from parity");
                }
                self.unchecked.remove(id);
                State::Broken { capacity_bytes: entry.capacity_bytes, reason: error.to_string() }
            }
        };
        let has_returned = broken.is_some() && matches!(state, State::Working(_));
        self.register(id, state);
        self.has_returned.fetch_or(has_returned, Ordering::SeqCst);
        Ok(())
    }

    fn register(&self, drive: DriveId, state: State) {
        let header = Arc::new(header::HeaderCheck::of(&state));
        // A request may have entered the gate while the drive was broken.
        let gate = self.slot(drive).map(|old| old.gate.clone()).unwrap_or_default();
        let slot = Arc::new(Slot { state, gate, latest: LastStats::default(), header });
        self.slots.write().unwrap_or_else(PoisonError::into_inner).insert(drive, slot);
    }

    /// Records a drive as broken because the map lists it but this host does not have it.
    pub fn miss(&self, entry: &DriveEntry) {
        let (id, uuid) = (entry.id, entry.uuid);
        tracing::error!(drive = %id, %uuid, "a drive assigned to this host is not configured on it");
        let reason = format!(
            "no --drive option of this forebayd matches drive {uuid}; if the drive is intact, as after the host's directory \
             was lost or restored, name it with one and restart forebayd"
        );
        self.register(id, State::Broken { capacity_bytes: entry.capacity_bytes, reason });
    }

    /// Whether the drive is registered here, either working or broken.
    pub fn knows(&self, drive: DriveId) -> bool {
        self.slot(drive).is_some()
    }

    /// Closes the drives that are not in `keep`, because they have left the cluster.
    pub async fn close_others(&self, keep: &BTreeSet<DriveId>) {
        let closed: Vec<(DriveId, Arc<Slot>)> = {
            let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
            let gone: Vec<DriveId> = slots.keys().copied().filter(|drive| !keep.contains(drive)).collect();
            gone.into_iter().filter_map(|drive| Some((drive, slots.remove(&drive)?))).collect()
        };
        for (drive, slot) in closed {
            tracing::info!(%drive, "drive was removed from the cluster");
            close(drive, &slot).await;
            if let State::Working(working) = &slot.state
                && let Err(error) = drive::forget_rows(&*self.index, &working.superblock())
            {
                tracing::warn!(%drive, %error, "cannot delete the drive's chunk index from the host store");
            }
        }
    }

    fn working(&self, drive: DriveId) -> Result<Drive, ChunkError> {
        let slot = self.slot(drive).ok_or(ChunkError::NoDrive { drive })?;
        match &slot.state {
            State::Working(working) => match slot.header.failure() {
                None => Ok(working.clone()),
                Some(reason) => Err(ChunkError::Failed { drive, reason }),
            },
            State::Broken { reason, .. } => Err(ChunkError::Failed { drive, reason: reason.clone() }),
        }
    }

    /// Handles a chunk request. Bulk data travels as the payload of the request and of the reply.
    pub async fn handle(&self, request: ChunkRequest, payload: Bytes, peer: &PeerInfo) -> (ChunkReply, Bytes) {
        if peer.credential.is_some()
            && let Err(error) = self.refuse_replacement(&request, payload.clone()).await
        {
            return (ChunkReply::Error(error), Bytes::new());
        }
        // Hosts rebuild and move data, so they must see what the drive has.
        let client = (peer.role != Role::Host).then_some(peer.name.as_str());
        let reply = match request {
            ChunkRequest::Put(put) => self.put(put, payload, false).await.map(ChunkReply::Put),
            ChunkRequest::PutSpare(put) => self.put(put, payload, true).await.map(ChunkReply::Put),
            ChunkRequest::PutBatch { chunks, spare } => self.put_batch(chunks, payload, spare).await,
            ChunkRequest::Get(get) => return got(self.get(get, false, client).await),
            ChunkRequest::GetChecked(get) => return got(self.get(get, true, None).await),
            ChunkRequest::GetBatch(gets) => return Box::pin(self.get_batch(gets, client)).await,
            ChunkRequest::Delete { drive, chunks } => self.delete(drive, chunks).await,
            ChunkRequest::List { drive, epoch, after, limit } => self.list(drive, epoch, after, limit).await,
            ChunkRequest::Stats => Ok(ChunkReply::Stats(self.stats().await)),
        };
        (reply.unwrap_or_else(ChunkReply::Error), Bytes::new())
    }

    /// Reads a whole chunk of `chunk_bytes` and verifies its checksums.
    pub async fn verify(&self, drive: DriveId, key: ChunkKey, chunk_bytes: u32) -> Result<(), ChunkError> {
        let blocks = chunk_bytes.div_ceil(limits::BLOCK_BYTES as u32);
        let read = self.working(drive)?.get(key, 0..blocks).await;
        read.map(drop).map_err(|error| {
            self.note_damage(drive, key, &error);
            chunk_error(drive, error)
        })
    }

    /// Records any damage that a failed read has revealed. Returns whether it has found another corrupt chunk.
    fn note_damage(&self, drive: DriveId, key: ChunkKey, error: &DriveError) -> bool {
        match error {
            DriveError::Corrupt { .. } | DriveError::Failed { .. } if self.damage.found(drive, key) => {
                tracing::error!(%drive, %error, "chunk is damaged; it will be rebuilt from the rest of its stripe");
                return matches!(error, DriveError::Corrupt { .. });
            }
            // Clients also request chunks of deleted stripes, so the shard decides whether this is a loss.
            DriveError::NotFound { .. } if self.should_have(drive, key) => self.damage.suspect(drive, key),
            _ => {}
        }
        false
    }

    async fn delete(&self, drive: DriveId, keys: Vec<ChunkKey>) -> Result<ChunkReply, ChunkError> {
        self.working(drive)?.delete(keys).await.map_err(|error| chunk_error(drive, error))?;
        Ok(ChunkReply::Deleted)
    }

    async fn list(
        &self,
        drive: DriveId,
        epoch: Epoch,
        after: Option<ChunkKey>,
        limit: u32,
    ) -> Result<ChunkReply, ChunkError> {
        let _stays = self.enter(drive, epoch).await;
        let limit = limit.clamp(1, LIST_MAX) as usize;
        let listed = self.working(drive)?.list(after, limit, true).await;
        let (chunks, end) = listed.map_err(|error| chunk_error(drive, error))?;
        Ok(ChunkReply::Listed { chunks, end })
    }

    /// Space and health of every drive.
    pub async fn stats(&self) -> Vec<DriveStats> {
        let all = self.all();
        let mut found =
            futures::future::join_all(all.iter().map(|(&id, slot)| slot.latest.or(stats(id, &slot.state)))).await;
        for (stats, slot) in found.iter_mut().zip(all.values()) {
            if let Some(failure) = slot.header.failure() {
                stats.failure = failure;
            }
        }
        found
    }

    /// Closes every drive cleanly.
    pub async fn shutdown(&self) {
        for (id, slot) in self.all() {
            close(id, &slot).await;
        }
    }
}

/// Whether the drive is a current or previous holder of the chunk's slot.
fn may_have(map: &ClusterMap, drive: DriveId, (stripe, index): ChunkKey) -> bool {
    map.group(stripe.pg()).is_none_or(|group| group.holders(index).any(|holder| holder == drive))
}

/// Builds the reply to a read.
fn got(read: Result<(Vec<u32>, Bytes), ChunkError>) -> (ChunkReply, Bytes) {
    match read {
        Ok((crcs, payload)) => (ChunkReply::Got { crcs }, payload),
        Err(error) => (ChunkReply::Error(error), Bytes::new()),
    }
}

/// Why a drive cannot be used.
#[derive(Debug, thiserror::Error)]
enum UnusableDrive {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(
        "{} holds drive {found} and not {wanted}: start forebayd with the drive's current path (--drive)",
        path.display()
    )]
    Another { path: PathBuf, found: Uuid, wanted: Uuid },
}

/// Opens a drive. Also returns whether it has lost durable data.
fn open(entry: &DriveEntry, path: &Path, cluster: Uuid, index: Arc<dyn Kv>) -> Result<(Drive, bool), UnusableDrive> {
    let found = drive::inspect(path)?;
    if found.drive != entry.uuid {
        return Err(UnusableDrive::Another { path: path.to_owned(), found: found.drive, wanted: entry.uuid });
    }
    if found.cluster == Uuid::NIL {
        drive::adopt(path, cluster, entry.id)?;
    }
    let which = OpenDrive { path: path.to_owned(), cluster: Some(cluster), engine: IoEngine::Auto };
    let (working, report) = Drive::open(&which, Some(index))?;
    let has_lost = !report.corrupt.is_empty() || !report.lost_segments.is_empty();
    if has_lost {
        let (regions, segments) = (report.corrupt.len(), report.lost_segments.len());
        tracing::error!(drive = %entry.id, regions, segments, "the drive has lost durable data; the missing chunks will be found and rebuilt");
    }
    tracing::info!(drive = %entry.id, ?report, "drive opened");
    Ok((working, has_lost))
}

async fn close(drive: DriveId, slot: &Slot) {
    if let State::Working(working) = &slot.state
        && let Err(error) = working.shutdown().await
    {
        tracing::warn!(%drive, %error, "drive not closed cleanly; it will be scanned at the next start");
    }
}

async fn stats(drive: DriveId, state: &State) -> DriveStats {
    let mut out = DriveStats::empty(drive, 0);
    let figures = match state {
        State::Working(working) => working.stats().await.map_err(|error| error.to_string()),
        State::Broken { capacity_bytes, reason } => {
            out.capacity_bytes = *capacity_bytes;
            Err(reason.clone())
        }
    };
    match figures {
        Ok(figures) => {
            let core = figures.core;
            out.capacity_bytes = core.capacity_bytes;
            out.live_bytes = core.live_bytes;
            out.free_bytes = core.free_bytes;
            out.chunks = core.chunks;
            out.corrupt_chunks = core.corrupt_chunks;
            out.damaged_chunks = core.damaged_chunks;
            out.cleaned_bytes = core.cleaned_bytes;
            out.written_bytes = core.written_bytes;
            out.flushes = core.flushes;
            out.failure = figures.failure;
            out.groups = figures.groups;
            out.times = figures.times;
        }
        Err(reason) => out.failure = reason,
    }
    out
}

fn chunk_error(drive: DriveId, error: DriveError) -> ChunkError {
    match error {
        DriveError::NotFound { stripe, index } => ChunkError::NotFound { drive, stripe, index },
        DriveError::Corrupt { stripe, index, block } => ChunkError::Corrupt { drive, stripe, index, block },
        DriveError::NoSpace { .. } => ChunkError::NoSpace { drive },
        DriveError::StaleEpoch { .. } | DriveError::Invalid { .. } => ChunkError::Invalid { reason: error.to_string() },
        DriveError::Failed { .. } | DriveError::Stalled { .. } | DriveError::Closed { .. } => {
            ChunkError::Failed { drive, reason: error.to_string() }
        }
    }
}

#[cfg(test)]
#[path = "drives_tests.rs"]
mod tests;
