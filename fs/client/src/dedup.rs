//! Inline deduplication: finds blocks of dirty data that are stored already, so that they are not written again.
//!
//! A flush hashes its [`blocks`], looks them up in the index, and pins the stripes of those that it finds. It writes the
//! rest, and commits both kinds together. The [`outbox`] then drops the pins and publishes hints for the new blocks.
//! Any failure on the way is only a miss.

mod blocks;
mod outbox;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_cache::WriteBuffer;
use forebay_types::{Cred, Extent, FsId, ShardId, StripeId};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::dedup::{
    BLOCKS_PER_MESSAGE, BlockHash, DedupMode, DedupOp, DedupRead, DedupReply, DedupTotals, Hint, StripeShape,
};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp};
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, timeout};

pub(crate) use self::blocks::block_start;
use self::blocks::{Block, ScopeKey};
use self::outbox::{Outbox, Pins};
use crate::cluster::RetryBudget;
use crate::journal::Entry;
use crate::shard::{self, Shards};
use crate::stripe::Stripes;
use crate::{ClientError, Cluster, Filesystem};

/// How long a flush waits for a lookup, and for its pins.
const PATIENCE: Duration = Duration::from_secs(2);
/// A shard that has not answered in time is left alone for this long.
const SKIPPED_FOR: Duration = Duration::from_secs(10);

/// Who makes a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Author {
    /// The user. With [`DedupMode::User`], the data shares blocks only with other writes of this user.
    pub uid: u32,
    /// The thread, by which the caller attributes the saved bytes; 0 for none.
    pub thread: u32,
}

impl Author {
    /// A thread of a user.
    pub fn new(uid: u32, thread: u32) -> Self {
        Self { uid, thread }
    }
}

/// Who has written a file's dirty data.
#[derive(Clone, Copy, Default)]
pub(crate) enum Authors {
    /// There is no such data.
    #[default]
    None,
    /// One user, with the thread that wrote last.
    One(Author),
    /// Several users, or an unknown one. Write-back of a mapping has no user.
    Unknown,
}

impl Authors {
    /// The authors of this data and of later data.
    pub fn and(self, later: Self) -> Self {
        match (self, later) {
            (Self::None, only) | (only, Self::None) => only,
            (Self::One(first), Self::One(last)) if first.uid == last.uid => later,
            _ => Self::Unknown,
        }
    }

    pub fn only(self) -> Option<Author> {
        if let Self::One(author) = self { Some(author) } else { None }
    }
}

/// The result of looking up one file's data.
pub(crate) struct Lookup {
    /// The data that has to be written.
    pub rest: WriteBuffer,
    /// The extents of the data that is stored already, in order.
    found: Vec<Extent>,
    missed: Vec<Block>,
    claim: Option<Claim>,
}

/// Keeps the stripes of found blocks until their commit. Dropping it releases them, and counts and publishes nothing.
pub(crate) struct Claim {
    outbox: Arc<Outbox>,
    shard: ShardId,
    author: Option<Author>,
    saved_bytes: u64,
    hints: Vec<(ShardId, Hint)>,
    _pins: Option<Arc<Pins>>,
}

impl Lookup {
    /// The result for data of which nothing is looked up.
    fn skipped(data: &WriteBuffer) -> Self {
        Self { rest: data.clone(), found: Vec::new(), missed: Vec::new(), claim: None }
    }

    /// Takes the extents to which [`Self::rest`] was written. Returns the other extents to commit, and their claim.
    pub fn finish<'a>(self, written: impl IntoIterator<Item = &'a Extent>) -> (Vec<Extent>, Option<Claim>) {
        let Some(claim) = self.claim else { return (self.found, None) };
        let mut written: Vec<&Extent> = written.into_iter().collect();
        written.sort_unstable_by_key(|extent| extent.range.offset);
        let hints = self.missed.iter().filter_map(|block| Some((block.shard, block.hint(&written)?))).collect();
        (self.found, Some(Claim { hints, ..claim }))
    }
}

impl Claim {
    /// Records that the commit has succeeded, or is in the operation log.
    pub fn committed(self) {
        if self.saved_bytes > 0 {
            self.outbox.count_saved(self.shard, self.author, self.saved_bytes);
        }
        self.hints.into_iter().for_each(|(shard, hint)| self.outbox.publish(shard, hint));
    }
}

/// The deduplication of one client's writes.
pub(crate) struct Deduplicator {
    shards: Shards,
    stripes: Stripes,
    outbox: Arc<Outbox>,
    last_pin: AtomicU64,
    /// The shards that have not answered in time, each with when to try again.
    skipped: Mutex<BTreeMap<ShardId, Instant>>,
}

/// Sends a step to a shard, past the delegated directories.
async fn mutate(shards: &Shards, shard: ShardId, op: DedupOp, attempts: RetryBudget) -> Result<MetaReply, ClientError> {
    let number = shards.session.number()?;
    let call = shards.mutation(number.id, &Cred::ROOT, MutateOp::Dedup(op));
    shards.call_in(attempts, shard, call, None).await.and_then(shard::reply)
}

/// Whether every chunk of a stripe is on a sound drive. Shards count a chunk as missing only after a delay.
fn is_reachable(map: &ClusterMap, shape: &StripeShape) -> bool {
    let is_sound = |drive| {
        map.drive_is_up(drive)
            && map.drive(drive).is_some_and(|it| it.health != forebay_wire::map::DriveHealth::Damaging)
    };
    map.group(shape.stripe.pg()).is_some_and(|group| group.drives.iter().copied().all(is_sound))
}

impl Deduplicator {
    pub fn new(shards: Shards, stripes: Stripes) -> Self {
        // Above the numbers of any program that has had the session before.
        let last_pin = AtomicU64::new(shards.session.last_number());
        Self { shards, stripes, outbox: Arc::default(), last_pin, skipped: Mutex::default() }
    }

    /// The filesystem's setting, as of the last renewal of the session.
    pub fn mode(&self) -> DedupMode {
        self.shards.session.dedup()
    }

    pub fn is_on(&self) -> bool {
        self.mode() != DedupMode::Off
    }

    /// The background task that drops pins and publishes hints.
    pub fn sender(&self) -> impl Future<Output = ()> + use<> {
        self.outbox.clone().run(self.shards.clone())
    }

    /// Queues the release of a killed client's pins.
    pub fn unpin(&self, shard: ShardId, number: u64, stripes: &[StripeId]) {
        self.outbox.unpin(shard, stripes.iter().map(|stripe| (*stripe, number)), None);
    }

    /// Does that work at once, or gives up soon.
    pub async fn send_now(&self) {
        let (outbox, shards) = (self.outbox.clone(), self.shards.clone());
        // In a task, because a batch that is dropped halfway would leave its pins.
        let _ = timeout(PATIENCE, tokio::spawn(async move { outbox.send(&shards).await })).await;
    }

    /// Looks up the data of files of `shard`, and pins what it finds. The results are in the order of the files.
    pub async fn look_up(&self, shard: ShardId, files: &[(Option<Author>, &WriteBuffer)]) -> Vec<Lookup> {
        let mut lookups: Vec<Lookup> = files.iter().map(|(_, data)| Lookup::skipped(data)).collect();
        let mode = self.mode();
        if mode == DedupMode::Off {
            return lookups;
        }
        let (Ok(map), Ok(key)) = (self.shards.cluster.map().await, self.stripes.data_key().await) else {
            return lookups;
        };
        let mut blocks: Vec<(usize, Block)> = Vec::new();
        for (file, (author, data)) in files.iter().enumerate() {
            let user = author.map(|author| author.uid).filter(|_| mode == DedupMode::User);
            // A fast write would tell an unknown writer what another user has stored.
            if mode == DedupMode::User && user.is_none() {
                continue;
            }
            let scope = ScopeKey::new(self.shards.fs, key, user);
            let ranges = blocks::ranges(data).into_iter().take(BLOCKS_PER_MESSAGE - blocks.len());
            blocks.extend(ranges.map(|range| (file, scope.block(data, range, map.shards.len()))));
        }
        let hints = self.find(blocks.iter().map(|(_, block)| (block.shard, block.hash)).collect()).await;
        let usable = |block: &Block| {
            let is_usable = |hint: &&Hint| block.accepts(hint) && hint.stripes().all(|it| is_reachable(&map, &it));
            hints.get(&block.hash).filter(is_usable)
        };
        let found: Vec<Option<&Hint>> = blocks.iter().map(|(_, block)| usable(block)).collect();
        let pins =
            self.pin(shard, found.iter().flatten().flat_map(|hint| hint.stripes()).collect()).await.map(Arc::new);
        let is_pinned =
            |it: StripeShape| pins.as_ref().is_some_and(|pins| pins.stripes.binary_search(&it.stripe).is_ok());
        for ((file, block), hint) in blocks.into_iter().zip(found) {
            let (lookup, author) = (&mut lookups[file], files[file].0);
            let claim = lookup.claim.get_or_insert_with(|| Claim {
                outbox: self.outbox.clone(),
                shard,
                author,
                saved_bytes: 0,
                hints: Vec::new(),
                _pins: pins.clone(),
            });
            match hint.filter(|hint| hint.stripes().all(is_pinned)) {
                Some(hint) => {
                    claim.saved_bytes += block.range.len;
                    lookup.found.extend(block.extents(hint));
                    lookup.rest.remove(block.range);
                }
                None => lookup.missed.push(block),
            }
        }
        lookups
    }

    /// Runs a request unless its shard is being skipped, and starts skipping the shard if it takes too long.
    async fn patiently<T>(&self, shard: ShardId, request: impl Future<Output = Option<T>>) -> Option<T> {
        let skipped = || self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        if skipped().get(&shard).is_some_and(|until| Instant::now() < *until) {
            return None;
        }
        let reply = timeout(PATIENCE, request).await;
        if reply.is_err() {
            tracing::debug!(%shard, "no reply about duplicates in time; writing the data instead");
            skipped().insert(shard, Instant::now() + SKIPPED_FOR);
        }
        reply.ok().flatten()
    }

    async fn find(&self, blocks: BTreeSet<(ShardId, BlockHash)>) -> HashMap<BlockHash, Hint> {
        let mut by_shard: BTreeMap<ShardId, Vec<BlockHash>> = BTreeMap::new();
        blocks.into_iter().for_each(|(shard, hash)| by_shard.entry(shard).or_default().push(hash));
        let ask = |(shard, hashes)| {
            self.patiently(shard, async move {
                let op = ReadOp::Dedup(DedupRead::Find(hashes));
                match self.shards.cluster.read_without_session(self.shards.fs, shard, op).await {
                    Ok(MetaReply::Dedup(DedupReply::Found(hints))) => Some(hints),
                    _ => None,
                }
            })
        };
        let found = join_all(by_shard.into_iter().map(ask)).await;
        found.into_iter().flatten().flatten().map(|hint| (hint.hash, hint)).collect()
    }

    /// Returns the pins that the shard has granted, in the order of their stripes.
    async fn pin(&self, shard: ShardId, stripes: BTreeSet<StripeShape>) -> Option<Pins> {
        // Two hints that disagree about a stripe cannot both be right.
        let ids: BTreeSet<_> = stripes.iter().map(|shape| shape.stripe).collect();
        if ids.is_empty() || ids.len() < stripes.len() {
            return None;
        }
        let (shards, outbox) = (self.shards.clone(), self.outbox.clone());
        let number = self.last_pin.fetch_add(1, Ordering::Relaxed);
        let request = async move {
            // After a failure, any of them may be pinned.
            let ids = Vec::from_iter(ids);
            let record = shards.leases.recorder.add(&Entry::Pins { shard, number, stripes: ids.as_slice().into() });
            let mut pins = Pins { outbox, shard, number, stripes: ids, record };
            let op = DedupOp::Pin { number, stripes: stripes.into_iter().collect() };
            let reply = mutate(&shards, shard, op, RetryBudget::new(shards.cluster.options().timeout)).await;
            let Ok(MetaReply::Dedup(DedupReply::Pinned(granted))) = reply else { return None };
            pins.stripes = granted;
            Some(pins)
        };
        // In a task, so that pins which are granted after the flush has stopped waiting are dropped too.
        self.patiently(shard, async { tokio::spawn(request).await.ok().flatten() }).await
    }
}

impl Filesystem {
    /// The filesystem's deduplication setting. It follows a change within 10 s.
    pub fn dedup_mode(&self) -> DedupMode {
        self.dedup.mode()
    }

    /// The bytes that deduplication has saved for each author since the last call.
    pub fn take_deduplicated(&self) -> Vec<(Author, u64)> {
        self.dedup.outbox.take_saved()
    }
}

impl Cluster {
    /// What deduplication has done in a filesystem, on all shards.
    pub async fn dedup_totals(&self, fs: FsId) -> Result<DedupTotals, ClientError> {
        let mut sum = DedupTotals::default();
        let mut reads = Vec::new();
        for shard in &self.map().await?.shards {
            reads.push(self.read_without_session(fs, shard.id, ReadOp::Dedup(DedupRead::Totals)));
        }
        for reply in try_join_all(reads).await? {
            let MetaReply::Dedup(DedupReply::Totals(part)) = reply else {
                return Err(ClientError::UnexpectedReply { what: "Totals" });
            };
            sum.saved_bytes = sum.saved_bytes.saturating_add(part.saved_bytes);
            sum.hints = sum.hints.saturating_add(part.hints);
        }
        Ok(sum)
    }
}
