//! The in-memory index of live chunks, and of dead records that are still on the device.

mod live;
mod table;

use std::collections::{BTreeMap, HashMap};

use forebay_types::{Epoch, Geometry, PgId, StripeId};

pub(crate) use self::live::{KeyList, LiveChunks};
use crate::record::BLOCK;

/// A chunk's key: its stripe and its index in the stripe.
pub type ChunkKey = (StripeId, u8);

/// A live chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) segment: u32,
    /// Offset of the header block from the segment's start, in bytes.
    pub(crate) offset: u32,
    pub(crate) payload_bytes: u32,
    pub(crate) geometry: Geometry,
    pub(crate) epoch: Epoch,
    pub(crate) fingerprint: u64,
    pub(crate) sequence: u64,
    /// The chunk was found corrupt, so a put of the same content replaces it instead of counting as a retry.
    pub(crate) corrupt: bool,
}

impl Entry {
    pub(crate) fn record_bytes(&self) -> u64 {
        BLOCK as u64 + u64::from(self.payload_bytes)
    }
}

/// A key's dead records in segments that have not been reused, and the tombstone that keeps them dead.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Dead {
    /// The segment of each such record.
    pub(crate) copies: Vec<u32>,
    /// Segment and bound of the tombstone with the highest bound.
    pub(crate) tombstone: Option<(u32, u64)>,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Index {
    pub(crate) live: LiveChunks,
    pub(crate) dead: HashMap<ChunkKey, Dead>,
}

impl Index {
    /// Recomputes the live payload bytes of each placement group.
    pub(crate) fn group_bytes(&self) -> BTreeMap<PgId, u64> {
        let mut bytes = BTreeMap::new();
        for ((stripe, _), entry) in self.live.after(None) {
            *bytes.entry(stripe.pg()).or_default() += u64::from(entry.payload_bytes);
        }
        bytes
    }
}
