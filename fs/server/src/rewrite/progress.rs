//! The progress of a host's rewrites, and the rate limit that they share with defragmentation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_cluster::Throttle;
use forebay_cluster::placement::groups_for_rewrites;
use forebay_meta::ERASE_GRACE_SECS;
use forebay_types::{Geometry, HostId, PgId, ShardId, StripeId};
use forebay_wire::map::{ClusterMap, DriveClass};
use forebay_wire::stats;

use super::plan::{Batch, Left, Reason};
use crate::host::Member;

/// The time after which an emptied stripe is off the drives.
const ERASED_AFTER: Duration = Duration::from_secs(ERASE_GRACE_SECS as u64 + 5);
/// Rewrites count as stalled when they have only failed for this long.
const STALLED_AFTER: Duration = Duration::from_secs(600);

pub(crate) struct Rewrites {
    state: Mutex<State>,
}

struct State {
    left: BTreeMap<ShardId, Left>,
    /// The bytes that running moves between the classes of drives have left.
    moving_bytes: u64,
    /// When each recent batch ended, and its bytes.
    recent: VecDeque<(Instant, u64)>,
    /// The stripes that were emptied for writers, and when.
    hastened: VecDeque<(Instant, StripeId)>,
    /// Since when no batch has succeeded.
    failing_since: Option<Instant>,
    throttle: Throttle,
    /// Counts the new stripes, to take the groups in turn.
    turn: usize,
}

impl State {
    fn recent_bytes(&mut self) -> u64 {
        while self.recent.pop_front_if(|(at, _)| at.elapsed() > ERASED_AFTER).is_some() {}
        self.recent.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl Rewrites {
    pub fn new(host: HostId, map: &ClusterMap) -> Self {
        let (throttle, turn) = (Throttle::new(map.settings.pack_bytes_per_sec), host.0 as usize * 7);
        let (left, recent, hastened) = Default::default();
        let state = State { left, moving_bytes: 0, recent, hastened, failing_since: None, throttle, turn };
        Self { state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The host's counters.
    pub fn counts(&self) -> [(&'static str, u64); 6] {
        let mut state = self.state();
        let Left { bytes } = state.left.values().fold(Left::default(), |sum, left| sum.plus(*left));
        if bytes == [0; 3] {
            state.failing_since = None;
        }
        let recent_bytes = state.recent_bytes();
        let seconds = state.recent.front().map_or(0, |(first, _)| first.elapsed().as_secs()) + 1;
        [
            (stats::REWRITE_SPARSE_BYTES, bytes[Reason::Sparse as usize]),
            (stats::REWRITE_CODE_BYTES, bytes[Reason::Code as usize]),
            (stats::REWRITE_PLACEMENT_BYTES, bytes[Reason::Placement as usize]),
            (stats::REWRITE_CLASS_BYTES, state.moving_bytes),
            (stats::REWRITE_BYTES_PER_SEC, recent_bytes / seconds),
            (stats::REWRITE_STALLED, state.failing_since.is_some_and(|since| since.elapsed() > STALLED_AFTER).into()),
        ]
    }

    /// The stripes of a shard that are to be erased as soon as they are garbage.
    pub fn hastened(&self, shard: ShardId) -> BTreeSet<StripeId> {
        let hastened = &mut self.state().hastened;
        while hastened.pop_front_if(|(at, _)| at.elapsed() > ERASED_AFTER).is_some() {}
        hastened.iter().map(|(_, stripe)| *stripe).filter(|stripe| stripe.shard() == shard).collect()
    }

    pub(super) fn hasten(&self, stripes: impl Iterator<Item = StripeId>) {
        self.state().hastened.extend(stripes.map(|stripe| (Instant::now(), stripe)));
    }

    /// Records the latency of a read, which shows how busy the drives are.
    pub fn note_latency(&self, latency: Duration) {
        self.state().throttle.took(latency.as_micros() as u64);
    }

    pub(super) fn keep_shards(&self, led: &[ShardId]) {
        self.state().left.retain(|shard, _| led.contains(shard));
    }

    /// Records what the stripes' records show to be due. They do not show what is sparse.
    pub(super) fn set_counted(&self, shard: ShardId, mut due: Left) {
        let mut state = self.state();
        let known = state.left.entry(shard).or_default();
        due.bytes[Reason::Sparse as usize] = known.bytes[Reason::Sparse as usize];
        *known = due;
    }

    pub(super) fn set_left(&self, shard: ShardId, left: Left) {
        self.state().left.insert(shard, left);
    }

    pub(super) fn note_moved(&self, shard: ShardId, batch: &Batch) {
        let mut state = self.state();
        state.left.entry(shard).or_default().subtract(batch.reason, batch.bytes());
        state.recent_bytes();
        state.recent.push_back((Instant::now(), batch.bytes()));
        state.failing_since = None;
    }

    /// Shows the bytes of a move between the classes of drives as left, until the result is dropped.
    pub(super) fn moving(&self, left_bytes: u64) -> Moving<'_> {
        self.state().moving_bytes += left_bytes;
        Moving { rewrites: self, left_bytes }
    }

    /// Returns whether this is the first failure since a success.
    pub(super) fn note_failure(&self) -> bool {
        let mut state = self.state();
        let is_first = state.failing_since.is_none();
        state.failing_since.get_or_insert_with(Instant::now);
        is_first
    }

    /// The bytes that are on the drives twice, because their old stripes are not erased yet.
    pub(super) fn unerased_bytes(&self) -> u64 {
        self.state().recent_bytes()
    }

    /// The next group of a class that takes new stripes, if those still have this code.
    pub(super) fn next_group(&self, map: &ClusterMap, class: DriveClass, geometry: Geometry) -> Option<PgId> {
        let mut writable = groups_for_rewrites(map, class);
        writable.retain(|group| group.geometry == geometry);
        let mut state = self.state();
        state.turn += 1;
        state.turn.checked_rem(writable.len()).map(|at| writable[at].id)
    }
}

/// The share of one move in the host's progress.
pub(super) struct Moving<'a> {
    rewrites: &'a Rewrites,
    left_bytes: u64,
}

impl Moving<'_> {
    pub fn note_moved(&mut self, bytes: u64) {
        let mut state = self.rewrites.state();
        (self.left_bytes, state.moving_bytes) = (self.left_bytes - bytes, state.moving_bytes - bytes);
        state.recent_bytes();
        state.recent.push_back((Instant::now(), bytes));
    }
}

impl Drop for Moving<'_> {
    fn drop(&mut self) {
        self.rewrites.state().moving_bytes -= self.left_bytes;
    }
}

impl Member {
    /// Waits until the rate limit allows rewriting `bytes`. Urgent work does not give way to clients, who wait for it.
    pub(crate) async fn wait_for_pack_rate(&self, bytes: u64, is_urgent: bool) {
        let load = if is_urgent { 0.0 } else { self.client_load() };
        let wait_ms = {
            let throttle = &mut self.rewrites.state().throttle;
            throttle.set_budget(self.map.get().settings.pack_bytes_per_sec);
            throttle.take_beside(self.clock.millis(), bytes, load)
        };
        // This sleep is the rate limit, so there is no event to wait for.
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
}
