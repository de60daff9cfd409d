use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use forebay_env::MemoryKv;

use super::*;

fn batch(pairs: &[(&str, Option<&str>)]) -> Batch {
    let mut batch = Batch::default();
    for (key, value) in pairs {
        match value {
            Some(value) => batch.put(*key, *value),
            None => batch.delete(*key),
        }
    }
    batch
}

/// Checks the contract of the `Kv` trait on any implementation.
fn keeps_the_contract(kv: &dyn Kv) {
    kv.write(batch(&[("a", Some("1")), ("b", Some("2")), ("b", Some("3"))]), Durability::Buffered).unwrap();
    kv.write(batch(&[("c", Some("4")), ("a", None), ("d", Some(""))]), Durability::Flushed).unwrap();
    assert_eq!(kv.get(b"a").unwrap(), None);
    assert_eq!(kv.get(b"b").unwrap(), Some(b"3".to_vec()));
    assert_eq!(kv.get(b"d").unwrap(), Some(Vec::new()));
    let keys = |start: &[u8], end: &[u8], limit| -> Vec<u8> {
        kv.scan(start, end, limit).unwrap().into_iter().map(|(key, _)| key[0]).collect()
    };
    assert_eq!(keys(b"a", b"z", 9), b"bcd");
    assert_eq!(keys(b"b", b"d", 9), b"bc");
    assert_eq!(keys(b"b", b"z", 2), b"bc");
    assert_eq!(keys(b"z", b"a", 2), b"");
    assert_eq!(kv.last(b"a", b"d").unwrap(), Some((b"c"[..].into(), b"4".to_vec())));
    assert_eq!(kv.last(b"e", b"z").unwrap(), None);
}

#[test]
fn memory_keeps_the_contract() {
    keeps_the_contract(&MemoryKv::new());
}

#[test]
fn rocks_keeps_the_contract() {
    let dir = tempfile::tempdir().unwrap();
    keeps_the_contract(&RocksKv::open(dir.path()).unwrap());
}

#[test]
fn rocks_persists_across_reopening() {
    let dir = tempfile::tempdir().unwrap();
    RocksKv::open(dir.path()).unwrap().write(batch(&[("k", Some("v"))]), Durability::Flushed).unwrap();
    assert_eq!(RocksKv::open(dir.path()).unwrap().get(b"k").unwrap(), Some(b"v".to_vec()));
}

#[test]
fn damage_is_told_from_other_failures() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("Corruption: none");
    std::fs::write(&path, "").unwrap();
    assert!(matches!(RocksKv::open(&path), Err(OpenError::Failed { .. })));
    std::fs::remove_file(&path).unwrap();

    let kv = RocksKv::open(&path).unwrap();
    kv.write(batch(&[("k", Some("v"))]), Durability::Buffered).unwrap();
    kv.db.flush().unwrap();
    assert!(!kv.is_damaged());
    let table = path.join(kv.db.live_files().unwrap()[0].name.trim_prefix('/'));
    let table = std::fs::File::options().write(true).open(table).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&table, b"damage", 0).unwrap();
    assert!(kv.get(b"k").is_err() && kv.is_damaged());
    drop(kv);

    for current in ["MANIFEST-999999\n", "garbage"] {
        std::fs::write(path.join("CURRENT"), current).unwrap();
        assert!(matches!(RocksKv::open(&path), Err(OpenError::Damaged { .. })), "{current}");
    }
}

#[test]
fn directory_in_use_error_names_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let _first = RocksKv::open(dir.path()).unwrap();
    let Err(error) = RocksKv::open(dir.path()) else { panic!("opened twice") };
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    assert!(error.to_string().contains(dir.path().to_str().unwrap()));
}

#[test]
fn stats_count_writes() {
    let dir = tempfile::tempdir().unwrap();
    let kv = RocksKv::open(dir.path()).unwrap();
    let before = kv.stats();
    let value = vec![7; 1000];
    for n in 0..10_u8 {
        let mut batch = Batch::default();
        batch.put([n], value.as_slice());
        let durability = if n < 4 { Durability::Flushed } else { Durability::Buffered };
        kv.write(batch, durability).unwrap();
    }
    kv.write(batch(&[("gone", None)]), Durability::Buffered).unwrap();
    let stats = kv.stats();
    assert_eq!(stats.put_bytes - before.put_bytes, 10 * 1001 + 4);
    assert_eq!(stats.log_flushes - before.log_flushes, 4, "what is buffered waits for the next one");
    let logged = stats.log_bytes - before.log_bytes;
    assert!((10_014..12_000).contains(&logged), "{logged}");
    assert_eq!((stats.flush_bytes, stats.compaction_bytes), (0, 0));
    kv.db.flush().unwrap();
    assert!(kv.stats().flush_bytes > 0);
}

/// Returns the paths and inodes of the WAL files in `dir`, oldest first.
fn logs(dir: &Path) -> Vec<(PathBuf, u64)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let logs = entries.filter(|entry| entry.path().extension().is_some_and(|kind| kind == "log"));
    let mut found: Vec<(PathBuf, u64)> = logs.map(|entry| (entry.path(), entry.metadata().unwrap().ino())).collect();
    found.sort();
    found
}

/// A recycled WAL file ends with stale records. Recovery must replay neither those nor anything after a part of the log
/// that a power cut destroyed.
#[test]
fn recycled_wal_recovers_a_prefix() {
    const LARGE: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let kv = RocksKv::open(dir.path()).unwrap();
    let mut seen = BTreeMap::new();
    let mut filled = 0_u32;
    // Write until the current WAL file is a recycled one.
    loop {
        assert!(filled < 500, "no log file is used again: {seen:?}");
        let (path, inode) = logs(dir.path()).pop().unwrap();
        if *seen.entry(inode).or_insert_with(|| path.clone()) != path {
            break;
        }
        let mut batch = Batch::default();
        batch.put(*b"filled", vec![filled as u8; LARGE]);
        batch.put(*b"count", filled.to_be_bytes());
        kv.write(batch, Durability::Flushed).unwrap();
        filled += 1;
    }
    let value = |n: u32| format!("buffered {n}").into_bytes();
    for n in 0..100_u32 {
        let mut batch = Batch::default();
        batch.put(n.to_be_bytes(), value(n));
        batch.put(*b"last", n.to_be_bytes());
        kv.write(batch, Durability::Buffered).unwrap();
    }
    for lost_from in [None, Some(0), Some(57)] {
        let copy = tempfile::tempdir().unwrap();
        for entry in std::fs::read_dir(dir.path()).unwrap() {
            let entry = entry.unwrap();
            std::fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
        if let Some(lost) = lost_from {
            let (log, _) = logs(copy.path()).pop().unwrap();
            let mut bytes = std::fs::read(&log).unwrap();
            let at = bytes.windows(value(lost).len()).position(|part| part == value(lost)).unwrap();
            bytes[at] ^= 1;
            std::fs::write(&log, bytes).unwrap();
        }
        let survived = lost_from.unwrap_or(100);
        let kv = RocksKv::open(copy.path()).unwrap();
        assert_eq!(kv.get(b"count").unwrap(), Some((filled - 1).to_be_bytes().to_vec()), "it was flushed");
        assert_eq!(kv.get(b"filled").unwrap(), Some(vec![(filled - 1) as u8; LARGE]));
        assert_eq!(kv.get(b"last").unwrap(), survived.checked_sub(1).map(|last| last.to_be_bytes().to_vec()));
        for n in 0..100_u32 {
            assert_eq!(kv.get(&n.to_be_bytes()).unwrap(), (n < survived).then(|| value(n)), "{n} of {survived}");
        }
    }
}

/// A block larger than a cache shard would be read and decompressed on every scan that ends at it. This matters because
/// log entries directly follow the rows of metadata shards.
#[test]
fn large_block_after_a_scanned_range_is_cached() {
    let dir = tempfile::tempdir().unwrap();
    let kv = RocksKv::open(dir.path()).unwrap();
    let mut batch = Batch::default();
    batch.put(*b"a", *b"row");
    batch.put(*b"z", vec![7; forebay_types::limits::BODY_MAX_BYTES]);
    kv.write(batch, Durability::Buffered).unwrap();
    kv.db.flush().unwrap();
    let read_by_a_look = || {
        let before = kv.options.get_ticker_count(Ticker::BlockCacheDataMiss);
        assert_eq!(kv.scan(b"b", b"c", 1).unwrap(), []);
        kv.options.get_ticker_count(Ticker::BlockCacheDataMiss) - before
    };
    assert_eq!([read_by_a_look(), read_by_a_look()], [1, 0]);
}

#[test]
fn tables_are_compressed_and_have_the_format_that_released_programs_read() {
    let dir = tempfile::tempdir().unwrap();
    let kv = RocksKv::open(dir.path()).unwrap();
    kv.write(batch(&[("a", Some(&"1".repeat(100_000)))]), Durability::Flushed).unwrap();
    kv.db.flush().unwrap();
    let mut files = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
    let table = std::fs::read(files.find(|path| path.extension().is_some_and(|end| end == "sst")).unwrap()).unwrap();
    assert!(table.len() < 10_000, "{} bytes", table.len());
    // A table ends with its format version and a magic number of 8 bytes.
    assert_eq!(table[table.len() - 12..][..4], 7u32.to_le_bytes());
}
