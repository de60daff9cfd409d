//! The data that snapshots hold, their effect on background work, paging, and fsck.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_types::{Extent, FsId, InodeId, Location, ObjectRef, StripeId, TierId};
use forebay_wire::meta::{Finding, FsckReply, HeldSpace, MetaReply, ReadOp, SnapshotRead, SnapshotReply};

use super::{ROOT, S0, copy, delete, id, read, rows_of, take, unlink, version_count, write};
use crate::record::{StripeRecord, StripeState};
use crate::tests::bytes::{commit, extent};
use crate::tests::fsck::assert_repaired;
use crate::tests::shared_stripes::references;
use crate::tests::world::{FS, World};
use crate::{MIN_EXTENTS, key};

fn ask(world: &World, fs: FsId, question: SnapshotRead) -> SnapshotReply {
    match read(world, fs, &ROOT, ReadOp::Snapshot(question)) {
        MetaReply::Snapshot(reply) => *reply,
        other => panic!("{other:?}"),
    }
}

fn record(world: &World, stripe: StripeId) -> StripeRecord {
    world.hosts[0].shard.view(world.now).stripe(stripe).unwrap().unwrap()
}

/// Inline extents of one byte, with a hole after each.
fn pieces(count: u64, byte: u8) -> Vec<Extent> {
    (0..count).map(|n| extent(n * 2, 1, Location::Inline(vec![byte].into()))).collect()
}

#[test]
fn deleting_a_snapshot_frees_what_only_it_holds() {
    let mut world = World::new(1, 1);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    let stripe = write(&mut world, ino, 0, 100);
    take(&mut world, id(1));
    take(&mut world, id(2));
    world.ok(&ROOT, S0, unlink("f"));
    let space = |world: &World| ask(world, FS, SnapshotRead::Space { from: Bytes::new() });
    assert_eq!(space(&world), SnapshotReply::Space { held: Vec::new(), next: None });
    let stripes = BTreeSet::from([stripe]);
    assert_eq!(
        references(&world, stripe).iter().map(|it| (it.fs, it.ino, it.len)).collect::<Vec<_>>(),
        [(FS, ino, 100)]
    );
    assert_eq!(world.hosts[0].shard.export().retain_unreferenced(stripes).unwrap(), BTreeSet::new());
    delete(&mut world, id(2));
    let held = HeldSpace { snapshot: id(1), stripe: Some(stripe), bytes: 100, live_bytes: 100, stripe_bytes: 8192 };
    assert_eq!(space(&world), SnapshotReply::Space { held: vec![held], next: None });
    assert_eq!(record(&world, stripe).state, StripeState::Live);
    delete(&mut world, id(1));
    assert!(matches!(record(&world, stripe).state, StripeState::Garbage(_)));
    world.check();
}

/// A new leader keeps all removed files for a while, and any leader those that are open.
#[test]
fn a_snapshot_keeps_no_file_that_was_removed_before_it() {
    for has_earlier in [false, true] {
        let mut world = World::new(1, 1);
        let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
        let stripe = write(&mut world, ino, 0, 100);
        let earlier = has_earlier.then(|| take(&mut world, id(1)));
        world.hosts[0].opens.opened(FS, forebay_types::SessionId(9), ino);
        world.ok(&ROOT, S0, unlink("f"));
        take(&mut world, id(2));
        world.hosts[0].opens.end_session(forebay_types::SessionId(9));
        world.submit(S0, crate::Input::Reap { fs: FS, ino });
        assert_eq!(rows_of(&world, id(2)), rows_of(&world, FS));
        if let Some(rows) = earlier {
            assert_eq!((rows_of(&world, id(1)), record(&world, stripe).state), (rows, StripeState::Live));
            delete(&mut world, id(1));
        }
        assert!(matches!(record(&world, stripe).state, StripeState::Garbage(_)));
        world.check();
    }
}

#[test]
fn shared_data_is_not_defragmented() {
    let mut world = World::new(1, 1);
    let fragmented = |world: &mut World, name: &str| {
        let ino = world.create(&ROOT, InodeId::ROOT, name, 0o644);
        world.ok(&ROOT, S0, commit(ino, pieces(MIN_EXTENTS, 1), Vec::new()));
        ino
    };
    let work = |world: &World| Vec::from_iter(world.hosts[0].shard.ragged(None, 10).unwrap().0.iter().map(|it| it.ino));
    let old = fragmented(&mut world, "old");
    take(&mut world, id(1));
    let new = fragmented(&mut world, "new");
    assert_eq!(ask(&world, FS, SnapshotRead::Shared { inodes: vec![old, new] }), SnapshotReply::Shared(vec![old]));
    assert_eq!(work(&world), [new]);
    delete(&mut world, id(1));
    assert_eq!(work(&world), [old, new]);
}

#[test]
fn references_say_whether_a_snapshot_sees_them() {
    let mut world = World::new(1, 1);
    let file = |world: &mut World, name: &str| {
        let ino = world.create(&ROOT, InodeId::ROOT, name, 0o644);
        write(world, ino, 0, 100)
    };
    // An old stripe of a filesystem without snapshots.
    let of_clone = file(&mut world, "cloned");
    take(&mut world, id(1));
    copy(&mut world, id(2), id(1), FsId(2));
    world.ok(&ROOT, S0, unlink("cloned"));
    delete(&mut world, id(1));

    let (unchanged, removed) = (file(&mut world, "unchanged"), file(&mut world, "removed"));
    take(&mut world, id(3));
    world.ok(&ROOT, S0, unlink("removed"));
    let new = file(&mut world, "new");
    let seen = |world: &World, stripe| Vec::from_iter(references(world, stripe).iter().map(|it| it.is_in_snapshot));
    assert_eq!([of_clone, unchanged, removed, new].map(|it| seen(&world, it)), [[false], [true], [true], [false]]);
    delete(&mut world, id(3));
    assert_eq!((seen(&world, unchanged), seen(&world, removed)), (vec![false], vec![]));
}

#[test]
fn cold_data_of_a_snapshot_stays_referenced() {
    let mut world = World::new(1, 1);
    let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
    let object = ObjectRef { tier: TierId(1), key: "data".into(), etag: "v1".into(), object_bytes: 100, offset: 0 };
    world.ok(&ROOT, S0, commit(ino, vec![extent(0, 100, Location::Object(object.clone()))], Vec::new()));
    take(&mut world, id(1));
    world.ok(&ROOT, S0, unlink("f"));
    let shard = &world.hosts[0].shard;
    let cold = |fs: FsId| match shard.cold_files(fs, (InodeId(0), 0)).unwrap() {
        FsckReply::ColdFiles { files, next: None } => files.iter().map(|file| file.ino).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!((cold(FS), cold(id(1))), (Vec::new(), vec![ino]));
    let mut objects = Vec::new();
    shard.export().visit_objects(|found| objects.push(found.clone())).unwrap();
    assert_eq!(objects, [object]);
}

#[test]
fn large_snapshot_is_listed_copied_and_swept_in_pages() {
    let mut world = World::new(1, 1);
    let files: Vec<InodeId> = (0..600).map(|n| world.create(&ROOT, InodeId::ROOT, &format!("f{n}"), 0o644)).collect();
    world.ok(&ROOT, S0, commit(files[0], pieces(2500, 1), Vec::new()));
    world.ok(&ROOT, S0, commit(files[1], pieces(2, 1), Vec::new()));
    let rows = take(&mut world, id(1));
    for ino in &files[..3] {
        world.ok(&ROOT, S0, commit(*ino, pieces(1500, 2), Vec::new()));
    }
    assert_eq!(rows_of(&world, id(1)), rows);

    let (mut listed, mut from) = (Vec::new(), Some(InodeId(0)));
    while let Some(after) = from {
        let SnapshotReply::Inodes { inodes, next } = ask(&world, id(1), SnapshotRead::Inodes { after }) else {
            panic!("no inodes")
        };
        assert!(inodes.len() < files.len());
        listed.extend(inodes);
        from = next;
    }
    assert_eq!(listed.iter().skip(1).map(|inode| inode.attr.ino).collect::<Vec<_>>(), files);
    let maps: Vec<_> = listed[1..4].iter().map(|inode| inode.extents.clone()).collect();
    assert_eq!(maps, [None, Some(pieces(2, 1)), Some(Vec::new())]);

    for (job, into) in [(id(2), FsId(2)), (id(3), FS)] {
        let (copied, pages) = copy(&mut world, job, id(1), into);
        assert!(copied == rows && pages > 1, "{into} after {pages} pages");
        world.check();
    }
    world.ok(&ROOT, S0, unlink("f0"));
    assert!(delete(&mut world, id(1)) > 1);
    assert_eq!(version_count(&mut world), 0);
    world.check();
}

#[test]
fn unreadable_version_is_repaired_without_showing_newer_data() {
    for table in [b'E', key::VERSIONS] {
        let mut world = World::new(1, 1);
        let ino = world.create(&ROOT, InodeId::ROOT, "f", 0o644);
        write(&mut world, ino, 0, 100);
        let mut rows = take(&mut world, id(1));
        write(&mut world, ino, 0, 100);
        let (version, value) = world.rows(S0).all(table).pop().unwrap();
        world.rows(S0).put_raw(version, b"\x0e");
        assert_repaired(&mut world, |finding| matches!(finding, Finding::Unreadable { .. }));
        rows.retain(|(_, kept)| *kept != value);
        assert_eq!(rows_of(&world, id(1)), rows);
    }
}
