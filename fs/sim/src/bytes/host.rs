//! A running storage host: its chunk service and background tasks. Models `server`'s `drives.rs`, `damage.rs`,
//! `garbage.rs`, `reconcile.rs`, `scrub.rs` and `heartbeat.rs`, without rate limits.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::LatencyStats;
use forebay_drive::{BlockSelection, ChunkKey, ChunkPut, Refusal};
use forebay_erasure::crc;
use forebay_meta::Input;
use forebay_types::{DriveId, Epoch, HostId, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkError, DriveStats, GetChunk, PutChunk, Receipt};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, Heartbeat, SlotProgress};
use forebay_wire::map::ClusterMap;

use super::drive::{Blocks, Drive};
use super::rebuild::SlotKey;
use super::tasks::TaskGroup;
use super::world::{MS, World};
use crate::faults::InjectedBug;
use crate::net::Node;

const BEAT_NS: u64 = 500 * MS;
const SECOND_NS: u64 = 1_000 * MS;
/// Timeout of a latency probe.
const ANSWER_NS: u64 = 1_000 * MS;
const CHECK_INTERVAL_NS: u64 = 1_000 * MS;
/// Interval between checks of all stripes with their shards; shorter than in production so that runs exercise it.
const RECHECK_NS: u64 = 40_000 * MS;
const SCRUB_EVERY_NS: u64 = 30_000 * MS;
const LISTED: usize = 64;

/// A lock that separates erasing by the cluster map from puts and listings.
#[derive(Default)]
struct Gate {
    inside: Cell<u32>,
    /// Whether an eraser holds the lock or waits for it.
    alone: Cell<bool>,
    /// The highest epoch of any put or listing.
    seen: Cell<u64>,
}

struct Slot {
    drive: Rc<Drive>,
    gate: Gate,
}

/// Releases the shared lock when dropped.
struct SharedGuard(Rc<Slot>);

impl Drop for SharedGuard {
    fn drop(&mut self) {
        self.0.gate.inside.set(self.0.gate.inside.get() - 1);
    }
}

struct ExclusiveGuard(Rc<Slot>);

impl Drop for ExclusiveGuard {
    fn drop(&mut self) {
        self.0.gate.alone.set(false);
    }
}

/// The volatile state of one run of a host.
pub(super) struct Host {
    pub id: HostId,
    pub life: TaskGroup,
    pub world: Rc<World>,
    pub map: RefCell<Rc<ClusterMap>>,
    slots: RefCell<BTreeMap<DriveId, Rc<Slot>>>,
    /// Lost or corrupt chunks that have not been reported to their shards.
    unreported: RefCell<BTreeSet<(DriveId, ChunkKey)>>,
    pub progress: RefCell<BTreeMap<SlotKey, SlotProgress>>,
    pub lacking: RefCell<BTreeMap<ShardId, u64>>,
    /// Latency of other hosts' replies.
    pulse: RefCell<LatencyStats>,
    /// Number of completed scrubs, and what the last one found or skipped.
    pub scrubs: RefCell<(u64, Vec<String>)>,
}

impl Host {
    pub fn new(world: &Rc<World>, id: HostId, life: TaskGroup, map: Rc<ClusterMap>) -> Rc<Self> {
        Rc::new(Self {
            id,
            life,
            world: world.clone(),
            map: RefCell::new(map),
            slots: RefCell::default(),
            unreported: RefCell::default(),
            progress: RefCell::default(),
            lacking: RefCell::default(),
            pulse: RefCell::default(),
            scrubs: RefCell::default(),
        })
    }

    pub fn start(self: &Rc<Self>) {
        self.open_drives();
        let tasks = &self.world.tasks;
        tasks.spawn(self.life, self.clone().beat());
        if self.world.profile.compares {
            tasks.spawn(self.life, self.clone().probe_peers());
        }
        tasks.spawn(self.life, self.clone().reconcile());
        tasks.spawn(self.life, self.clone().report_damage());
        tasks.spawn(self.life, self.clone().collect_garbage());
        tasks.spawn(self.life, self.clone().scrub());
        tasks.spawn(self.life, self.clone().rebuild());
        tasks.spawn(self.life, self.clone().pack());
        tasks.spawn(self.life, self.clone().run_group());
    }

    pub fn map(&self) -> Rc<ClusterMap> {
        self.map.borrow().clone()
    }

    fn slot(&self, drive: DriveId) -> Result<Rc<Slot>, ChunkError> {
        self.slots.borrow().get(&drive).cloned().ok_or(ChunkError::NoDrive { drive })
    }

    /// A drive that is open.
    pub fn drive(&self, drive: DriveId) -> Option<Rc<Drive>> {
        self.slots.borrow().get(&drive).map(|slot| slot.drive.clone())
    }

    /// Whether any drive was closed after a timeout.
    pub fn has_closed_drives(&self) -> bool {
        self.slots.borrow().values().any(|slot| slot.drive.is_closed())
    }

    /// Opens the drives that the map has for this host, and closes those that it has no more.
    fn open_drives(self: &Rc<Self>) {
        let map = self.map();
        let mine: Vec<_> = map.drives.iter().filter(|drive| drive.host == self.id).collect();
        self.slots.borrow_mut().retain(|id, _| mine.iter().any(|drive| drive.id == *id));
        for entry in mine {
            if !self.slots.borrow().contains_key(&entry.id)
                && let Some(device) = self.world.device(self.id, entry.uuid)
            {
                let drive = Drive::open(&self.world, self.life, entry.id, device);
                self.slots.borrow_mut().insert(entry.id, Rc::new(Slot { drive, gate: Gate::default() }));
            }
        }
    }

    /// Polls until the condition holds, less often during long waits such as for a hung drive.
    async fn wait_until(&self, is_so: impl Fn() -> bool) {
        let mut looks = 0;
        while !is_so() {
            looks += 1;
            self.world.tasks.sleep(if looks < 10_000 { MS / 10 } else { 10 * MS }).await;
        }
    }

    async fn enter(&self, slot: &Rc<Slot>, epoch: Epoch) -> SharedGuard {
        slot.gate.seen.set(slot.gate.seen.get().max(epoch.0));
        self.wait_until(|| !slot.gate.alone.get()).await;
        slot.gate.inside.set(slot.gate.inside.get() + 1);
        SharedGuard(slot.clone())
    }

    async fn enter_alone(&self, slot: &Rc<Slot>) -> ExclusiveGuard {
        self.wait_until(|| !slot.gate.alone.replace(true)).await;
        let alone = ExclusiveGuard(slot.clone());
        self.wait_until(|| slot.gate.inside.get() == 0).await;
        alone
    }

    fn may_have(&self, drive: DriveId, (stripe, index): ChunkKey) -> bool {
        self.map().group(stripe.pg()).is_none_or(|group| group.holders(index).any(|holder| holder == drive))
    }

    fn should_have(&self, drive: DriveId, (stripe, index): ChunkKey) -> bool {
        let map = self.map();
        let group = map.group(stripe.pg());
        group.is_some_and(|group| group.drives.get(usize::from(index)) == Some(&drive) && group.moving(index).is_none())
    }

    /// Stores a chunk.
    pub async fn put(self: Rc<Self>, put: PutChunk, payload: Bytes) -> Result<Receipt, ChunkError> {
        let PutChunk { drive, stripe, index, geometry, epoch, crcs } = put;
        let (key, bytes) = ((stripe, index), payload.len() as u32);
        let slot = self.slot(drive)?;
        let _stays = self.enter(&slot, epoch).await;
        if epoch <= self.map().epoch && !self.may_have(drive, key) {
            return Err(ChunkError::NotItsSlot { drive, stripe, index });
        }
        let chunk = ChunkPut { key, geometry, epoch, payload, crcs: crcs.clone() };
        slot.drive.put(chunk).await.map_err(|refusal| match refusal {
            Refusal::NoSpace => ChunkError::NoSpace { drive },
            other => ChunkError::Failed { drive, reason: format!("{other:?}") },
        })?;
        self.unreported.borrow_mut().remove(&(drive, key));
        // The drive skips a put of a chunk that it has indexed, but that copy may be silently damaged.
        if slot.drive.has(key, &crcs) {
            self.world.oracle.borrow_mut().keeps(drive, key);
        }
        Ok(self.world.receipt_key.sign_receipt(drive, stripe, index, bytes))
    }

    /// Reads blocks of a chunk. With `checked`, the host verifies them and notices corruption.
    pub async fn get(self: Rc<Self>, get: GetChunk, checked: bool) -> Result<Blocks, ChunkError> {
        let GetChunk { drive, stripe, index, first_block, blocks } = get;
        if !self.may_have(drive, (stripe, index)) {
            return Err(ChunkError::NotFound { drive, stripe, index });
        }
        self.read(drive, (stripe, index), BlockSelection { blocks: first_block..first_block + blocks, checked }).await
    }

    async fn read(&self, drive: DriveId, key: ChunkKey, wanted: BlockSelection) -> Result<Blocks, ChunkError> {
        let slot = self.slot(drive)?;
        let was_closed = slot.drive.is_closed();
        let read = slot.drive.get(key, wanted).await;
        let is_lost = match &read {
            Err(ChunkError::Corrupt { .. } | ChunkError::Failed { .. }) => !was_closed,
            Err(ChunkError::NotFound { .. }) => self.should_have(drive, key),
            _ => false,
        };
        if is_lost {
            self.unreported.borrow_mut().insert((drive, key));
        }
        read
    }

    /// Erases chunks.
    pub async fn delete(self: Rc<Self>, drive: DriveId, keys: Vec<ChunkKey>) -> bool {
        let Ok(slot) = self.slot(drive) else { return false };
        // The erasure counts even if the reply is lost.
        self.world.oracle.borrow_mut().erases(drive, &keys);
        slot.drive.delete(keys).await.is_ok()
    }

    /// Lists a drive's intact chunks after `after`, and whether that is the end.
    pub async fn list(
        self: Rc<Self>,
        drive: DriveId,
        epoch: Epoch,
        after: Option<ChunkKey>,
    ) -> Option<(Vec<ChunkKey>, bool)> {
        let slot = self.slot(drive).ok()?;
        let _stays = self.enter(&slot, epoch).await;
        slot.drive.list(after, LISTED, true)
    }

    fn stats(&self) -> Vec<DriveStats> {
        self.slots.borrow().values().map(|slot| slot.drive.stats()).collect()
    }

    pub fn led(&self) -> Vec<ShardId> {
        self.world.shard_ids().filter(|shard| self.world.leads(self.id, *shard).is_some()).collect()
    }

    /// Sends heartbeats and fetches newer maps.
    async fn beat(self: Rc<Self>) {
        loop {
            self.world.tasks.sleep(BEAT_NS).await;
            let led = self.led();
            let rebuilds = self.progress.borrow().values().filter(|slot| led.contains(&slot.shard)).cloned().collect();
            let lacking =
                self.lacking.borrow().iter().filter(|(id, _)| led.contains(id)).map(|(id, n)| (*id, *n)).collect();
            let known = self.map().epoch;
            let second = self.world.tasks.now() / SECOND_NS;
            let flushes = self.world.replicas().filter(|_| self.world.profile.compares);
            let beat = Heartbeat {
                host: self.id,
                epoch: known,
                drives: self.stats(),
                sessions: Vec::new(),
                replicas: self.world.replica_status(self.id),
                flush_us: flushes.map_or(0, |replicas| replicas.flush_us(self.id, second)),
                answers_us: self.pulse.borrow().answers_us(second),
                rebuilds,
                lacking,
            };
            let node = Node::Host(self.id);
            let answer = self.world.call_group(node, ClusterRequest::Heartbeat(beat)).await;
            let Some(ClusterReply::Heartbeat { epoch, unwanted, .. }) = answer else { continue };
            self.world.drop_replicas(self.id, unwanted);
            if epoch > known
                && let Some(ClusterReply::Map(Some(map))) =
                    self.world.call_group(node, ClusterRequest::CurrentMap).await
            {
                self.learn(Rc::new(*map));
            }
        }
    }

    /// Measures other hosts' latency with probes. Production derives it from Raft traffic.
    async fn probe_peers(self: Rc<Self>) {
        loop {
            self.world.tasks.sleep(BEAT_NS).await;
            for other in self.map().hosts.iter().map(|host| host.id).filter(|host| *host != self.id) {
                self.world.tasks.spawn(self.life, self.clone().probe_latency(other));
            }
        }
    }

    async fn probe_latency(self: Rc<Self>, other: HostId) {
        let tasks = &self.world.tasks;
        let begun = tasks.now();
        let answer = self.world.call(Node::Host(self.id), other, ANSWER_NS, |_| async {}).await;
        let (second, took) = (tasks.now() / SECOND_NS, Duration::from_nanos(tasks.now() - begun));
        let mut pulse = self.pulse.borrow_mut();
        match answer {
            Some(()) => pulse.answered(second, other, took),
            None => pulse.unanswered(second, other, (took >= Duration::from_nanos(ANSWER_NS)).then_some(took)),
        }
    }

    pub fn learn(self: &Rc<Self>, map: Rc<ClusterMap>) {
        if map.epoch > self.map().epoch {
            self.world.store_map(self.id, &map);
            *self.map.borrow_mut() = map;
            self.open_drives();
        }
    }

    /// Reports lost chunks to their shards.
    async fn report_damage(self: Rc<Self>) {
        loop {
            self.world.tasks.sleep(CHECK_INTERVAL_NS).await;
            let mut by_shard: BTreeMap<(ShardId, DriveId), Vec<ChunkKey>> = BTreeMap::new();
            for (drive, key) in self.unreported.borrow().iter() {
                by_shard.entry((key.0.shard(), *drive)).or_default().push(*key);
            }
            for ((shard, drive), chunks) in by_shard {
                if self.report_lost(shard, drive, chunks.clone()).await.is_some() {
                    let mut unreported = self.unreported.borrow_mut();
                    unreported.retain(|(of, key)| *of != drive || !chunks.contains(key));
                }
            }
        }
    }

    /// Reports a drive's lost chunks to a shard, and returns those that the shard relied on and will rebuild.
    async fn report_lost(&self, shard: ShardId, drive: DriveId, chunks: Vec<ChunkKey>) -> Option<Vec<ChunkKey>> {
        let tell = move |host: Rc<Host>| async move {
            let map = host.map();
            let mut chunks = chunks;
            chunks.retain(|(stripe, index)| {
                map.group(stripe.pg()).is_some_and(|group| group.drives.get(usize::from(*index)) == Some(&drive))
            });
            let counted =
                |shard: &super::metadata::AnyShard| shard.counted_present(drive, &chunks).expect("store failed");
            let lost = host.world.read_led(host.id, shard, counted)?;
            if !lost.is_empty() {
                let chunks = lost.iter().map(|(stripe, index)| (*stripe, *index, drive)).collect();
                let told = host.world.submit(host.id, shard, Input::Lost { chunks }).await;
                if told != forebay_wire::meta::MetaReply::Done {
                    return None;
                }
            }
            Some(lost)
        };
        self.world.call_leader(Node::Host(self.id), shard, tell).await?
    }

    /// Erases the unreferenced stripes of shards that this host leads.
    async fn collect_garbage(self: Rc<Self>) {
        let mut partly: BTreeMap<StripeId, BTreeSet<(u8, DriveId)>> = BTreeMap::new();
        loop {
            self.world.tasks.sleep(CHECK_INTERVAL_NS).await;
            for shard in self.led() {
                let now = self.world.wall_of(self.id);
                let garbage = |shard: &super::metadata::AnyShard| shard.garbage(now, 64).expect("store failed");
                let Some(stripes) = self.world.read_led(self.id, shard, garbage) else { continue };
                let done = self.erase(&stripes, &mut partly).await;
                if !done.is_empty() {
                    self.world.submit(self.id, shard, Input::Erased { stripes: done }).await;
                }
            }
        }
    }

    /// Erases the reachable chunks, and returns the stripes that are now fully erased.
    async fn erase(
        &self,
        stripes: &[StripeId],
        partly: &mut BTreeMap<StripeId, BTreeSet<(u8, DriveId)>>,
    ) -> Vec<StripeId> {
        let map = self.map();
        let mut by_drive: BTreeMap<DriveId, Vec<ChunkKey>> = BTreeMap::new();
        for stripe in stripes {
            let Some(group) = map.group(stripe.pg()) else { continue };
            for index in 0..group.drives.len() as u8 {
                for drive in group.holders(index) {
                    let done = partly.get(stripe).is_some_and(|done| done.contains(&(index, drive)));
                    if map.drive(drive).is_none() {
                        partly.entry(*stripe).or_default().insert((index, drive));
                    } else if !done && map.drive_is_up(drive) {
                        by_drive.entry(drive).or_default().push((*stripe, index));
                    }
                }
            }
        }
        for (drive, chunks) in by_drive {
            let Some(host) = map.drive(drive).map(|entry| entry.host) else { continue };
            let keys = chunks.clone();
            let erased = self
                .world
                .call(Node::Host(self.id), host, 10_000 * MS, |host| async move { host.delete(drive, keys).await });
            if erased.await == Some(true) {
                for (stripe, index) in chunks {
                    partly.entry(stripe).or_default().insert((index, drive));
                }
            }
        }
        let whole = |stripe: &&StripeId| {
            let Some(group) = map.group(stripe.pg()) else { return false };
            let mut slots = (0..).zip(&group.drives);
            partly.get(stripe).is_some_and(|done| slots.all(|(index, drive)| done.contains(&(index, *drive))))
        };
        let done: Vec<StripeId> = stripes.iter().filter(whole).copied().collect();
        done.iter().for_each(|stripe| drop(partly.remove(stripe)));
        done
    }

    /// Erases chunks of slots that have moved away and of stripes that no longer exist.
    async fn reconcile(self: Rc<Self>) {
        let (mut done, mut asked): (Option<Rc<ClusterMap>>, Option<u64>) = (None, None);
        let stored = self.map();
        loop {
            self.world.tasks.sleep(CHECK_INTERVAL_NS).await;
            let (known, now) = (self.map(), self.world.tasks.now());
            let ask = asked.is_none_or(|at| now >= at + RECHECK_NS);
            if !ask && done.as_ref().is_some_and(|done| done.epoch == known.epoch) {
                continue;
            }
            let map = match self.world.bug {
                Some(InjectedBug::ErasesByOldMaps) => stored.clone(),
                _ => match self.world.call_group(Node::Host(self.id), ClusterRequest::CurrentMap).await {
                    Some(ClusterReply::Map(Some(map))) => Rc::new(*map),
                    _ => continue,
                },
            };
            let mut complete = true;
            let drives: Vec<DriveId> = self.slots.borrow().keys().copied().collect();
            for drive in drives {
                complete &= self.reconcile_drive(&map, drive, ask).await;
            }
            if complete {
                done = Some(map);
                asked = if ask { Some(now) } else { asked };
            }
        }
    }

    async fn reconcile_drive(&self, map: &ClusterMap, drive: DriveId, ask: bool) -> bool {
        let (mut after, mut complete) = (None, true);
        loop {
            let Ok(slot) = self.slot(drive) else { return true };
            let Some((chunks, end)) = slot.drive.list(after, LISTED, false) else { return false };
            let Some(&last) = chunks.last() else { return complete };
            let stale = |(stripe, index): &&ChunkKey| {
                map.group(stripe.pg()).is_some_and(|group| !group.holders(*index).any(|holder| holder == drive))
            };
            let (stale, kept): (Vec<ChunkKey>, Vec<ChunkKey>) = chunks.iter().partition(stale);
            if !stale.is_empty() {
                let _alone = self.enter_alone(&slot).await;
                if slot.gate.seen.get() > map.epoch.0 && self.world.bug != Some(InjectedBug::ErasesByOldMaps) {
                    complete = false;
                } else {
                    self.world.oracle.borrow_mut().erases(drive, &stale);
                    complete &= slot.drive.delete(stale).await.is_ok();
                }
            }
            if ask {
                complete &= self.erase_gone(&slot, kept).await;
            }
            if end {
                return complete;
            }
            after = Some(last);
        }
    }

    /// Erases chunks of stripes that no longer exist. Returns whether all shards replied.
    async fn erase_gone(&self, slot: &Rc<Slot>, chunks: Vec<ChunkKey>) -> bool {
        let mut of_shard: BTreeMap<ShardId, Vec<ChunkKey>> = BTreeMap::new();
        chunks.into_iter().for_each(|key| of_shard.entry(key.0.shard()).or_default().push(key));
        let mut complete = true;
        for (shard, mut chunks) in of_shard {
            let stripes: Vec<StripeId> = chunks.iter().map(|(stripe, _)| *stripe).collect();
            let gone = move |host: Rc<Host>| async move {
                host.world.read_led(host.id, shard, |shard| {
                    let unknown = shard.without_record(&stripes).expect("store failed");
                    shard.export().retain_unreferenced(unknown).expect("store failed")
                })
            };
            let Some(Some(gone)) = self.world.call_leader(Node::Host(self.id), shard, gone).await else {
                complete = false;
                continue;
            };
            chunks.retain(|(stripe, _)| gone.contains(stripe));
            if !chunks.is_empty() {
                self.world.oracle.borrow_mut().erases(slot.drive.id, &chunks);
                complete &= slot.drive.delete(chunks).await.is_ok();
            }
        }
        complete
    }

    /// Scrubs the host's drives repeatedly.
    async fn scrub(self: Rc<Self>) {
        if !self.world.profile.scrubs {
            return;
        }
        loop {
            self.world.tasks.sleep(SCRUB_EVERY_NS).await;
            let map = self.map();
            let mut found = Vec::new();
            for drive in map.drives.iter().filter(|drive| drive.host == self.id).map(|drive| drive.id) {
                for group in &map.groups {
                    for (index, holder) in (0_u8..).zip(&group.drives) {
                        if *holder == drive && group.moving(index).is_none() {
                            for shard in self.world.shard_ids() {
                                found.extend(self.scrub_slot(drive, group.id, index, shard).await);
                            }
                        }
                    }
                }
            }
            let ended = self.scrubs.borrow().0 + 1;
            *self.scrubs.borrow_mut() = (ended, found);
        }
    }

    /// Scrubs one shard's chunks in a slot, and describes any problem.
    async fn scrub_slot(&self, drive: DriveId, pg: PgId, index: u8, shard: ShardId) -> Option<String> {
        let live = move |host: Rc<Host>| async move {
            let all =
                |shard: &super::metadata::AnyShard| shard.stripes_of(pg, None, usize::MAX).expect("store failed").0;
            host.world.read_led(host.id, shard, all)
        };
        let Some(Some(stripes)) = self.world.call_leader(Node::Host(self.id), shard, live).await else {
            return Some(format!("{shard} does not say what is in use"));
        };
        let mut lost = Vec::new();
        for facts in stripes.iter().filter(|facts| facts.missing_chunks().all(|missing| missing != index)) {
            let key = (facts.stripe, index);
            match self.read(drive, key, BlockSelection::all_of(facts.chunk_bytes)).await {
                Ok((payload, crcs)) => assert!(crc::verify(&payload, &crcs).is_ok(), "a drive checks what it reads"),
                Err(_) => lost.push(key),
            }
        }
        if lost.is_empty() {
            return None;
        }
        let told = self.report_lost(shard, drive, lost.clone()).await;
        told.is_none_or(|lost| !lost.is_empty()).then(|| format!("{drive} has lost {lost:?}"))
    }

    /// Ticks the cluster group while this host leads it.
    async fn run_group(self: Rc<Self>) {
        let mut looked = self.world.tasks.now();
        loop {
            self.world.tasks.sleep(BEAT_NS).await;
            let since_ms = (self.world.tasks.now() - looked) / MS;
            looked = self.world.tasks.now();
            self.world.tick_group(self.id, since_ms).await;
        }
    }
}
