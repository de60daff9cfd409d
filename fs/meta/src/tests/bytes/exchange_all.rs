//! One mutation that moves several cold files into a shared stripe.

use forebay_types::{
    Cred, Errno, Extent, InodeId, Location, ObjectRef, Owner, ShardId, Space, StripeId, TierId, Timestamp, limits,
};
use forebay_wire::meta::{FileExchange, MetaError, MetaReply, MutateOp, ReadOp};

use super::{allocate, commit, extent, map, receipts, stripe_at};
use crate::tests::world::{FS, World};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;
const BYTES: u64 = 100;

fn cold(n: usize) -> Vec<Extent> {
    let (key, etag) = (format!("f{n}"), "v1".into());
    vec![extent(0, BYTES, Location::Object(ObjectRef { tier: TierId(1), key, etag, object_bytes: BYTES, offset: 0 }))]
}

/// Creates cold files and allocates a stripe. Returns the stripe and the exchange that moves each file into it.
fn cold_files(world: &mut World, count: usize) -> (StripeId, Vec<FileExchange>) {
    let stripe = allocate(world, 1)[0];
    let file = |n: usize| {
        let ino = world.create(&ROOT, InodeId::ROOT, &format!("f{n}"), 0o644);
        world.ok(&ROOT, S0, commit(ino, cold(n), Vec::new()));
        let replace = vec![extent(0, BYTES, stripe_at(stripe, n as u32 * BYTES as u32))];
        FileExchange { ino, expect: cold(n), replace, xattr: Some(("trusted.origin".into(), format!("f{n}").into())) }
    };
    (stripe, (0..count).map(file).collect())
}

fn exchange_all(stripe: StripeId, files: &[FileExchange]) -> MutateOp {
    MutateOp::ExchangeAll { files: files.to_vec(), receipts: receipts(stripe, 3) }
}

fn origin(world: &mut World, ino: InodeId) -> Result<MetaReply, Errno> {
    world.read(&ROOT, S0, &ReadOp::GetXattr { ino, name: "trusted.origin".into() })
}

fn garbage(world: &World) -> Vec<StripeId> {
    let later = Timestamp { secs: world.now.secs + crate::ERASE_GRACE_SECS + 1, nanos: 0 };
    world.hosts[0].shard.garbage(later, 10).unwrap()
}

fn used_by_root(world: &World) -> Space {
    crate::quota::usage(&world.hosts[0].shard.view(world.now), FS, Owner::User(0)).unwrap().used
}

#[test]
fn an_exchange_that_must_leave_cold_data_is_refused_for_the_last() {
    let mut world = World::new(1, 1);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    world.ok(&ROOT, S0, commit(ino, cold(0), Vec::new()));
    let (stripes, half) = (allocate(&mut world, 2), BYTES / 2);
    let recall = |n: usize| {
        let replace = vec![extent(n as u64 * half, half, stripe_at(stripes[n], 0))];
        let expect = cold(0)[0].clip(replace[0].range).into_iter().collect();
        let file = FileExchange { ino, expect, replace, xattr: None };
        MutateOp::ExchangeUnlessLast { file, receipts: receipts(stripes[n], 3) }
    };
    world.ok(&ROOT, S0, recall(0));
    assert_eq!(world.errno(&ROOT, S0, recall(1)), Some(Errno::Again));
    assert_eq!((world.attr(ino).cold_bytes, used_by_root(&world).bytes), (half, half));
    assert_eq!(garbage(&world), [stripes[1]]);
    world.check();
}

#[test]
fn files_share_stripe_until_last_is_removed() {
    let mut world = World::new(1, 1);
    let (stripe, files) = cold_files(&mut world, 3);
    let before: Vec<_> = files.iter().map(|file| world.attr(file.ino)).collect();
    assert_eq!(used_by_root(&world).bytes, 0);
    world.ok(&ROOT, S0, exchange_all(stripe, &files));
    for (n, (file, before)) in files.iter().zip(before).enumerate() {
        let after = world.attr(file.ino);
        assert_eq!((after.cold_bytes, after.version, after.ctime), (0, before.version + 1, before.ctime));
        assert_eq!(map(&mut world, file.ino), file.replace);
        assert_eq!(origin(&mut world, file.ino), Ok(MetaReply::Bytes(format!("f{n}").into())));
    }
    assert_eq!(used_by_root(&world).bytes, 3 * BYTES);
    for n in 0..3 {
        assert_eq!(garbage(&world), []);
        world.ok(&ROOT, S0, MutateOp::Unlink { parent: InodeId::ROOT, name: format!("f{n}").into() });
        world.settle();
        world.check();
    }
    assert_eq!(garbage(&world), [stripe]);
}

#[test]
fn changed_file_aborts_batch_and_frees_stripe() {
    let mut world = World::new(1, 1);
    let (stripe, files) = cold_files(&mut world, 3);
    world.ok(&ROOT, S0, commit(files[2].ino, vec![extent(5, 1, Location::Inline("x".into()))], Vec::new()));
    assert_eq!(world.errno(&ROOT, S0, exchange_all(stripe, &files)), Some(Errno::Again));
    for file in &files[..2] {
        assert_eq!(map(&mut world, file.ino), file.expect);
        assert_eq!(origin(&mut world, file.ino), Err(Errno::NoData));
    }
    assert_eq!(garbage(&world), [stripe]);
    world.check();
}

#[test]
fn receipts_are_checked() {
    let mut world = World::new(1, 1);
    let (stripe, files) = cold_files(&mut world, 2);
    let mut receipts = receipts(stripe, 3);
    receipts.iter_mut().for_each(|receipt| receipt.seal[0] ^= 1);
    let refused = world.call(&ROOT, S0, MutateOp::ExchangeAll { files, receipts });
    assert!(matches!(refused, Err(MetaError::NotDurable { have: 0, .. })), "{refused:?}");
    world.check();
}

#[test]
fn user_cannot_exchange_other_users_files() {
    let mut world = World::new(1, 1);
    let (stripe, files) = cold_files(&mut world, 2);
    let user = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
    assert_eq!(world.errno(&user, S0, exchange_all(stripe, &files)), Some(Errno::Access));
    assert_eq!(map(&mut world, files[0].ino), files[0].expect);
}

#[test]
fn too_many_files_are_refused() {
    let mut world = World::new(1, 1);
    let (stripe, files) = cold_files(&mut world, limits::FILES_PER_COMMIT + 1);
    assert_eq!(world.errno(&ROOT, S0, exchange_all(stripe, &files)), Some(Errno::Invalid));
    world.check();
}
