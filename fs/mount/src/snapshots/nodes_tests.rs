use std::collections::BTreeSet;

use super::*;

const FIRST: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 1);
const SECOND: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 2);

#[test]
fn a_node_lasts_until_its_last_lookup_is_forgotten() {
    let (mut nodes, key) = (Nodes::new(), (FIRST, InodeId::ROOT));
    let node = nodes.look_up(key, "first");
    assert!(is_snapshot_node(node) && node != DIRECTORY_NODE);
    assert_eq!([nodes.look_up(key, "later"), nodes.look_up(key, "later")], [node, node]);
    assert_ne!(nodes.look_up((SECOND, InodeId::ROOT), "other"), node);
    assert_eq!(nodes.forget(node, 2), None);
    assert_eq!((nodes.get(node), nodes.find(key)), (Some(&"first"), Some(&"first")));
    assert_eq!(nodes.forget(node, 1), Some("first"));
    assert_eq!((nodes.get(node), nodes.find(key)), (None, None));
    assert_eq!(nodes.forget(node, 1), None);
}

#[test]
fn a_node_id_names_its_inode_on_every_mount_or_is_never_reused() {
    let (key, mut nodes) = ((SECOND, InodeId((1 << 40) - 1)), Nodes::new());
    let node = nodes.look_up(key, ());
    assert_eq!((key_of(node), Nodes::new().look_up(key, ())), (Some(key), node));
    for too_large in [(FIRST, InodeId(1 << 40)), (FsId(FsId::FIRST_SNAPSHOT.0 + (1 << 22)), InodeId::ROOT)] {
        let counted = nodes.look_up(too_large, ());
        nodes.forget(counted, 1);
        assert!(key_of(counted).is_none() && nodes.look_up(too_large, ()) != counted);
    }
    assert_eq!(key_of(DIRECTORY_NODE), None);
}

#[test]
fn inode_numbers_differ_between_snapshots_and_from_live_ones() {
    let (mut numbers, mut locked) = (BTreeSet::from([DIRECTORY_NODE.0]), BTreeSet::new());
    for snapshot in FIRST.0..FIRST.0 + 100 {
        for ino in 1..1000 {
            let number = shown_number(FsId(snapshot), InodeId(ino));
            assert!(is_snapshot_node(NodeId(number)) && numbers.insert(number), "{snapshot} {ino}");
            let lock = lock_number(FsId(snapshot), InodeId(ino));
            assert!(is_snapshot_node(NodeId(lock.0)) && lock.shard() == InodeId(ino).shard() && locked.insert(lock));
        }
    }
}
