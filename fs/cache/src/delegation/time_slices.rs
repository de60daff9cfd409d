//! Time slices (*turns*) for a directory in which several clients work.
//!
//! A client whose new delegation is revoked keeps working in the directory briefly. A client that lost a directory
//! while working in it requests the delegation again before any other RPC there, because each RPC would revoke it from
//! the current holder.

use std::collections::BTreeMap;

use forebay_types::InodeId;
use forebay_wire::meta::{CachedEntries, ReadOp};

use super::{AGAIN_WITHIN_NS, DelegationCache, Nanos};

/// The length of a time slice, and so the longest that other clients wait.
const TIME_SLICE_NS: Nanos = 50_000_000;
/// A slice ends early after this long without a change.
const IDLE_NS: Nanos = 5_000_000;
/// Maximum number of directories tracked.
const MAX_ENTRIES: usize = 1024;

/// When directories were delegated and revoked.
#[derive(Default, Debug)]
pub(super) struct TimeSlices {
    /// When each directory was delegated.
    begun: BTreeMap<InodeId, Nanos>,
    /// When each directory was revoked, if it was in active use.
    taken: BTreeMap<InodeId, Nanos>,
}

impl TimeSlices {
    /// Records the start of a delegation.
    pub(super) fn begin(&mut self, dir: InodeId, now: Nanos) {
        if self.begun.len() >= MAX_ENTRIES {
            self.begun.retain(|_, at| now < *at + TIME_SLICE_NS);
        }
        self.begun.insert(dir, now);
    }

    /// Whether a directory was revoked while in active use.
    pub(super) fn was_revoked_in_use(&self, dir: InodeId) -> bool {
        self.taken.contains_key(&dir)
    }
}

impl DelegationCache {
    /// Nanoseconds since the last change of a delegated directory.
    fn rest(&self, dir: InodeId, now: Nanos) -> Option<Nanos> {
        let shard = self.shards.get(&dir.shard())?;
        let changed = shard.mirror.attr(dir)?.mtime;
        Some((shard.now(now).as_nanos() - changed.as_nanos()).max(0) as Nanos)
    }

    /// Until when to delay a revocation, because the directory was just delegated and is in active use. Call again at
    /// that time.
    pub fn time_slice_end(&self, dir: InodeId, now: Nanos) -> Option<Nanos> {
        let begun = *self.time_slices.begun.get(&dir)?;
        let rest = self.rest(dir, now)?.min(now.saturating_sub(begun));
        (now < begun + TIME_SLICE_NS && rest < IDLE_NS).then(|| (begun + TIME_SLICE_NS).min(now + IDLE_NS - rest))
    }

    /// Describes the entries still cached from a revoked directory, for the next delegation request.
    pub fn known_names(&self, dir: InodeId) -> Option<CachedEntries> {
        self.shards.get(&dir.shard())?.mirror.known_names(dir)
    }

    /// Ends the time slice of a delegated directory that is about to be released.
    pub(super) fn end_time_slice(&mut self, dir: InodeId, now: Nanos) {
        if !self.has_directory(dir) {
            return;
        }
        self.time_slices.begun.remove(&dir);
        if self.time_slices.taken.len() >= MAX_ENTRIES {
            self.time_slices.taken.retain(|_, at| now < *at + AGAIN_WITHIN_NS);
        }
        self.time_slices.taken.remove(&dir);
        if self.rest(dir, now).is_some_and(|rest| rest < AGAIN_WITHIN_NS) {
            self.time_slices.taken.insert(dir, now);
        }
    }

    /// The directory whose delegation should be requested before a read, because this client shares it in time slices.
    pub fn awaits_time_slice(&self, op: &ReadOp, now: Nanos) -> Option<InodeId> {
        let (ReadOp::Lookup { parent: dir, .. } | ReadOp::GetAttr { ino: dir }) = op else { return None };
        let taken = self.time_slices.taken.get(dir)?;
        let is_refused = self.refused.get(dir).is_some_and(|until| *until > now);
        let may = now < taken + AGAIN_WITHIN_NS && !is_refused && self.is_quiet(*dir, now);
        (may && !self.has_directory(*dir) && !self.is_gone(*dir)).then_some(*dir)
    }
}
