//! Straggler timeout for stripe writes.
//!
//! A stripe can be committed once a write quorum of its chunks is durable. Rebuilding the other chunks later costs more
//! than a short wait, but a hung drive must not stall every write until its host detects the failure. So after quorum
//! the writer waits up to 2 s, or 200 ms if every remaining drive also missed its previous write.
//!
//! For each stripe, call [`Stragglers::timeout`] on reaching quorum and [`Stragglers::note`] when the wait ends.

use std::collections::BTreeSet;

use forebay_types::DriveId;

/// Nanoseconds.
type Nanos = u64;

/// A loaded drive replies within this time. A slower one is treated as hung.
const TIMEOUT_NS: Nanos = 2_000_000_000;
/// Timeout for drives that missed their previous write. Without a short wait their recovery would go unnoticed.
const REPEAT_TIMEOUT_NS: Nanos = 200_000_000;

/// Tracks stragglers: drives that missed the wait after write quorum.
#[derive(Default, Debug)]
pub struct Stragglers {
    /// Drives that missed their most recent write.
    late: BTreeSet<DriveId>,
}

impl Stragglers {
    /// How long to wait for the `missing` drives after reaching quorum.
    pub fn timeout(&self, missing: &BTreeSet<DriveId>) -> Nanos {
        if missing.is_subset(&self.late) { REPEAT_TIMEOUT_NS } else { TIMEOUT_NS }
    }

    /// Records the end of a wait. Of the drives in `asked`, all but `missing` replied, successfully or not.
    pub fn note(&mut self, asked: &[DriveId], missing: &BTreeSet<DriveId>) {
        self.late.retain(|drive| !asked.contains(drive));
        self.late.extend(missing);
    }
}

#[cfg(test)]
#[path = "stragglers_tests.rs"]
mod tests;
