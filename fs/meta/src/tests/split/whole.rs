//! Attributes and operations that apply to a split directory as a whole.

use forebay_types::{Limits, Owner, ShardId, Space, Timestamp};
use forebay_wire::meta::{DirEntry, LoggedOp, QuotaChange, SetTime, XattrWhen};

use super::*;
use crate::Input;

const USER: Cred = Cred { uid: 1000, gid: 1000, groups: Vec::new() };

fn parts(world: &World, dir: InodeId) -> Vec<InodeId> {
    world.layouts[&dir].parts.clone()
}

#[test]
fn only_large_directories_are_split() {
    let mut world = World::splitting(4, 1, FEW);
    let small = world.mkdir(&ROOT, InodeId::ROOT, "small", 0o755);
    for n in 0..FEW {
        world.make_file(&ROOT, small, &n.to_string()).unwrap();
    }
    world.settle();
    assert!(!world.learn(small));
    let dir = split_directory(&mut world, 400);
    let all = parts(&world, dir);
    assert_eq!((all.len(), all[0]), (4, dir));
    for (part, ino) in all.iter().enumerate() {
        assert_eq!(usize::from(ino.shard().0), (usize::from(dir.shard().0) + part) % 4);
        assert!((50..150).contains(&world.attr(*ino).size), "{}", world.attr(*ino).size);
    }
    assert_eq!(world.names(dir), (0..400).map(|n| format!("f{n:04}")).collect::<Vec<_>>());
    world.check();
    world.check_tree();
}

#[test]
fn one_shard_splits_nothing() {
    let mut world = World::splitting(1, 1, FEW);
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o755);
    for n in 0..3 * FEW {
        world.make_file(&ROOT, dir, &n.to_string()).unwrap();
    }
    world.settle();
    assert!(!world.learn(dir));
}

#[test]
fn new_files_live_in_their_partitions_shard() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 100);
    for n in 0..40 {
        let name = format!("new{n}");
        let ino = world.make_file(&ROOT, dir, &name).unwrap();
        assert_eq!(ino.shard(), world.place(dir, &name).shard());
    }
}

#[test]
fn size_links_and_times_cover_all_partitions() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 100);
    for n in 0..30 {
        world.make_dir(dir, &format!("sub{n}")).unwrap();
        let (attr, now) = (world.whole_attr(dir), world.now);
        assert_eq!((attr.size, attr.nlink), (101 + n, 3 + n as u32));
        // A step or two in other shards may have run since, and each advances the clock.
        assert!(now.secs - attr.mtime.secs < 10 && now.secs - attr.ctime.secs < 10);
    }
    let old = Timestamp { secs: 5, nanos: 6 };
    world.set(&ROOT, dir, SetAttr { mtime: Some(SetTime::At(old)), ..SetAttr::default() }).unwrap();
    assert_eq!(world.whole_attr(dir).mtime, old);
    let before = world.now;
    world.remove_dir(dir, "sub3").unwrap();
    assert!(world.whole_attr(dir).mtime > before);
    assert_eq!((world.whole_attr(dir).size, world.whole_attr(dir).nlink), (129, 31));
}

#[test]
fn permission_changes_reach_all_partitions() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 100);
    world.set(&ROOT, dir, SetAttr { mode: Some(0o755), ..SetAttr::default() }).unwrap();
    for n in 0..20 {
        assert_eq!(world.make_file(&USER, dir, &format!("u{n}")), Err(Errno::Access));
    }
    world.set(&ROOT, dir, SetAttr { uid: Some(USER.uid), gid: Some(50), ..SetAttr::default() }).unwrap();
    world.set(&USER, dir, SetAttr { mode: Some(0o1777 | 0o2000), ..SetAttr::default() }).unwrap();
    for n in 0..20 {
        let ino = world.make_file(&USER, dir, &format!("u{n}")).unwrap();
        let gid = if world.attr(dir).mode & 0o2000 != 0 { 50 } else { USER.gid };
        assert_eq!((world.attr(ino).uid, world.attr(ino).gid), (USER.uid, gid));
    }
    let other = Cred { uid: 1001, ..USER };
    for n in 0..20 {
        assert_eq!(world.remove_file(&other, dir, &format!("u{n}")), Err(Errno::NotPermitted), "the bit is sticky");
        assert_eq!(world.remove_file(&other, dir, &format!("f{n:04}")), Err(Errno::NotPermitted));
    }
    // The default ACL: owner rwx, group ---, others ---.
    let list: &[u8] =
        &[2, 0, 0, 0, 1, 0, 7, 0, 0xff, 0xff, 0xff, 0xff, 4, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 32, 0, 0, 0];
    let list = Bytes::from([list, &[0xff, 0xff, 0xff, 0xff]].concat());
    let (name, when) = (Bytes::from_static(crate::namespace::acl::DEFAULT), XattrWhen::Always);
    world.ok(&USER, dir.shard(), MutateOp::SetXattr { ino: dir, name, value: list, when });
    for n in 0..20 {
        let ino = world.make_file(&USER, dir, &format!("l{n}")).unwrap();
        assert_eq!(world.attr(ino).mode & 0o777, 0o600);
    }
    world.check_tree();
}

#[test]
fn chmod_during_split_reaches_all_partitions() {
    for seed in 0..40 {
        let mut world = World::splitting(4, seed, FEW);
        let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o777);
        for n in 0..=FEW {
            world.make_file(&ROOT, dir, &n.to_string()).unwrap();
        }
        for _ in 0..seed {
            world.happen();
        }
        world.set(&ROOT, dir, SetAttr { mode: Some(0o711), ..SetAttr::default() }).unwrap();
        world.settle();
        assert!(world.learn(dir));
        for part in parts(&world, dir) {
            assert_eq!(world.attr(part).mode, 0o711, "seed {seed}");
        }
    }
}

#[test]
fn later_of_two_changes_wins_in_all_partitions() {
    for seed in 0..30 {
        let mut world = World::splitting(4, seed, FEW);
        let dir = split_directory(&mut world, 60);
        world.trouble = 4;
        for mode in [0o700, 0o750] {
            let op = MutateOp::SetAttr { ino: dir, set: SetAttr { mode: Some(mode), ..SetAttr::default() } };
            let mutation = world.mutation(SessionId(9), &ROOT, op);
            world.submit(dir.shard(), Input::Mutate(Box::new(mutation)));
            for _ in 0..world.rng.roll(8) {
                world.happen();
            }
        }
        world.trouble = 0;
        world.settle();
        for part in parts(&world, dir) {
            assert_eq!(world.attr(part).mode, 0o750, "seed {seed}");
        }
    }
}

#[test]
fn partitions_are_not_counted_as_usage() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 100);
    let inodes = |world: &mut World| {
        let all = (0..4).map(|n| match world.read(&ROOT, ShardId(n), &ReadOp::Statfs) {
            Ok(MetaReply::Statfs(statfs)) => statfs.used_inodes,
            other => panic!("{other:?}"),
        });
        all.sum::<u64>()
    };
    assert_eq!(inodes(&mut world), 102);
    world.set(&ROOT, dir, SetAttr { uid: Some(USER.uid), ..SetAttr::default() }).unwrap();
    let of_user = |world: &mut World| {
        let mut used = Space::default();
        for n in 0..4 {
            let op = ReadOp::OwnerUsage { owners: vec![Owner::User(USER.uid)] };
            let Ok(MetaReply::OwnerUsage(found)) = world.read(&ROOT, ShardId(n), &op) else { panic!("usage") };
            used = used.plus(found[0].used);
        }
        used.inodes
    };
    assert_eq!(of_user(&mut world), 1);
    world.make_file(&USER, dir, "mine").unwrap();
    assert_eq!(of_user(&mut world), 2);
    world.check();
}

#[test]
fn directory_quota_covers_all_partitions() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 60);
    let owner = Owner::Directory(dir);
    world.limits.insert(owner, Limits { bytes: None, inodes: Some(10) });
    let assign = QuotaChange::Assign { ino: dir, from: None, to: Some(dir) };
    world.ok(&ROOT, dir.shard(), MutateOp::Quota(assign));
    let shared: Vec<_> = (0..4).map(|n| (ShardId(n), owner, Space::new(0, 4))).collect();
    world.share_one(owner, &shared);
    let made = (0..40).filter(|n| world.make_file(&ROOT, dir, &format!("q{n}")).is_ok()).count();
    assert_eq!(made, 9, "the directory is one of the ten");
}

#[test]
fn rmdir_needs_all_partitions_empty_and_removes_them() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 60);
    assert_eq!(world.remove_dir(InodeId::ROOT, "d"), Err(Errno::NotEmpty));
    for n in 0..60 {
        world.remove_file(&ROOT, dir, &format!("f{n:04}")).unwrap();
        if n == 58 {
            assert_eq!(world.remove_dir(InodeId::ROOT, "d"), Err(Errno::NotEmpty));
            world.make_file(&ROOT, dir, "one more").unwrap();
            world.remove_file(&ROOT, dir, "one more").unwrap();
        }
    }
    let all = parts(&world, dir);
    world.remove_dir(InodeId::ROOT, "d").unwrap();
    let told = world.applied.iter().rev().find(|applied| !applied.remote_dirs.is_empty()).unwrap();
    assert!(all.iter().all(|part| told.remote_dirs.contains(part)), "all partitions are invalidated at the originator");
    for n in 0..10 {
        assert_eq!(world.make_file(&ROOT, dir, &format!("late{n}")), Err(Errno::NoEntry));
    }
    world.settle();
    let left: usize = (0..4).map(|n| world.rows(ShardId(n)).all(b'I').len()).sum();
    assert_eq!(left, 1, "the root");
    world.check_tree();
}

#[test]
fn a_split_directory_is_replaced_by_a_rename() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 60);
    let other = world.mkdir(&ROOT, InodeId::ROOT, "other", 0o755);
    let replace = |at: &[InodeId]| MutateOp::Rename {
        parent: at[0],
        name: "other".into(),
        new_parent: at[1],
        new_name: "d".into(),
        how: forebay_wire::meta::RenameHow::Replace,
        expected: Vec::new(),
    };
    let names = [(InodeId::ROOT, "other"), (InodeId::ROOT, "d")];
    assert_eq!(world.at_names(&ROOT, &names, replace), Err(Errno::NotEmpty));
    world.make_file(&ROOT, dir, "it lives").unwrap();
    world.remove_file(&ROOT, dir, "it lives").unwrap();
    for n in 0..60 {
        world.remove_file(&ROOT, dir, &format!("f{n:04}")).unwrap();
    }
    world.at_names(&ROOT, &names, replace).unwrap();
    assert_eq!(world.look_up(InodeId::ROOT, "d"), Ok(other));
    world.settle();
    world.check_tree();
}

#[test]
fn racing_rmdir_and_create_do_not_both_succeed() {
    for seed in 0..200 {
        let mut world = World::splitting(4, seed, FEW);
        let dir = split_directory(&mut world, FEW as usize + 2);
        for n in 0..FEW as usize + 2 {
            world.remove_file(&ROOT, dir, &format!("f{n:04}")).unwrap();
        }
        world.settle();
        (world.trouble, world.crashes) = (6, 12);
        let name = format!("n{seed}");
        let place = world.place(dir, &name);
        let create = world.mutation(SessionId(8), &ROOT, make(place, &name, NewNode::File, 0o644));
        let op = MutateOp::Rmdir { parent: InodeId::ROOT, name: "d".into(), expected: Vec::new() };
        let remove = world.mutation(SessionId(9), &ROOT, op);
        world.submit(ShardId(0), Input::Mutate(Box::new(remove.clone())));
        for _ in 0..world.rng.roll(12) {
            world.happen();
        }
        let created = world.send(place.shard(), &create);
        let removed = world.send(ShardId(0), &remove);
        (world.trouble, world.crashes) = (0, 0);
        world.settle();
        match (&created, &removed) {
            (MetaReply::Entry { .. }, MetaReply::Error(MetaError::Posix(Errno::NotEmpty))) => {
                world.look_up(dir, &name).unwrap();
            }
            (MetaReply::Error(MetaError::Posix(Errno::NoEntry)), MetaReply::Done) => {
                assert_eq!(world.look_up(InodeId::ROOT, "d"), Err(Errno::NoEntry));
            }
            other => panic!("seed {seed}: {other:?}"),
        }
        world.check();
        world.check_tree();
    }
}

#[test]
fn subdirectory_parents_and_cycles_span_partitions() {
    let mut world = World::splitting(4, 3, FEW);
    let dir = split_directory(&mut world, 60);
    let subs: Vec<InodeId> = (0..12).map(|n| world.make_dir(dir, &format!("s{n}")).unwrap()).collect();
    for sub in &subs {
        assert_eq!(world.look_up(*sub, ".."), Ok(dir));
    }
    let rename = |from: &'static str, to: &'static str| {
        move |at: &[InodeId]| MutateOp::Rename {
            parent: at[0],
            name: from.into(),
            new_parent: at[1],
            new_name: to.into(),
            how: forebay_wire::meta::RenameHow::Replace,
            expected: Vec::new(),
        }
    };
    // The subdirectory is writable only by the superuser, but renaming it within its parent needs no write permission
    // on it.
    world.set(&ROOT, dir, SetAttr { uid: Some(USER.uid), ..SetAttr::default() }).unwrap();
    for to in ["t0", "t1", "t2", "t3", "t4", "t5"] {
        let from = if to == "t0" { "s0" } else { ["t0", "t1", "t2", "t3", "t4"][usize::from(to.as_bytes()[1] - b'1')] };
        let op = |at: &[InodeId]| MutateOp::Rename {
            parent: at[0],
            name: from.into(),
            new_parent: at[1],
            new_name: to.into(),
            how: forebay_wire::meta::RenameHow::NoReplace,
            expected: Vec::new(),
        };
        world.at_names(&USER, &[(dir, from), (dir, to)], op).unwrap();
        assert_eq!(world.look_up(subs[0], ".."), Ok(dir));
    }
    // Try to move the split directory into itself, and into one of its subdirectories.
    for name in ["x1", "x2", "x3", "x4", "x5", "x6"] {
        let into = |at: &[InodeId]| MutateOp::Rename {
            parent: at[0],
            name: "d".into(),
            new_parent: at[1],
            new_name: name.into(),
            how: forebay_wire::meta::RenameHow::Replace,
            expected: Vec::new(),
        };
        assert_eq!(world.at_names(&ROOT, &[(InodeId::ROOT, "d"), (dir, name)], into), Err(Errno::Invalid));
        assert_eq!(world.at_names(&ROOT, &[(InodeId::ROOT, "d"), (subs[3], name)], into), Err(Errno::Invalid));
    }
    world.at_names(&ROOT, &[(dir, "s1"), (InodeId::ROOT, "out")], rename("s1", "out")).unwrap();
    assert_eq!(world.look_up(subs[1], ".."), Ok(InodeId::ROOT));
    world.at_names(&ROOT, &[(InodeId::ROOT, "out"), (dir, "back")], rename("out", "back")).unwrap();
    assert_eq!(world.look_up(subs[1], ".."), Ok(dir));
    world.settle();
    world.check();
    world.check_tree();
}

#[test]
fn partitions_are_delegated_after_split_completes() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o777);
    let delegate =
        |world: &mut World, dir: InodeId| world.read(&ROOT, dir.shard(), &ReadOp::Delegate { dir, known: None });
    for n in 0..60 {
        world.make_file(&ROOT, dir, &format!("f{n:04}")).unwrap();
    }
    while !world.learn(dir) {
        world.happen();
    }
    assert_eq!(delegate(&mut world, dir), Err(Errno::Again), "entries are being moved");
    world.settle();
    world.learn(dir);
    let mut names = 0;
    for (place, part) in parts(&world, dir).into_iter().enumerate() {
        let Ok(MetaReply::Delegated(delegated)) = delegate(&mut world, part) else { panic!("{part} is not delegated") };
        let layout = &world.layouts[&dir];
        assert!(delegated.names.iter().all(|entry| layout.part_of(&entry.name) == place), "{part}");
        names += delegated.names.len();
    }
    assert_eq!(names, 60);
}

#[test]
fn logged_unlink_removes_files_in_other_shards() {
    let mut world = World::splitting(4, 1, FEW);
    let dir = split_directory(&mut world, 60);
    let part = parts(&world, dir)[1];
    let Ok(MetaReply::Delegated(delegated)) =
        world.read(&ROOT, part.shard(), &ReadOp::Delegate { dir: part, known: None })
    else {
        panic!("not delegated")
    };
    let elsewhere: Vec<_> = delegated.names.iter().filter(|entry| entry.ino.shard() != part.shard()).collect();
    assert!(elsewhere.len() > 3, "they were made before the directory was split");
    let twice = elsewhere[0];
    let link = MutateOp::Link { ino: twice.ino, parent: InodeId::ROOT, name: "second".into() };
    world.ok(&ROOT, InodeId::ROOT.shard(), link);
    let unlink = |entry: &&DirEntry| LoggedOp {
        now: world.now,
        ino: None,
        cred: ROOT,
        op: MutateOp::Unlink { parent: part, name: entry.name.clone() },
    };
    let ops = elsewhere.iter().map(unlink).collect();
    let done = world.ok(&ROOT, part.shard(), MutateOp::Logged { ops });
    assert_eq!(done, MetaReply::Logged { failed: Vec::new(), over: Vec::new() });
    assert_eq!(world.names(dir).len(), 60 - elsewhere.len(), "names are gone at once");
    world.settle();
    assert_eq!(world.attr(twice.ino).nlink, 1);
    for entry in &elsewhere[1..] {
        let ino = entry.ino;
        assert_eq!(world.read(&ROOT, ino.shard(), &ReadOp::GetAttr { ino }), Err(Errno::NoEntry), "{ino}");
    }
    world.check();
    world.check_tree();
}
