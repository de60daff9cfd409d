use forebay_env::{Durability, MemoryKv};
use raft::{GetEntriesContext, Storage as _};

use super::*;

const SHARD: ShardId = ShardId(3);
const FIRST: LogPosition = LogPosition { index: 10, term: 1 };

fn entry(index: u64, bytes: usize) -> Entry {
    Entry { index, term: 1 + index / 100, data: vec![index as u8; bytes], ..Entry::default() }
}

/// Builds a log of `entries`. All are in the store, and the newest are also cached.
fn log(entries: &[Entry]) -> Log<std::sync::Arc<MemoryKv>> {
    let kv = std::sync::Arc::new(MemoryKv::new());
    kv.write(Log::<std::sync::Arc<MemoryKv>>::first_batch(SHARD, FIRST), Durability::Flushed).unwrap();
    let mut log = Log::open(kv.clone(), SHARD, FIRST, ConfState::default()).unwrap();
    for some in entries.chunks(100) {
        let mut batch = Batch::default();
        log.append(&mut batch, some);
        kv.write(batch, Durability::Flushed).unwrap();
    }
    log
}

#[test]
fn cached_and_stored_entries_are_equal() {
    let all: Vec<Entry> =
        (11..11 + 2 * CACHED_ENTRIES as u64).map(|index| entry(index, (index % 7) as usize)).collect();
    let log = log(&all);
    assert!(log.recent_from(11).is_none() && log.recent_from(log.last()).is_some());
    let at = |index: u64| (index - 11) as usize;
    let in_memory = log.recent[0].index;
    for low in [11, 12, in_memory - 300, in_memory - 1, in_memory, in_memory + 1, log.last()] {
        for high in [low, low + 1, low + 400, log.last() + 1].map(|high| high.min(log.last() + 1)) {
            for max_bytes in [None, Some(0), Some(5), Some(1000)] {
                let found = log.entries(low, high, max_bytes, GetEntriesContext::empty(false)).unwrap();
                // At least one entry, then only as many as fit in `max_bytes`.
                let mut bytes = 0;
                let fits = |(n, entry): &(usize, &Entry)| {
                    bytes += entry.data.len() as u64;
                    *n == 0 || bytes <= max_bytes.unwrap_or(u64::MAX)
                };
                let expected: Vec<Entry> = all[at(low)..at(high)]
                    .iter()
                    .enumerate()
                    .take_while(fits)
                    .map(|(_, entry)| entry.clone())
                    .collect();
                assert_eq!(found, expected, "{low}..{high}, {max_bytes:?}");
            }
        }
        assert_eq!(log.term(low).unwrap(), all[at(low)].term);
    }
    assert_eq!(log.term(FIRST.index).unwrap(), FIRST.term);
    assert!(log.term(FIRST.index - 1).is_err() && log.term(log.last() + 1).is_err());
}
