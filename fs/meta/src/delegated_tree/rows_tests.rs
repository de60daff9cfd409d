use forebay_env::{Batch, Durability, Kv, MemoryKv};
use forebay_types::{FileKind, ShardId};
use proptest::prelude::*;

use super::*;
use crate::key::StatePrefix;
use crate::tests::world::inode;

const KEYS: Keys = Keys(StatePrefix::FIRST, ShardId(3));
const FS: FsId = FsId(1);

fn number(n: u8) -> InodeId {
    InodeId::new(KEYS.1, u64::from(n) + 1)
}

fn numbered(n: u8) -> Inode {
    let mut inode = inode(FileKind::Regular, 0o644, 1, 1);
    inode.attr.ino = number(n);
    inode
}

/// Keys of inode records and of rows that sort before and after them, some truncated.
fn any_key() -> impl Strategy<Value = Key> {
    (0u8..12, 0u8..4, 0usize..24).prop_map(|(n, kind, len)| {
        let key = match kind {
            0 => KEYS.dentry(FS, number(n), b"name"),
            1 => KEYS.cookie(FS, number(n), 9),
            _ => KEYS.inode(FS, number(n)),
        };
        if len < 4 { key[..4 + 3 * len].into() } else { key }
    })
}

proptest! {
    #[test]
    fn places_sort_like_their_keys(
        same in proptest::collection::vec(0u8..2, 0..40),
        ends in proptest::array::uniform2(proptest::collection::vec(0u8..2, 0..4)),
    ) {
        let [one, other] = ends.map(|end| [&same[..], &end].concat());
        prop_assert_eq!(Place::of(&one).cmp(&Place::of(&other)), one.cmp(&other));
        prop_assert_eq!(Place::of(&one).key().to_vec(), one);
    }

    #[test]
    fn rows_read_like_an_encoded_store(
        written in proptest::collection::vec((0u8..12, 0u8..3, any::<bool>()), 0..40),
        from in any_key(), to in any_key(), limit in 1usize..8,
    ) {
        let (mut rows, kv) = (Rows::new(KEYS, FS), MemoryKv::new());
        for (n, kind, keep) in written {
            let (key, row) = match kind {
                0 => (KEYS.dentry(FS, number(n), b"name"), Row::Bytes(vec![n])),
                1 => (KEYS.cookie(FS, number(n), 9), Row::Bytes(vec![n, n])),
                _ => (KEYS.inode(FS, number(n)), Row::Inode(Arc::new(numbered(n)))),
            };
            let row = keep.then_some(row);
            prop_assert_eq!(Store::get(&rows, &key).unwrap(), Kv::get(&kv, &key).unwrap());
            let value = row.clone().map(Row::into_bytes);
            kv.write(Batch { writes: vec![(key.clone(), value.clone())] }, Durability::Buffered).unwrap();
            rows.write(Writes::from([(key.clone(), row)])).unwrap();
            prop_assert_eq!(Store::get(&rows, &key).unwrap(), value);
        }
        if from < to {
            prop_assert_eq!(rows.scan(&from, &to, limit).unwrap(), Kv::scan(&kv, &from, &to, limit).unwrap());
            prop_assert_eq!(rows.last(&from, &to).unwrap(), Kv::last(&kv, &from, &to).unwrap());
        }
        let all = KEYS.everything();
        for (key, _) in Kv::scan(&kv, &all.0, &all.1, usize::MAX).unwrap() {
            rows.write(Writes::from([(key, None)])).unwrap();
        }
        prop_assert_eq!(rows.bytes(), 0);
    }
}
