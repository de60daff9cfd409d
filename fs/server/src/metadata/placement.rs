//! Places a shard's new stripes round-robin on the map's writable placement groups.

use std::sync::atomic::{AtomicUsize, Ordering};

use forebay_meta::Placement;
use forebay_types::{Geometry, LifetimeClass, PgId};
use forebay_wire::chunk::{BATCH_ALLOCATION_STRIPES, CHUNKS_PER_BATCH};
use forebay_wire::meta::MetaError;

use crate::cluster::peers::SharedMap;

/// Round robin over the writable groups of the newest map. A large allocation gets several stripes of each group in a
/// row, so that the client can send a drive their chunks in one request.
pub(crate) struct MapPlacement {
    map: SharedMap,
    turn: AtomicUsize,
}

impl MapPlacement {
    pub fn new(map: SharedMap) -> Self {
        Self { map, turn: AtomicUsize::new(0) }
    }
}

impl Placement for MapPlacement {
    fn pick(&self, count: u32, _class: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        let map = self.map.get();
        let writable: Vec<_> = map.groups.iter().filter(|group| group.writable).collect();
        if writable.is_empty() {
            return Err(MetaError::NoPlacement);
        }
        let in_a_row = if count >= BATCH_ALLOCATION_STRIPES { CHUNKS_PER_BATCH } else { 1 };
        let first = self.turn.fetch_add((count as usize).div_ceil(in_a_row), Ordering::Relaxed);
        Ok((0..count as usize)
            .map(|n| writable[first.wrapping_add(n / in_a_row) % writable.len()])
            .map(|group| (group.id, group.geometry))
            .collect())
    }
}
