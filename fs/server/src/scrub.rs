//! Scrub: checks that every live chunk on this host's drives is present and matches its checksums.
//!
//! The shards list the live stripes of each placement group, page by page; other chunks do not matter. A corrupt or
//! missing chunk is reported to its shard at once and rebuilt ([`crate::drives::damage`]). The rate is limited by a cluster
//! setting, and reduced while drives are busy ([`Throttle`]). The host's store has the time of the last scrub, and the
//! [`position`] of a running one.
//!
//! For the shards that the host leads, it also compares the [`replicas`] and checks the [`cold`] data. The leader of shard 0
//! checks the [`uploads`].

mod cold;
pub(crate) mod position;
mod presence;
mod replicas;
mod uploads;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_cluster::{Table, Throttle};
use forebay_drive::ChunkKey;
use forebay_env::{Batch, Durability, Kv, KvError};
use forebay_mover::Stores;
use forebay_types::{DriveId, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkError, DriveStats};
use forebay_wire::details::BackgroundWork;
use forebay_wire::meta::{LiveStripe, MetaReply, StripeCall};
use forebay_wire::scrub::{Damage, DamageKind, REASONS_MAX, ScrubFindings, ScrubReport, ScrubStatus};
use forebay_wire::stats;
use tokio::sync::Notify;

use self::position::{Position, RUNNING, RunningScrub};
use crate::drives::unchecked::settled_slots;
use crate::host::Member;

pub(crate) const LAST_REPORT: Table<ScrubReport> = Table::new("report of the last scrub", b"h/scrub");
const LAST_FINDINGS: Table<ScrubFindings> = Table::new("findings of the last scrub", b"h/findings");
const KEYLESS_UPLOADS: Table<u64> = Table::new("uploads without a master key", b"h/keyless-uploads");
/// Delay in milliseconds before the very first scrub, and before repeating a scrub that skipped something.
const RETRY_DELAY_MS: u64 = 3_600_000;
/// How long to retry a shard that does not reply. Longer than an election takes.
const LEADERLESS: Duration = Duration::from_secs(10);
/// Interval between those retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks whether a scrub is due.
const INTERVAL: Duration = Duration::from_secs(60);

/// The host's scrub status, and the signal that requests a scrub.
#[derive(Default)]
pub(crate) struct Scrubs {
    status: Mutex<ScrubStatus>,
    findings: Mutex<ScrubFindings>,
    keyless_uploads: AtomicU64,
    /// Whether the requested or running scrub is to read all cold data.
    is_full: AtomicBool,
    wanted: Notify,
    /// The scrub that was running when the host stopped, until it continues.
    interrupted: Mutex<Option<RunningScrub>>,
}

impl Scrubs {
    /// Loads the last report from the host's store.
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let last = LAST_REPORT.get(kv, b"")?.map(|(report, _)| report);
        let findings = Mutex::new(LAST_FINDINGS.get(kv, b"")?.unwrap_or_default().0);
        let keyless_uploads = KEYLESS_UPLOADS.get(kv, b"")?.unwrap_or_default().0.into();
        // Without its position, the scrub starts over when it is due.
        let interrupted = RUNNING.get(kv, b"").unwrap_or_default().map(|(running, _)| running);
        let current = interrupted.as_ref().map(|running| running.report.clone());
        Ok(Self {
            status: Mutex::new(ScrubStatus { last, current, ..ScrubStatus::default() }),
            is_full: interrupted.as_ref().is_some_and(|running| running.is_full).into(),
            interrupted: Mutex::new(interrupted),
            findings,
            keyless_uploads,
            ..Self::default()
        })
    }

    /// The uploads that none of this host's master keys opened in the last scrub.
    pub fn keyless_uploads(&self) -> u64 {
        self.keyless_uploads.load(Ordering::Relaxed)
    }

    /// The host's counters for the running scrub. Its rate is the average so far, unless the limit has been lowered.
    pub fn counts(&self, drives: &[DriveStats], limit_per_sec: u64) -> [(&'static str, u64); 2] {
        let live_bytes: u64 = drives.iter().map(|drive| drive.live_bytes).sum();
        let progress = |it: &ScrubReport| (live_bytes.saturating_sub(it.bytes), it.bytes * 1000 / it.took_ms.max(1));
        let (left_bytes, bytes_per_sec) = self.status().current.as_ref().map(progress).unwrap_or_default();
        [(stats::SCRUB_LEFT_BYTES, left_bytes), (stats::SCRUB_BYTES_PER_SEC, bytes_per_sec.min(limit_per_sec))]
    }

    /// The findings of the last scrub.
    pub fn findings(&self) -> ScrubFindings {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reports damage that was found elsewhere, until the next scrub.
    pub fn adopt(&self, damage: Damage) {
        let mut findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        if findings.damage.iter().all(|known| known.kind != damage.kind) {
            findings.damage.push(damage);
        }
    }

    /// Starts a scrub that reads all cold data, or makes the running one do so from now on.
    pub fn ask_full(&self) -> ScrubStatus {
        self.is_full.store(true, Ordering::Relaxed);
        self.ask(true)
    }

    fn status(&self) -> std::sync::MutexGuard<'_, ScrubStatus> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the status. With `begin`, first starts a scrub unless one is running.
    pub fn ask(&self, begin: bool) -> ScrubStatus {
        let mut status = self.status();
        if begin && status.current.is_none() {
            status.current = Some(ScrubReport::default());
            self.wanted.notify_one();
        }
        status.clone()
    }
}

impl Member {
    /// Adds the damage that recalls have met to the findings.
    pub(crate) fn adopt_read_damage(&self) {
        if let Some(example) = self.mover.take_damage() {
            self.scrubs.adopt(Damage { kind: DamageKind::EvictedFile, count: 1, examples: vec![example] });
        }
    }
}

/// The host's background task for scrubs.
pub(crate) struct Scrubber {
    member: Arc<Member>,
    pace: Throttle,
    report: ScrubReport,
    findings: ScrubFindings,
    /// Whether the last scrub found damage that may show only when the data is read.
    had_cold_damage: bool,
    /// Whether chunks are read, or only looked for.
    verifies: bool,
    /// Whether this runs scrubs, and not the checks of single drives.
    shows_progress: bool,
    since: Instant,
    /// How long the scrub had run before `since`.
    earlier_ms: u64,
    /// The shards whose replicas and cold data this scrub checks.
    shards: Vec<ShardId>,
    /// The last part of the drives that is done, and when that was stored.
    done: Option<(Position, Instant)>,
    /// Shards that timed out in this scrub. They are skipped, to avoid waiting again for every placement group.
    silent: BTreeSet<ShardId>,
}

impl Scrubber {
    pub fn new(member: Arc<Member>) -> Self {
        let pace = Throttle::new(member.map.get().settings.scrub_bytes_per_sec);
        let (report, findings, silent) = Default::default();
        Self {
            member,
            pace,
            report,
            findings,
            had_cold_damage: false,
            verifies: true,
            shows_progress: true,
            since: Instant::now(),
            earlier_ms: 0,
            shards: Vec::new(),
            done: None,
            silent,
        }
    }

    /// Scrubs on schedule and on request.
    pub async fn run(self) {
        let presence = Self { shows_progress: false, ..Self::new(self.member.clone()) };
        tokio::join!(self.run_scrubs(), presence.check_presence());
    }

    async fn run_scrubs(mut self) {
        loop {
            if !self.is_due() {
                let _ = tokio::time::timeout(INTERVAL, self.member.scrubs.wanted.notified()).await;
            }
            if self.is_due() {
                self.scrub().await;
            }
        }
    }

    fn is_due(&self) -> bool {
        if self.member.drives.take_lost() {
            // The loss may be in the part that an interrupted scrub has read.
            self.member.scrubs.interrupted.lock().unwrap_or_else(PoisonError::into_inner).take();
            self.member.scrubs.ask(true);
        }
        let every_ms = self.member.map.get().settings.scrub_every_ms;
        let status = self.member.scrubs.status();
        if status.current.is_some() || every_ms == 0 {
            return status.current.is_some();
        }
        let since_last_ms = |last: &ScrubReport| {
            let ended_ms = last.begun_s.saturating_mul(1000).saturating_add(last.took_ms as i64);
            let since_ms = self.member.clock.wall().secs.saturating_mul(1000).saturating_sub(ended_ms);
            // Rounding explains up to a second. Beyond that the clock was set back, and may take years to catch up.
            if since_ms < -1000 { since_ms.unsigned_abs() } else { since_ms.max(0) as u64 }
        };
        match &status.last {
            None => self.member.clock.millis() >= RETRY_DELAY_MS.min(every_ms),
            Some(last) if last.left_out.is_empty() => since_last_ms(last) >= every_ms,
            Some(last) => since_last_ms(last) >= RETRY_DELAY_MS.min(every_ms),
        }
    }

    /// Starts a new scrub, and checks what comes before the drives.
    async fn begin(&mut self) {
        (self.since, self.earlier_ms, self.done) = (Instant::now(), 0, None);
        self.report = ScrubReport { begun_s: self.member.clock.wall().secs, ..ScrubReport::default() };
        self.show();
        // Read once, while the other hosts do the same, so that each shard is covered whatever the leaders do later.
        self.shards = self.member.metadata.led();
        if let lost @ 1.. = self.member.rebuilds.lost_stripes(&self.shards) {
            self.note_skipped(format!("{lost} stripes whose data is lost: 'forebay fsck FS' lists their files"));
        }
        for shard in self.shards.clone() {
            self.compare_replicas(shard).await;
        }
    }

    /// Scrubs all of the host's drives once.
    async fn scrub(&mut self) {
        self.member.adopt_read_damage();
        self.silent.clear();
        let is_cold = |kind| matches!(kind, DamageKind::EvictedFile | DamageKind::UploadedFile);
        self.had_cold_damage = self.member.scrubs.findings().damage.iter().any(|damage| is_cold(damage.kind));
        if !self.resume().await {
            self.begin().await;
        }
        let (map, me, led) = (self.member.map.get(), self.member.id, self.shards.clone());
        for drive in map.drives.iter().filter(|drive| drive.host == me) {
            self.slots(drive.id, settled_slots(&self.member.map.get(), drive.id)).await;
        }
        let name = self.member.map.get().host(self.member.id).map(|host| host.name.clone()).unwrap_or_default();
        let stores = Arc::new(Stores::on_host(self.member.client.clone(), "scrub".to_owned(), name));
        self.cold_data(&stores, &led).await;
        let keyless = if led.contains(&ShardId(0)) { self.uploads(&stores).await } else { 0 };
        stores.close().await;
        let findings = std::mem::take(&mut self.findings);
        self.show();
        let report = std::mem::take(&mut self.report);
        tracing::info!(?report, "scrub ended");
        let mut batch = Batch::default();
        RUNNING.delete(&mut batch, b"");
        LAST_REPORT.put(&mut batch, b"", &report);
        LAST_FINDINGS.put(&mut batch, b"", &findings);
        if self.member.scrubs.keyless_uploads.swap(keyless, Ordering::Relaxed) != keyless {
            KEYLESS_UPLOADS.put(&mut batch, b"", &keyless);
        }
        if let Err(error) = crate::host::store::write(&*self.member.kv, batch, Durability::Flushed) {
            tracing::warn!(%error, "cannot save the scrub time: the scrub will run again when the host restarts");
        }
        *self.member.scrubs.findings.lock().unwrap_or_else(PoisonError::into_inner) = findings;
        let mut status = self.member.scrubs.status();
        self.member.scrubs.is_full.store(false, Ordering::Relaxed);
        status.ended += 1;
        status.last = Some(report);
        status.current = None;
    }

    /// Whether cold data is read in full. Otherwise a scrub only checks that its objects exist, since stores charge for reads.
    fn reads_cold_data(&self) -> bool {
        self.had_cold_damage || self.member.scrubs.is_full.load(Ordering::Relaxed)
    }

    fn note_damage(&mut self, kind: DamageKind, what: String) {
        tracing::error!(kind = kind.code(), what, "the scrub has found damage");
        self.findings.add(kind, what);
    }

    /// Waits until the rate limit allows reading `bytes`.
    async fn throttle(&mut self, bytes: u64) {
        while self.shows_progress && self.member.is_paused(BackgroundWork::Scrub).await {
            // Nothing announces a new map.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.pace.set_budget(self.member.map.get().settings.scrub_bytes_per_sec);
        let wait_ms = self.pace.take_beside(self.member.clock.millis(), bytes, self.member.client_load());
        // This sleep is the rate limit, so there is no event to wait for.
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }

    fn show(&mut self) {
        self.report.took_ms = self.earlier_ms + self.since.elapsed().as_millis() as u64;
        if self.shows_progress {
            self.member.scrubs.status().current = Some(self.report.clone());
        }
    }

    fn note_skipped(&mut self, reason: String) {
        if self.report.left_out.len() < REASONS_MAX && !self.report.left_out.contains(&reason) {
            self.report.left_out.push(reason);
        }
    }

    async fn slots(&mut self, drive: DriveId, slots: Vec<(PgId, u8)>) {
        let map = self.member.map.get();
        for (pg, index) in slots {
            for shard in map.shards.iter().map(|shard| shard.id) {
                if self.silent.contains(&shard) || self.is_done((drive, pg, shard)) {
                    continue;
                }
                if let Err(reason) = self.group(drive, (pg, index), shard).await {
                    self.note_skipped(reason);
                }
                self.note_done((drive, pg, shard));
            }
        }
    }

    /// Scrubs a shard's chunks in one slot.
    async fn group(&mut self, drive: DriveId, (pg, index): (PgId, u8), shard: ShardId) -> Result<(), String> {
        let mut after = None;
        loop {
            let Some((stripes, next)) = self.live(shard, pg, after).await else {
                self.silent.insert(shard);
                return Err(format!("{shard} did not report which stripes are in use"));
            };
            self.page(drive, index, shard, &stripes).await?;
            after = match next {
                Some(next) => Some(next),
                None => return Ok(()),
            };
        }
    }

    /// Returns a page of a group's live stripes and the cursor for the next, or `None` if the shard has no leader for
    /// too long.
    async fn live(
        &self,
        shard: ShardId,
        pg: PgId,
        after: Option<StripeId>,
    ) -> Option<(Vec<LiveStripe>, Option<StripeId>)> {
        let until = Instant::now() + LEADERLESS;
        loop {
            match self.member.query_stripes(shard, StripeCall::Live { pg, after }).await {
                Some(MetaReply::Live { stripes, next }) => return Some((stripes, next)),
                _ if Instant::now() >= until => return None,
                // Poll, because there is no notification when the shard has a leader again.
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn page(&mut self, drive: DriveId, index: u8, shard: ShardId, stripes: &[LiveStripe]) -> Result<(), String> {
        let (Some(first), Some(last)) = (stripes.first(), stripes.last()) else { return Ok(()) };
        let held = self.held(drive, index, (first.stripe, last.stripe)).await.map_err(|error| error.to_string())?;
        let counted_present = |live: &&LiveStripe| live.missing >> index & 1 == 0;
        let (mut absent, mut damaged) = (Vec::new(), Vec::new());
        for live in stripes.iter().filter(counted_present) {
            let key = (live.stripe, index);
            self.report.chunks += 1;
            if !held.contains(&live.stripe) {
                absent.push(key);
                continue;
            }
            if !self.verifies {
                continue;
            }
            let bytes = u64::from(live.chunk_bytes);
            self.throttle(bytes).await;
            let begun = Instant::now();
            match self.member.drives.verify(drive, key, live.chunk_bytes).await {
                Ok(()) => self.pace.took(begun.elapsed().as_micros() as u64),
                // The chunk or its slot has been removed since the listing.
                Err(ChunkError::NotFound { .. }) => {}
                Err(ChunkError::Corrupt { .. } | ChunkError::Failed { .. }) => damaged.push(key),
                Err(error) => return Err(error.to_string()),
            }
            self.report.bytes += bytes;
            self.show();
        }
        let map = self.member.map.get();
        let holders = Vec::from_iter(map.group(first.stripe.pg()).into_iter().flat_map(|group| group.holders(index)));
        for &other in holders.iter().filter(|holder| **holder != drive) {
            if !absent.is_empty() {
                let held = self.member.held_by(&map, other, index, (first.stripe, last.stripe)).await?;
                absent.retain(|(stripe, _)| !held.contains(stripe));
            }
        }
        // Count only the chunks that the shard still needs: it may have deleted the stripe meanwhile.
        let lost: Vec<ChunkKey> = absent.iter().chain(&damaged).copied().collect();
        if lost.is_empty() {
            return Ok(());
        }
        let Some(lost) = self.member.report_lost(shard, *holders.first().unwrap_or(&drive), lost).await else {
            self.silent.insert(shard);
            return Err(format!("cannot report to {shard} the {} chunks that {drive} has lost", absent.len()));
        };
        if holders.len() > 1 && !absent.iter().all(|key| lost.contains(key)) {
            return Err(format!("{shard} has not recorded yet that a slot of {drive} is moving"));
        }
        absent.retain(|key| lost.contains(key));
        self.report.absent += absent.len() as u64;
        // Count all of these, because a read may already have reported some to the shard.
        self.report.damaged += damaged.len() as u64;
        if !absent.is_empty() {
            tracing::error!(%drive, %shard, chunks = absent.len(), "chunks are missing from their drive; they will be rebuilt");
        }
        Ok(())
    }

    /// Returns the stripes from `first` to `last` whose chunk `index` is on the drive.
    async fn held(
        &self,
        drive: DriveId,
        index: u8,
        (first, last): (StripeId, StripeId),
    ) -> Result<BTreeSet<StripeId>, ChunkError> {
        let mut after = Some((StripeId(first.0.saturating_sub(1)), u8::MAX));
        let mut held = BTreeSet::new();
        loop {
            let (chunks, end) = self.member.drives.held(drive, after).await?;
            held.extend(
                chunks.iter().filter(|(stripe, at)| *stripe <= last && *at == index).map(|(stripe, _)| *stripe),
            );
            match chunks.last() {
                Some(&at) if !end && at.0 <= last => after = Some(at),
                _ => return Ok(held),
            }
        }
    }
}
