//! The steps of a rewrite, for live files and their snapshots.

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, Errno, FsId, InodeId, LifetimeClass, ShardId, StripeId, StripeRef};
use forebay_wire::meta::dedup::{DedupOp, StripeShape};
use forebay_wire::meta::rewrite::{MovedRun, REWRITE_PIN, RewriteOp, StoredRun};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, ReadOp, XattrWhen};

use super::{ROOT, S0, id, read, take, unlink, write};
use crate::Input;
use crate::record::StripeState;
use crate::tests::bytes::{allocate, commit, extent, frame_at, receipts, stripe_at};
use crate::tests::shared_stripes::references;
use crate::tests::world::{FS, World};

fn at(stripe: StripeId, offset: u32) -> StripeRef {
    stripe_at(stripe, offset).stripe().unwrap()
}

fn admit(stripe: StripeId, chunks: u8) -> MutateOp {
    let StripeRef { geometry, chunk_bytes, .. } = at(stripe, 0);
    let shape = StripeShape { stripe, geometry, chunk_bytes };
    MutateOp::Rewrite(RewriteOp::Admit { shape, receipts: receipts(stripe, chunks) })
}

fn allocate_like(world: &mut World, old: StripeId) -> StripeId {
    let op = RewriteOp::Allocate { tag: FsId(9), class: LifetimeClass::Job, group: (old.pg(), at(old, 0).geometry) };
    let MetaReply::Stripes { stripes, .. } = world.ok(&ROOT, S0, MutateOp::Rewrite(op)) else { panic!("no stripes") };
    assert_eq!(stripes[0].tag(), 9);
    stripes[0]
}

/// Moves the first `len` bytes of `old` to offset 500 of `new`.
fn repoint((old, len): (StripeId, u32), new: StripeId, inodes: &[InodeId]) -> MutateOp {
    let runs = vec![MovedRun { from: StoredRun { stripe: old, offset: 0, len }, to: at(new, 500) }];
    MutateOp::Rewrite(RewriteOp::Repoint { runs, extents: inodes.iter().map(|ino| (*ino, 0)).collect() })
}

fn unpin(stripe: StripeId) -> MutateOp {
    MutateOp::Dedup(DedupOp::Unpin { pins: vec![(stripe, REWRITE_PIN)], saved_bytes: 0 })
}

fn place(world: &World, fs: FsId, ino: InodeId) -> StripeRef {
    let op = ReadOp::Extents { ino, range: ByteRange::new(0, 1), must: false };
    let MetaReply::Extents { extents, .. } = read(world, fs, &ROOT, op) else { panic!("no extents") };
    extents[0].location.stripe().unwrap()
}

fn is_garbage(world: &World, stripe: StripeId) -> bool {
    matches!(world.hosts[0].shard.view(world.now).stripe(stripe).unwrap().unwrap().state, StripeState::Garbage(_))
}

#[test]
fn files_and_snapshots_move_together_and_free_the_old_stripe() {
    let mut world = World::new(1, 1);
    let [plain, removed, compressed] = ["a", "b", "c"].map(|name| world.create(&ROOT, InodeId::ROOT, name, 0o644));
    let old = allocate(&mut world, 1)[0];
    for (ino, location) in
        [(plain, stripe_at(old, 1100)), (removed, stripe_at(old, 1100)), (compressed, frame_at(old, 5))]
    {
        world.ok(&ROOT, S0, commit(ino, vec![extent(0, 100, location)], receipts(old, 3)));
    }
    take(&mut world, id(1));
    world.ok(&ROOT, S0, unlink("b"));
    let (before, new) = (world.attr(plain), allocate_like(&mut world, old));
    world.ok(&ROOT, S0, admit(new, 3));
    world.check();
    for _repeated in 0..2 {
        world.ok(&ROOT, S0, repoint((old, 1200), new, &[plain, removed, compressed]));
        world.check();
    }
    world.ok(&ROOT, S0, unpin(new));
    let places = [(FS, plain), (id(1), plain), (id(1), removed), (FS, compressed), (id(1), compressed)];
    assert_eq!(places.map(|(fs, ino)| place(&world, fs, ino)), [1600, 1600, 1600, 517, 517].map(|it| at(new, it)));
    assert_eq!((references(&world, new).len(), is_garbage(&world, old)), (3, true));
    assert_eq!(world.attr(plain), forebay_types::Attr { version: before.version + 1, ..before });
    world.check();
}

#[test]
fn marks_of_moves_add_up_and_end_with_their_stripe() {
    let mut world = World::new(1, 1);
    let [a, b] = ["a", "b"].map(|name| world.create(&ROOT, InodeId::ROOT, name, 0o644));
    let (marked, other) = (write(&mut world, a, 0, 100), write(&mut world, b, 0, 100));
    let mark =
        |shard| MutateOp::Rewrite(RewriteOp::MarkMoved { stripes: vec![marked], shards: [ShardId(shard)].into() });
    let without = |world: &World, shard| world.hosts[0].shard.without_moved(&[marked, other], &[ShardId(shard)].into());
    assert_eq!(world.errno(&Cred { uid: 5, ..ROOT }, S0, mark(3)), Some(Errno::NotPermitted));
    world.ok(&ROOT, S0, mark(1));
    world.ok(&ROOT, S0, mark(2));
    write(&mut world, a, 0, 100);
    world.check();
    assert_eq!([1, 2, 3].map(|shard| without(&world, shard).unwrap()), [vec![other], vec![other], vec![marked, other]]);
    world.submit(S0, Input::Erased { stripes: vec![marked] });
    world.ok(&ROOT, S0, mark(1));
    assert_eq!(without(&world, 1).unwrap(), [marked, other]);
}

#[test]
fn what_has_changed_meanwhile_stays_as_it_is() {
    let mut world = World::new(1, 1);
    let [overwritten, longer] = ["a", "b"].map(|name| world.create(&ROOT, InodeId::ROOT, name, 0o644));
    let (first, second) = (write(&mut world, overwritten, 0, 100), write(&mut world, longer, 0, 101));
    let new = allocate_like(&mut world, first);
    assert_eq!(world.errno(&ROOT, S0, repoint((first, 100), new, &[overwritten])), Some(Errno::Stale));
    assert!(matches!(world.call(&ROOT, S0, admit(new, 2)), Err(MetaError::NotDurable { .. })));
    assert_eq!(world.errno(&Cred { uid: 5, ..ROOT }, S0, admit(new, 3)), Some(Errno::NotPermitted));
    world.ok(&ROOT, S0, admit(new, 3));
    let later = write(&mut world, overwritten, 0, 100);
    for old in [first, second] {
        world.ok(&ROOT, S0, repoint((old, 100), new, &[overwritten, longer, InodeId::new(S0, 77)]));
    }
    world.ok(&ROOT, S0, unpin(new));
    assert_eq!([overwritten, longer].map(|ino| place(&world, FS, ino).stripe), [later, second]);
    assert!(is_garbage(&world, new));
    world.check();
}

#[test]
fn only_a_valid_origin_stays_valid() {
    for (outdated_by, raised_by) in [(0, 1), (1, 0)] {
        let mut world = World::new(1, 1);
        let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
        let old = write(&mut world, ino, 0, 100);
        let (name, version) = (Bytes::from(forebay_wire::xattr::ORIGIN), world.attr(ino).version + 1 - outdated_by);
        let record = |version: u64| Bytes::from(format!(r#"{{"size":100,"version":{version},"file":[1,2]}}"#));
        let set = MutateOp::SetXattr { ino, name: name.clone(), value: record(version), when: XattrWhen::Always };
        world.ok(&ROOT, S0, set);
        let new = allocate_like(&mut world, old);
        world.ok(&ROOT, S0, admit(new, 3));
        world.ok(&ROOT, S0, repoint((old, 100), new, &[ino]));
        assert_eq!(
            read(&world, FS, &ROOT, ReadOp::GetXattr { ino, name }),
            MetaReply::Bytes(record(version + raised_by))
        );
    }
}
