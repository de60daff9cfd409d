//! Counts the data that only one snapshot holds.

use std::collections::BTreeMap;

use forebay_types::{FsId, Location, StripeId};
use forebay_wire::meta::{HeldSpace, SnapshotReply};

use super::versions;
use crate::error::Fault;
use crate::record::{ExtentRecord, decode};
use crate::tx::Tx;

/// The extents whose versions one reply covers.
const PAGE_ROWS: usize = 4096;

/// Serves [`SnapshotRead::Space`](forebay_wire::meta::SnapshotRead::Space).
pub(super) fn page(tx: &Tx<'_>, fs: FsId, from: &[u8]) -> Result<SnapshotReply, Fault> {
    let Some(state) = tx.snapshots.state(fs) else { return Ok(SnapshotReply::Space { held: Vec::new(), next: None }) };
    let mut sums: BTreeMap<(FsId, Option<StripeId>), u64> = BTreeMap::new();
    let next = versions::walk(tx.store(), &versions::range_from(tx.keys, b'E', fs, from), PAGE_ROWS, |version| {
        let ([only], Some(value)) = (state.cuts_between(version.after, version.until), version.value) else { return };
        // An unreadable version is left to fsck.
        let Ok(ExtentRecord { len, location }) = decode("extent", value) else { return };
        let stripe = location.stripe().map(|at| at.stripe);
        if stripe.is_some() || matches!(location, Location::Inline(_)) {
            let sum = sums.entry((only.id, stripe)).or_default();
            *sum = sum.saturating_add(len);
        }
    })?;
    let mut held = Vec::with_capacity(sums.len());
    for ((snapshot, stripe), bytes) in sums {
        let mut space = HeldSpace { snapshot, stripe, bytes, live_bytes: 0, stripe_bytes: 0 };
        if let Some(stripe) = stripe {
            // Another shard may reference a stripe that is lent or borrowed.
            let Some(record) = tx.stripe(stripe)?.filter(|record| record.loans == 0) else { continue };
            space.live_bytes = record.live_bytes;
            space.stripe_bytes = u64::from(record.geometry.data) * u64::from(record.chunk_bytes);
        }
        held.push(space);
    }
    Ok(SnapshotReply::Space { held, next: next.map(|row| versions::cursor(&row)) })
}
