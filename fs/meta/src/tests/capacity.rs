//! A filesystem's capacity, and the purge of a filesystem.

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, Errno, InodeId, Limits, Location, ObjectRef, Owner, ShardId, TierId};
use forebay_wire::meta::{Budget, MetaReply, MutateOp, QuotaChange, ReadOp, SharedBytes};

use super::bytes::{allocate, commit, extent, map, receipts, stripe_at};
use super::fsck::assert_clean;
use super::world::World;
use crate::record::{StripeRecord, StripeState, decode};

const ROOT: Cred = Cred::ROOT;

/// Sets the capacity in the two rounds that the leader of shard 0 takes.
pub(super) fn set_capacity(world: &mut World, bytes: u64) {
    let owner = Owner::FILESYSTEM;
    for shard in 0..world.hosts.len() as u16 {
        let begin = QuotaChange::Share { owner, after: 0, budget: Some(Budget::default()) };
        world.ok(&ROOT, ShardId(shard), MutateOp::Quota(begin));
    }
    world.limits.insert(owner, Limits { bytes: Some(bytes), inodes: None });
    world.share_one(owner, &[]);
}

pub(super) fn write(world: &mut World, ino: InodeId, offset: u64, len: u64) -> Option<Errno> {
    let data = Location::Inline(vec![7; len as usize].into());
    world.errno(&ROOT, ino.shard(), commit(ino, vec![extent(offset, len, data)], Vec::new()))
}

#[test]
fn capacity_counts_earlier_files_of_all_users_and_shards() {
    let mut world = World::new(3, 1);
    let files: Vec<InodeId> = (1..=4)
        .map(|uid| {
            let dir = world.mkdir(&ROOT, InodeId::ROOT, &format!("d{uid}"), 0o777);
            world.create(&Cred { uid, gid: uid, groups: Vec::new() }, dir, "f", 0o644)
        })
        .collect();
    for ino in &files[..3] {
        assert_eq!(write(&mut world, *ino, 0, 300), None);
    }
    set_capacity(&mut world, 1000);
    assert_eq!(write(&mut world, files[3], 0, 100), None);
    assert_eq!(write(&mut world, files[3], 100, 1), Some(Errno::NoSpace));
    assert_eq!(write(&mut world, files[0], 0, 300), None, "an overwrite needs no space");
    assert_clean(&mut world);
    let listed = world.read(&ROOT, ShardId(0), &ReadOp::Owners { after: None, limit: 100 });
    let Ok(MetaReply::Owners(listed)) = listed else { panic!("{listed:?}") };
    assert!(!listed.is_empty() && listed.iter().all(|(owner, _)| *owner != Owner::FILESYSTEM));
    world.limits.clear();
    world.share_one(Owner::FILESYSTEM, &[]);
    assert_eq!(write(&mut world, files[3], 100, 500), None);
    assert_clean(&mut world);
}

#[test]
fn a_recall_waits_for_budget_and_stops_at_the_capacity() {
    let mut world = World::new(3, 2);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    let object = |offset| ObjectRef { tier: TierId(1), key: "k".into(), etag: "v".into(), object_bytes: 2000, offset };
    let cold = |offset| extent(offset, 900, Location::Object(object(offset)));
    world.ok(&ROOT, ShardId(0), commit(ino, vec![cold(0), cold(900)], Vec::new()));
    set_capacity(&mut world, 1000);
    for (offset, result) in [(0, None), (900, Some(Errno::NoSpace))] {
        let stripe = allocate(&mut world, 1)[0];
        let (expect, replace) = (vec![cold(offset)], vec![extent(offset, 900, stripe_at(stripe, 0))]);
        let recall = MutateOp::Exchange { ino, expect, replace, receipts: receipts(stripe, 3), xattr: None };
        assert_eq!(world.errno(&ROOT, ShardId(0), recall), result);
    }
    assert_clean(&mut world);
}

#[test]
fn a_purge_leaves_no_row_and_no_live_stripe() {
    let mut world = World::new(3, 3);
    let dirs: Vec<InodeId> = (0..16).map(|n| world.mkdir(&ROOT, InodeId::ROOT, &format!("d{n}"), 0o755)).collect();
    let source = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    let stripe = allocate(&mut world, 1)[0];
    // More extents than one log entry deletes.
    for part in 0..5 {
        let extents = (0..500).map(|n| extent(part * 1000 + 2 * n, 1, stripe_at(stripe, 0))).collect();
        world.ok(&ROOT, ShardId(0), commit(source, extents, receipts(stripe, 3)));
    }
    let elsewhere = dirs.iter().find(|dir| dir.shard() != ShardId(0)).expect("directories are spread over shards");
    let copy = world.create(&ROOT, *elsewhere, "copy", 0o644);
    let first = [extent(0, 1, stripe_at(stripe, 0))];
    world.ok(&ROOT, copy.shard(), MutateOp::Share(SharedBytes::of(&first, ByteRange::new(0, 1), (copy, 0), false)));
    assert_eq!(map(&mut world, copy), first);
    set_capacity(&mut world, 1 << 20);
    world.settle();
    let user = Cred { uid: 1, gid: 1, groups: Vec::new() };
    assert_eq!(world.errno(&user, ShardId(0), MutateOp::Purge { from: None }), Some(Errno::NotPermitted));
    // The first attempt is interrupted, and the second starts again.
    let purge = |from| MutateOp::Purge { from: Some(from) };
    assert!(matches!(world.ok(&ROOT, ShardId(0), purge(Bytes::new())), MetaReply::Bytes(_)));
    for shard in (0..3).map(ShardId) {
        let mut from = Bytes::new();
        while let MetaReply::Bytes(next) = world.ok(&ROOT, shard, purge(from)) {
            from = next;
        }
    }
    world.settle();
    world.check();
    for shard in (0..3).map(ShardId) {
        for table in b"DEFIJKMNOVWXYb" {
            assert!(world.rows(shard).all(*table).is_empty(), "table {} of {shard}", char::from(*table));
        }
        for (_, row) in world.rows(shard).all(b'S') {
            assert!(matches!(decode::<StripeRecord>("stripe", &row).unwrap().state, StripeState::Garbage(_)));
        }
    }
}

#[test]
fn a_shard_refuses_changes_once_its_purge_has_begun() {
    let mut world = World::new(1, 4);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    assert_eq!(write(&mut world, ino, 0, 10), None);
    world.ok(&ROOT, ShardId(0), MutateOp::Purge { from: None });
    assert_eq!(write(&mut world, ino, 10, 10), Some(Errno::Stale));
    world.ok(&ROOT, ShardId(0), MutateOp::Purge { from: Some(Bytes::new()) });
    assert_eq!(world.errno(&ROOT, ShardId(0), MutateOp::MakeRoot), Some(Errno::Stale));
    assert!(world.rows(ShardId(0)).all(b'I').is_empty());
    world.check();
}
