//! Decides when the chunks of a garbage stripe may be erased, without trusting the wall clock.
//!
//! A garbage record holds a wall-clock deadline, which is meaningless after a clock step or under a leader with another
//! clock. Two rules replace it:
//!
//! * Readers get their grace period by the leader's monotonic clock, from when it first sees the record
//!   ([`GarbageSweep`]).
//! * Erasure begins only after the log guarantees that no commit can revive the stripe ([`Shard::plan_erasure`]).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use forebay_env::{Key, Kv};
use forebay_types::{DriveId, StripeId, Timestamp};
use forebay_wire::meta::MetaError;

use crate::data::slots;
use crate::data::stripes::ERASE_GRACE_SECS;
use crate::entry::Input;
use crate::error::Fault;
use crate::record::{StripeRecord, StripeState};
use crate::shard::Shard;
use crate::tx::Tx;
use crate::{key, session};

const GRACE_NS: u64 = ERASE_GRACE_SECS as u64 * 1_000_000_000;
/// A sweep starts over after this many pages, which bounds its memory.
const PAGES_MAX: usize = 32;

/// The grace period of a stripe whose space writers are waiting for. A late reader finds the copy of its data.
const SHORT_GRACE_NS: u64 = 500_000_000;

/// A leader's repeated walk over its shard's garbage list.
#[derive(Default, Debug)]
pub struct GarbageSweep {
    /// The first key of the next page; `None` at the start of a sweep.
    cursor: Option<Key>,
    pages: usize,
    /// When each row of the current sweep was first seen, in monotonic nanoseconds.
    current: BTreeMap<Key, u64>,
    /// The same for the previous sweep.
    previous: BTreeMap<Key, u64>,
    /// The stripes that get only a short grace period.
    pub hastened: BTreeSet<StripeId>,
}

impl GarbageSweep {
    /// Reads the next `limit` rows of the garbage list, and returns the stripes among them whose grace period has ended.
    /// Call it about once a second.
    ///
    /// `wall` only hastens stripes that were never committed. They have no readers, and may be filling the drives.
    pub fn next_page<K: Kv>(
        &mut self,
        shard: &Shard<K>,
        (now_ns, wall): (u64, Timestamp),
        limit: usize,
    ) -> Result<Vec<StripeId>, MetaError> {
        let view = shard.view(wall);
        let (start, end) = view.keys.all(b'G');
        // Installing a snapshot changes the prefix of all keys.
        let from = self.cursor.take().filter(|cursor| cursor.starts_with(&start)).unwrap_or(start);
        let page = view.scan(&(from, end), limit)?;
        self.pages += 1;
        let continues = page.len() == limit && self.pages < PAGES_MAX;
        self.cursor = page.last().filter(|_| continues).map(|(last, _)| key::after(last));
        let (_, past_deadline) = view.keys.garbage_until(wall);
        let mut due = Vec::new();
        for (row, _) in page {
            let seen_ns = self.previous.remove(&row).unwrap_or(now_ns);
            let stripe = key::stripe_of(&row);
            let grace_ns = if self.hastened.contains(&stripe) { SHORT_GRACE_NS } else { GRACE_NS };
            let has_waited = now_ns.saturating_sub(seen_ns) >= grace_ns;
            if has_waited || (row < past_deadline && garbage(&view, stripe)?.is_some_and(was_never_committed)) {
                due.push(stripe);
            }
            self.current.insert(row, seen_ns);
        }
        if self.cursor.is_none() {
            (self.previous, self.pages) = (std::mem::take(&mut self.current), 0);
        }
        Ok(due)
    }
}

impl<K: Kv> Shard<K> {
    /// Whether stripes that files referenced are about to be erased. Those that are long overdue do not count, because
    /// they wait for a drive that is down.
    pub fn frees_space(&self, wall: Timestamp) -> Result<bool, MetaError> {
        const ROWS: usize = 1024;
        let view = self.view(wall);
        let (_, from) = view.keys.garbage_until(Timestamp { secs: wall.secs - ERASE_GRACE_SECS / 2, ..wall });
        for (row, _) in view.scan(&(from, view.keys.all(b'G').1), ROWS)? {
            if garbage(&view, key::stripe_of(&row))?.is_some_and(|record| !was_never_committed(record)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The next step for garbage stripes whose grace period has ended.
#[derive(PartialEq, Eq, Debug)]
pub struct ErasurePlan {
    /// The stripes that no commit can revive. Erase their chunks, then submit [`Input::Erased`].
    pub erasable: Vec<StripeId>,
    /// The input that makes the other stripes erasable. Submit it, then plan again.
    pub fence: Option<Input>,
}

impl<K: Kv> Shard<K> {
    /// Plans the erasure of those of `stripes` that are still garbage.
    ///
    /// The fence marks all chunks as missing, so that a commit is refused as not durable and its client writes the data
    /// again. If a commit overtakes the fence, the rebuild finds the chunks in place and clears the marks.
    pub fn plan_erasure(&self, stripes: &[StripeId]) -> Result<ErasurePlan, MetaError> {
        let view = self.view(Timestamp::default());
        let (mut erasable, mut chunks, mut reassigned) = (Vec::new(), Vec::new(), BTreeMap::new());
        for &stripe in stripes {
            let Some(record) = garbage(&view, stripe)? else { continue };
            let is_present = |index: &u8| record.missing & slots::bit(*index) == 0;
            let present: Vec<u8> = (0..record.geometry.width() as u8).filter(is_present).collect();
            if present.is_empty() || was_never_committed(record) || session::load(&view, record.session)?.ended {
                erasable.push(stripe);
                continue;
            }
            let given = match reassigned.entry(stripe.pg()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(slots::given(&view, stripe.pg())?),
            };
            // The drive is compared only for a reassigned slot.
            let drive = |index: u8| given.get(&index).map_or(DriveId(0), |slot| slot.drive);
            chunks.extend(present.into_iter().map(|index| (stripe, index, drive(index))));
        }
        Ok(ErasurePlan { erasable, fence: (!chunks.is_empty()).then_some(Input::Lost { chunks }) })
    }
}

/// A stripe's record, if the stripe is garbage.
fn garbage(view: &Tx<'_>, stripe: StripeId) -> Result<Option<StripeRecord>, Fault> {
    Ok(view.stripe(stripe)?.filter(|record| matches!(record.state, StripeState::Garbage(_))))
}

fn was_never_committed(record: StripeRecord) -> bool {
    record.chunk_bytes == 0
}
