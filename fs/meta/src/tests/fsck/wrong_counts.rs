//! With damaged counters, the shard keeps working and discards no referenced data, and fsck repairs the counters.

use forebay_env::Key;
use forebay_types::{InodeId, Location, SessionId, ShardId, Space};
use forebay_wire::meta::{Finding, MutateOp, Quantity};

use super::{ROOT, Tree, assert_clean, assert_repaired, tree};
use crate::Input;
use crate::record::{Counters, Inode, StripeRecord, StripeState, decode};
use crate::tests::bytes::{commit, extent, receipts, stripe_at};
use crate::tests::world::FS;

const S0: ShardId = ShardId(0);

fn remove(tree: &mut Tree, dir: InodeId, name: &str) {
    tree.world.ok(&ROOT, dir.shard(), MutateOp::Unlink { parent: dir, name: name.to_owned().into() });
    tree.world.settle();
}

fn change_inode(tree: &mut Tree, ino: InodeId, change: impl FnOnce(&mut Inode)) {
    let mut rows = tree.world.rows(ino.shard());
    rows.change(rows.keys.inode(FS, ino), change);
}

#[test]
fn low_usage_count_blocks_nothing() {
    let mut tree = tree();
    let mut rows = tree.world.rows(S0);
    rows.put(rows.keys.usage(FS), &Space::new(2, 0));
    remove(&mut tree, InodeId::ROOT, "file");
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::Usage { said: Space { inodes: 0, bytes: 0, .. }, .. }));
    tree.world.create(&ROOT, InodeId::ROOT, "file", 0o644);
    assert_clean(&mut tree.world);
}

#[test]
fn maximal_usage_count_blocks_nothing() {
    let mut tree = tree();
    let mut rows = tree.world.rows(S0);
    rows.put(rows.keys.usage(FS), &Space::new(u64::MAX, u64::MAX));
    let file = tree.world.create(&ROOT, InodeId::ROOT, "more", 0o644);
    let bytes = vec![extent(0, 3, Location::Inline("abc".into()))];
    tree.world.ok(&ROOT, S0, commit(file, bytes, Vec::new()));
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::Usage { said: Space { inodes: u64::MAX, .. }, .. }));
}

#[test]
fn file_with_low_byte_count_can_be_removed() {
    let mut tree = tree();
    let file = tree.file;
    change_inode(&mut tree, file, |inode| inode.attr.allocated_bytes = 1);
    remove(&mut tree, InodeId::ROOT, "file");
    // The removal adjusted its owners' usage by the file's wrong byte count.
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::Owner { .. }));
}

#[test]
fn directory_with_low_entry_count_allows_removals() {
    let mut tree = tree();
    let (a, sub) = (tree.a, tree.sub);
    change_inode(&mut tree, a, |inode| (inode.attr.size, inode.attr.nlink) = (0, 1));
    remove(&mut tree, a, "one");
    remove(&mut tree, sub, "leaf");
    let count = |f: &Finding| matches!(f, Finding::Count { what: Quantity::Names | Quantity::Links, .. });
    assert_repaired(&mut tree.world, count);
    tree.world.ok(&ROOT, a.shard(), MutateOp::Rmdir { parent: a, name: "sub".into(), expected: Vec::new() });
    tree.world.settle();
    assert_clean(&mut tree.world);
}

/// The one stripe that is in use.
fn stripe(tree: &mut Tree) -> (Key, forebay_types::StripeId, StripeRecord) {
    let rows = tree.world.rows(S0).all(b'S');
    let [(key, value)] = rows.as_slice() else { panic!("one stripe, not {}", rows.len()) };
    (key.clone(), crate::key::stripe_of(key), decode("stripe", value).unwrap())
}

#[test]
fn stripe_with_inconsistent_count_is_kept() {
    let mut tree = tree();
    let (key, id, _) = stripe(&mut tree);
    let other = tree.world.create(&ROOT, InodeId::ROOT, "other", 0o644);
    let bytes = vec![extent(0, 50, stripe_at(id, 200))];
    tree.world.ok(&ROOT, S0, commit(other, bytes, receipts(id, 3)));
    let mut rows = tree.world.rows(S0);
    rows.change(key, |record: &mut StripeRecord| record.live_bytes = 7);
    remove(&mut tree, InodeId::ROOT, "file");
    assert_eq!(stripe(&mut tree).2.state, StripeState::Live, "bytes of another file are in it");
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::StripeLive { said: 7, found: 50, .. }));
    remove(&mut tree, InodeId::ROOT, "other");
    assert!(matches!(stripe(&mut tree).2.state, StripeState::Garbage(_)));
    assert_clean(&mut tree.world);
}

#[test]
fn file_with_unknown_stripe_can_be_removed() {
    let mut tree = tree();
    let (key, ..) = stripe(&mut tree);
    tree.world.rows(S0).delete(key);
    remove(&mut tree, InodeId::ROOT, "file");
    assert_clean(&mut tree.world);
}

#[test]
fn transactions_finish_despite_low_count() {
    let mut tree = tree();
    let mkdir = |n: u32| MutateOp::Mkdir { parent: InodeId::ROOT, name: format!("late{n}").into(), mode: 0o755.into() };
    let mut under_way = 0;
    for n in 0..8 {
        let mutation = tree.world.mutation(SessionId(7), &ROOT, mkdir(n));
        under_way += u32::from(tree.world.submit(S0, Input::Mutate(Box::new(mutation))).is_none());
    }
    assert!(under_way > 0, "none is over two shards");
    let mut rows = tree.world.rows(S0);
    rows.change(rows.keys.counters(), |counters: &mut Counters| counters.active_txns = 0);
    tree.world.settle();
    assert_clean(&mut tree.world);
}

#[test]
fn high_transaction_count_is_repaired() {
    let mut tree = tree();
    let mut rows = tree.world.rows(S0);
    rows.change(rows.keys.counters(), |counters: &mut Counters| counters.active_txns = u32::MAX);
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::Counter { said: 0xffff_ffff, .. }));
    for n in 0..8 {
        tree.world.mkdir(&ROOT, InodeId::ROOT, &format!("late{n}"), 0o755);
    }
    tree.world.settle();
    assert_clean(&mut tree.world);
}
