//! Reads the chunk records that hosts write to their drives.

use std::collections::BTreeMap;
use std::sync::Mutex;

use forebay_drive::{Chunk, ChunkKey, Record, RecordKind};

fn header(block: &[u8]) -> Option<Chunk> {
    if let RecordKind::Chunk(chunk) = Record::decode(block).ok()?.kind { Some(chunk) } else { None }
}

pub fn record_blocks(block: &[u8]) -> Option<usize> {
    header(block).map(|chunk| 1 + chunk.crcs.len())
}

/// Fails if a chunk gets a second content. Caches and encryption rely on there being only one.
pub fn check_write(block: &[u8]) {
    static WRITTEN: Mutex<BTreeMap<ChunkKey, Vec<u32>>> = Mutex::new(BTreeMap::new());
    if let Some(Chunk { key, crcs, .. }) = header(block) {
        let mut written = forebay_simulated_os::lock(&WRITTEN);
        assert!(*written.entry(key).or_insert_with(|| crcs.clone()) == crcs, "{key:?} was written with two contents");
    }
}
