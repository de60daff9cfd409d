//! Pauses, delayed steps, and reads of a snapshot.

use forebay_types::{Cred, Errno, FsId, InodeId, LogPosition, SessionId};
use forebay_wire::meta::{FileBytes, Finding, MetaError, MetaReply, MutateOp, Pause, ReadOp, SnapshotOp, SnapshotRead};

use super::{ROOT, S0, copy, delete, everywhere, id, not_yet, read, rows_of, step, take, unlink, version_count};
use crate::tests::bytes::{allocate, extent, map, receipts, stripe_at};
use crate::tests::world::{CODE, FS, Groups, World, entry, receipt_key};
use crate::{Input, OpenTable, Shard, ShardConfig, ShardError, host_mutation};

const BUSY: MetaReply = MetaReply::Error(MetaError::Busy);

fn refused(errno: Errno) -> MetaReply {
    MetaReply::Error(errno.into())
}

fn reopen(world: &mut World) {
    let (receipt_key, split_above) = (receipt_key(), u64::MAX);
    let config = ShardConfig { shard: S0, shard_count: 1, receipt_key, split_above, split_window: 7 };
    world.hosts[0].shard = Shard::open(world.hosts[0].kv.clone(), config).unwrap();
}

#[test]
fn paused_commit_keeps_its_stripes_for_the_retry() {
    let mut world = World::new(1, 1);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    everywhere(&mut world, FS, SnapshotOp::Pause { id: id(1), step: 0, pause: Pause::Everything });
    let stripe = allocate(&mut world, 1)[0];
    let extents = vec![extent(0, 10, stripe_at(stripe, 0))];
    let file = FileBytes { ino, extents: extents.clone(), size_at_least: 10, touch: None, drop_privileges: false };
    let op = MutateOp::CommitAll { files: vec![file], receipts: receipts(stripe, 3) };
    let mutation = world.mutation(SessionId(7), &ROOT, op);
    assert_eq!(world.submit(S0, Input::Mutate(Box::new(mutation.clone()))), Some(BUSY));
    assert_eq!(world.submit(S0, Input::Reap { fs: FS, ino }), Some(BUSY));
    everywhere(&mut world, FS, SnapshotOp::Resume { id: id(1) });
    world.send(S0, &mutation);
    assert_eq!(map(&mut world, ino), extents);
    world.check();
}

#[test]
fn drain_waits_for_transactions_and_refuses_new_ones() {
    let mut world = World::new(4, 1);
    let mkdir =
        |n: u32| MutateOp::Mkdir { parent: InodeId::ROOT, name: format!("d{n}").into(), mode: 0o755_u16.into() };
    (0..16).for_each(|n| world.begin(S0, mkdir(n)));
    let pause = |step, pause| SnapshotOp::Pause { id: id(1), step, pause };
    assert_eq!(step(&mut world, S0, FS, pause(0, Pause::Everything)), not_yet());
    assert_eq!(step(&mut world, S0, FS, SnapshotOp::Cut { id: id(1), step: 0 }), refused(Errno::Stale));
    everywhere(&mut world, FS, pause(1, Pause::Transactions));
    let mut busy = 0;
    for n in 16..32 {
        let mutation = world.mutation(SessionId(7), &ROOT, mkdir(n));
        let reply = world.submit(S0, Input::Mutate(Box::new(mutation))).expect("no transaction starts");
        busy += usize::from(reply == BUSY);
    }
    assert!(busy > 0);
    assert_eq!(world.submit(S0, Input::Split { fs: FS, dir: InodeId::ROOT, parts: 4 }), Some(BUSY));
    world.create(&ROOT, InodeId::ROOT, "within one shard", 0o644);
    delete(&mut world, id(1));
    world.settle();
    world.check_tree();
}

#[test]
fn delayed_steps_change_nothing() {
    let mut world = World::new(1, 1);
    world.create(&ROOT, InodeId::ROOT, "a", 0o644);
    let first = take(&mut world, id(1));
    take(&mut world, id(2));
    delete(&mut world, id(2));
    copy(&mut world, id(3), id(1), FS);
    // A cut that was given up before any of its steps arrived.
    delete(&mut world, id(4));
    world.create(&ROOT, InodeId::ROOT, "b", 0o644);
    let before = rows_of(&world, FS);
    for number in 1..=4 {
        let pause = SnapshotOp::Pause { id: id(number), step: 1, pause: Pause::Everything };
        assert_eq!(step(&mut world, S0, FS, pause), MetaReply::Done);
        let cut = step(&mut world, S0, FS, SnapshotOp::Cut { id: id(number), step: 1 });
        assert_eq!(cut, if number == 1 { MetaReply::Done } else { refused(Errno::Stale) });
    }
    assert_eq!(step(&mut world, S0, FS, SnapshotOp::Copy { id: id(3), snapshot: id(1) }), MetaReply::Done);
    assert_eq!((rows_of(&world, FS), rows_of(&world, id(1))), (before, first));
    world.ok(&ROOT, S0, unlink("b"));
    // Nor do they end a later pause.
    everywhere(&mut world, FS, SnapshotOp::Pause { id: id(5), step: 0, pause: Pause::Everything });
    everywhere(&mut world, FS, SnapshotOp::Resume { id: id(1) });
    delete(&mut world, id(2));
    assert_eq!(world.submit(S0, host_mutation(FS, unlink("a"))), Some(BUSY));
}

#[test]
fn snapshot_is_read_only_and_keeps_its_permissions() {
    let mut world = World::new(1, 1);
    let user = Cred { uid: 1000, gid: 1000, ..Cred::ROOT };
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "private", 0o700);
    let ino = world.create(&ROOT, dir, "f", 0o644);
    take(&mut world, id(1));
    world.ok(&ROOT, S0, MutateOp::Unlink { parent: dir, name: "f".into() });
    let set = forebay_wire::meta::SetAttr { mode: Some(0o755), ..Default::default() };
    world.ok(&ROOT, S0, MutateOp::SetAttr { ino: dir, set });
    // A reopened shard knows its snapshots.
    reopen(&mut world);

    let lookup = || ReadOp::Lookup { parent: dir, name: "f".into() };
    assert_eq!(entry(&read(&world, id(1), &ROOT, lookup())), ino);
    assert_eq!(read(&world, id(1), &user, lookup()), refused(Errno::Access));
    assert_eq!(read(&world, FS, &user, lookup()), refused(Errno::NoEntry));
    let inodes = ReadOp::Snapshot(SnapshotRead::Inodes { after: InodeId(0) });
    assert_eq!(read(&world, id(1), &user, inodes), refused(Errno::NotPermitted));
    let open = ReadOp::Open { ino, read: true, write: true, turn: 1 };
    assert_eq!(read(&world, id(1), &ROOT, open), refused(Errno::ReadOnly));
    assert_eq!(world.submit(S0, host_mutation(id(1), unlink("private"))), Some(refused(Errno::ReadOnly)));
    assert_eq!(world.errno(&user, S0, MutateOp::Snapshot(SnapshotOp::Drop { id: id(1) })), Some(Errno::NotPermitted));
    delete(&mut world, id(1));
    assert_eq!(read(&world, id(1), &ROOT, lookup()), refused(Errno::Stale));
}

#[test]
fn unreadable_list_fails_only_what_needs_it() {
    let mut world = World::new(1, 1);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    let rows = take(&mut world, id(1));
    copy(&mut world, id(2), id(1), FsId(2));
    let removal = |fs: FsId| host_mutation(fs, unlink("f"));
    let logged = world.hosts[0].shard.prepare(world.now, &Groups(CODE), &mut OpenTable::new(), removal(FS)).unwrap();
    let list = world.rows(S0).keys.snapshots(FS);
    let sound = world.rows(S0).get(&list).unwrap();
    world.rows(S0).put_raw(list.clone(), b"\x0e");
    reopen(&mut world);

    // An entry from a leader that can read the row.
    let at = LogPosition { index: world.hosts[0].shard.applied().index + 1, term: 1 };
    assert!(matches!(world.hosts[0].shard.apply(at, &logged), Err(ShardError::Corrupt { .. })));
    let is_failed = |reply: MetaReply| matches!(reply, MetaReply::Error(MetaError::Storage { .. }));
    assert!(is_failed(world.submit(S0, removal(FS)).unwrap()));
    assert!(is_failed(step(&mut world, S0, FS, SnapshotOp::Drop { id: id(1) })));
    assert!(is_failed(step(&mut world, S0, FsId(3), SnapshotOp::Copy { id: id(3), snapshot: id(1) })));
    assert!(is_failed(read(&world, id(1), &ROOT, ReadOp::GetAttr { ino })));
    assert!(matches!(world.hosts[0].shard.cold_files(id(1), (ino, 0)), Err(MetaError::Storage { .. })));
    assert!(matches!(world.hosts[0].shard.fsck().unwrap()[..], [Finding::Unreadable { .. }]));

    assert_eq!(world.attr(ino).nlink, 1);
    world.submit(S0, removal(FsId(2)));
    assert_eq!(read(&world, FsId(2), &ROOT, ReadOp::GetAttr { ino }), refused(Errno::NoEntry));
    world.rows(S0).put_raw(list, &sound);
    reopen(&mut world);
    assert_eq!(rows_of(&world, id(1)), rows);
}

#[test]
fn copy_of_a_snapshot_without_a_root_gets_one() {
    let (mut world, new) = (World::new(1, 1), FsId(2));
    everywhere(&mut world, new, SnapshotOp::Pause { id: id(1), step: 0, pause: Pause::Everything });
    everywhere(&mut world, new, SnapshotOp::Cut { id: id(1), step: 0 });
    everywhere(&mut world, new, SnapshotOp::Resume { id: id(1) });
    world.submit(S0, host_mutation(new, MutateOp::MakeRoot));
    for (job, into) in [(id(2), FsId(3)), (id(3), new)] {
        copy(&mut world, job, id(1), into);
        let root = read(&world, into, &ROOT, ReadOp::GetAttr { ino: InodeId::ROOT });
        assert!(matches!(root, MetaReply::Attr(_)), "{into}: {root:?}");
        world.check();
    }
}

#[test]
fn file_between_two_snapshots_leaves_no_version() {
    let mut world = World::new(1, 1);
    take(&mut world, id(1));
    world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    world.ok(&ROOT, S0, unlink("f"));
    assert_eq!(version_count(&mut world), 1, "only the root has changed");
}
