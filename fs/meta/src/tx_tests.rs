use std::collections::BTreeMap;

use forebay_env::{Durability, Kv, MemoryKv};
use proptest::prelude::*;

use super::*;
use crate::key::StatePrefix;

fn key(n: u8) -> Key {
    [b'k', n][..].into()
}

proptest! {
    #[test]
    fn reads_see_buffered_writes(
        stored in proptest::collection::vec(0u8..20, 0..20),
        written in proptest::collection::vec((0u8..20, any::<bool>()), 0..20),
        from in 0u8..20, to in 0u8..22, limit in 1usize..8,
        known in proptest::option::of((0u8..20, 0u8..22, 0usize..12)),
    ) {
        let kv = MemoryKv::new();
        let mut want = BTreeMap::new();
        let mut batch = Batch::default();
        for n in stored {
            batch.put(key(n), vec![n]);
            want.insert(key(n), vec![n]);
        }
        kv.write(batch, Durability::Buffered).unwrap();
        let mut tx = Tx::new(&kv, Keys(StatePrefix::M, ShardId(0)), 1, Timestamp::default());
        if let Some((from, to, most)) = known {
            tx.expect((key(from), key(to)), most).unwrap();
        }
        for (n, keep) in written {
            if keep {
                tx.put_raw(key(n), vec![n, n]);
                want.insert(key(n), vec![n, n]);
            } else {
                tx.delete(key(n));
                want.remove(&key(n));
            }
        }
        let range = (key(from), key(to));
        let within: Vec<Pair> =
            want.iter().filter(|(k, _)| **k >= range.0 && **k < range.1).map(|(k, v)| (k.clone(), v.clone())).collect();
        prop_assert_eq!(tx.scan(&range, limit).unwrap(), within.iter().take(limit).cloned().collect::<Vec<_>>());
        prop_assert_eq!(tx.last(&range).unwrap(), within.last().cloned());
        for n in 0..22 {
            prop_assert_eq!(tx.get_raw(&key(n)).unwrap(), want.get(&key(n)).cloned());
        }
    }
}

#[test]
fn prefetched_empty_range_still_sees_buffered_writes() {
    let kv = MemoryKv::new();
    let keys = Keys(StatePrefix::FIRST, ShardId(0));
    let (fs, dir) = (FsId(1), InodeId::new(ShardId(0), 7));
    let mut batch = Batch::default();
    batch.put(keys.dentry(fs, dir, b"there"), vec![1]);
    kv.write(batch, Durability::Buffered).unwrap();
    let mut tx = Tx::new(&kv, keys, 1, Timestamp::default());
    tx.expect(keys.of_fs(b'N', fs), 0).unwrap();
    tx.expect(keys.of_fs(b'D', fs), 0).unwrap();
    assert_eq!(tx.known.iter().map(|known| &known.range).collect::<Vec<_>>(), [&keys.of_fs(b'N', fs)]);
    assert_eq!(tx.get_raw(&keys.dentry(fs, dir, b"there")).unwrap(), Some(vec![1]));
    let held = keys.intent(fs, dir, b"there");
    assert_eq!(tx.get_raw(&held).unwrap(), None);
    tx.put_raw(held.clone(), vec![2]);
    assert_eq!(tx.get_raw(&held).unwrap(), Some(vec![2]));
}
