//! When files enter and leave the list of fragmented files.

use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, Location, ShardId, Timestamp};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, SetAttr};

use super::bytes::{allocate, commit, extent, receipts, stripe_at};
use super::world::{FS, World};
use crate::data::ragged::is_fragmented;
use crate::record::Inode;
use crate::{FragmentedFile, Input, MIN_EXTENTS, SMALL_BYTES};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;
/// Enough extents to make a file fragmented.
const MANY: u64 = MIN_EXTENTS + 6;

fn listed(world: &World) -> Vec<FragmentedFile> {
    let (found, next) = world.hosts[0].shard.ragged(None, 10).unwrap();
    assert_eq!(next, None);
    found
}

/// Inline extents of 10 bytes each, whose starts are `apart` bytes apart.
fn pieces(from: u64, to: u64, apart: u64) -> Vec<Extent> {
    (from..to).map(|n| extent(n * apart, 10, Location::Inline(vec![n as u8; 10].into()))).collect()
}

fn file(world: &mut World, count: u64, apart: u64) -> InodeId {
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    world.ok(&ROOT, S0, commit(ino, pieces(0, count, apart), Vec::new()));
    ino
}

fn exchange(world: &mut World, ino: InodeId, count: u64) -> MutateOp {
    let stripe = allocate(world, 1)[0];
    let replace = vec![extent(0, count * 10, stripe_at(stripe, 0))];
    MutateOp::Exchange { ino, expect: pieces(0, count, 10), replace, receipts: receipts(stripe, 3), xattr: None }
}

#[test]
fn fragmented_file_is_listed_until_defragmented() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MIN_EXTENTS - 1, 10);
    assert_eq!(listed(&world), []);
    world.ok(&ROOT, S0, commit(ino, pieces(MIN_EXTENTS - 1, MANY, 10), Vec::new()));
    let attr = world.attr(ino);
    let want =
        FragmentedFile { fs: FS, ino, version: attr.version, extents: MANY, mean_bytes: 10, changed: attr.ctime };
    assert_eq!(listed(&world), [want]);
    world.check();
    let op = exchange(&mut world, ino, MANY);
    world.ok(&ROOT, S0, op);
    assert_eq!(listed(&world), []);
    world.check();
}

#[test]
fn truncated_file_is_not_listed() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MANY, 10);
    assert_eq!(listed(&world).len(), 1);
    let set = SetAttr { size: Some(15), ..SetAttr::default() };
    world.ok(&ROOT, S0, MutateOp::SetAttr { ino, set });
    assert_eq!(listed(&world), []);
    world.check();
}

/// Cold bytes cannot be defragmented, so they do not count towards the average extent size.
#[test]
fn only_hot_bytes_count_for_fragmentation() {
    let with = |allocated_bytes, cold_bytes| {
        let mut world = World::new(1, 1);
        let ino = file(&mut world, MANY, 10);
        let mut rows = world.rows(S0);
        let key = rows.keys.inode(FS, ino);
        let mut ragged = None;
        rows.change(key, |inode: &mut Inode| {
            (inode.attr.allocated_bytes, inode.attr.cold_bytes) = (allocated_bytes, cold_bytes);
            ragged = Some(is_fragmented(inode));
        });
        ragged.unwrap()
    };
    assert!(with(MANY * SMALL_BYTES - 1, 0));
    assert!(!with(MANY * SMALL_BYTES, 0));
    assert!(with(MANY * SMALL_BYTES, 1));
}

#[test]
fn reserved_holes_do_not_hide_fragmentation() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MANY, 10);
    let (range, free_bytes) = (ByteRange::new(0, 1 << 30), u64::MAX);
    let reserve = MutateOp::Reserve { ino, range, zero: false, keep_size: false, drop_privileges: false, free_bytes };
    world.ok(&ROOT, S0, reserve);
    assert_eq!(listed(&world).len(), 1);
    world.check();
}

#[test]
fn sparse_file_is_relisted_when_extents_double() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MANY, 20);
    let version = world.attr(ino).version;
    let packed = |version| Input::Packed { fs: FS, ino, version };
    world.submit(S0, packed(version - 1));
    assert_eq!(listed(&world).len(), 1, "another version was packed");
    world.submit(S0, packed(version));
    assert_eq!(listed(&world), []);
    assert_eq!(world.attr(ino).version, version, "nothing that a client knows has changed");
    world.ok(&ROOT, S0, commit(ino, pieces(MANY, 2 * MANY - 1, 20), Vec::new()));
    assert_eq!(listed(&world), []);
    world.ok(&ROOT, S0, commit(ino, pieces(2 * MANY, 2 * MANY + 1, 20), Vec::new()));
    assert_eq!(listed(&world).len(), 1);
    world.check();
}

#[test]
fn removed_file_is_not_listed() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MANY, 10);
    world.ok(&ROOT, S0, MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() });
    world.settle();
    assert_eq!(listed(&world), []);
    assert_eq!(world.read(&ROOT, S0, &ReadOp::GetAttr { ino }), Err(Errno::NoEntry));
    world.check();
    world.submit(S0, Input::Packed { fs: FS, ino, version: 1 });
    world.check();
}

#[test]
fn fragmented_list_is_paged() {
    let mut world = World::new(1, 1);
    let mut made = Vec::new();
    for name in ["a", "b", "c"] {
        let ino = world.create(&ROOT, InodeId::ROOT, name, 0o644);
        world.ok(&ROOT, S0, commit(ino, pieces(0, MANY, 10), Vec::new()));
        made.push(ino);
    }
    let (mut after, mut told) = (None, Vec::new());
    loop {
        let (page, next) = world.hosts[0].shard.ragged(after, 2).unwrap();
        told.extend(page.iter().map(|file| file.ino));
        match next {
            Some(_) => after = next,
            None => break,
        }
    }
    assert_eq!(told, made);
}

/// The defragmenter's session is long-lived, and its unused stripes would otherwise stay allocated until it ends.
#[test]
fn stripes_of_refused_exchange_are_garbage() {
    let mut world = World::new(1, 1);
    let ino = file(&mut world, MANY, 10);
    let op = exchange(&mut world, ino, MANY);
    world.ok(&ROOT, S0, commit(ino, pieces(3, 4, 7), Vec::new()));
    assert_eq!(world.errno(&ROOT, S0, op.clone()), Some(Errno::Again));
    let later = Timestamp { secs: world.now.secs + 100, nanos: 0 };
    let MutateOp::Exchange { replace, .. } = op else { panic!("{op:?}") };
    let Location::Stripe(at) = replace[0].location else { panic!("{replace:?}") };
    assert_eq!(world.hosts[0].shard.garbage(later, 10).unwrap(), [at.stripe]);
    let range = ByteRange::new(0, 10);
    let MetaReply::Extents { extents, .. } =
        world.read(&ROOT, S0, &ReadOp::Extents { ino, range, must: false }).unwrap()
    else {
        panic!("no extents")
    };
    assert_eq!(extents, pieces(0, 1, 10));
    world.check();
}
