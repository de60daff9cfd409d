//! Frozen directories: the flag reaches every inode below them, and only the superuser changes those.

use forebay_types::frozen::{FrozenInode, XATTR};
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, Location, ObjectRef, TierId};
use forebay_wire::meta::{MetaReply, MutateOp, NewContent, NewNode, ReadOp, RenameHow, SetAttr, SetTime, XattrWhen};

use super::world::{World, entry, make};

const ROOT: Cred = Cred::ROOT;
const OWNER: Cred = Cred { uid: 7, gid: 7, groups: Vec::new() };

fn set_xattr(ino: InodeId, name: &'static str) -> MutateOp {
    MutateOp::SetXattr { ino, name: name.into(), value: "1".into(), when: XattrWhen::Always }
}

/// A frozen directory whose mode would let its owner change it.
fn dataset(world: &mut World) -> InodeId {
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "dataset", 0o700);
    world.set(&ROOT, dir, SetAttr { uid: Some(7), ..SetAttr::default() }).unwrap();
    world.ok(&ROOT, dir.shard(), set_xattr(dir, XATTR));
    dir
}

fn import(world: &mut World, dir: InodeId, name: &str, location: Location, sealed: bool) -> InodeId {
    let extents = vec![Extent { range: ByteRange::new(0, 3), location }];
    let new = NewContent { uid: 7, gid: 7, mtime: world.now, size: 3, extents, sealed };
    let op = |at: &[InodeId]| {
        let mut op = make(at[0], name, NewNode::File, 0o750);
        let MutateOp::Create { content, .. } = &mut op else { unreachable!() };
        *content = Some(Box::new(new.clone()));
        op
    };
    entry(&world.at_names(&ROOT, &[(dir, name)], op).unwrap())
}

fn inline() -> Location {
    Location::Inline("abc".into())
}

fn fetch(world: &mut World, ino: InodeId) -> Option<FrozenInode> {
    match world.read(&ROOT, ino.shard(), &ReadOp::FrozenInodes { inodes: vec![ino] }).unwrap() {
        MetaReply::Frozen(mut found) => found.pop(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_flag_is_inherited_across_shards_and_partitions() {
    let mut world = World::splitting(4, 1, 20);
    let dir = dataset(&mut world);
    let mut made = Vec::new();
    for number in 0..100 {
        made.push(world.make_dir(dir, &format!("d{number}")).unwrap());
        made.push(import(&mut world, dir, &format!("f{number}"), inline(), true));
        world.settle();
    }
    assert!(world.learn(dir), "the directory is split");
    assert!(made.iter().any(|ino| ino.shard() != dir.shard()));
    for ino in made {
        let mode = fetch(&mut world, ino).expect("it is frozen").attr.mode;
        assert!(mode == 0o755 || mode == 0o750, "{mode:o}");
    }
    // A change of the directory is copied to its partitions, which must stay frozen.
    world.set(&ROOT, dir, SetAttr { mode: Some(0o770), ..SetAttr::default() }).unwrap();
    for number in 0..20 {
        assert_eq!(world.make_file(&OWNER, dir, &format!("stray{number}")), Err(Errno::Access));
    }
    world.check();
    world.check_tree();
}

#[test]
fn owner_cannot_change_but_superuser_can_remove() {
    let mut world = World::new(1, 1);
    let dir = dataset(&mut world);
    let (file, shard) = (import(&mut world, dir, "file", inline(), true), dir.shard());
    let scratch = world.mkdir(&ROOT, InodeId::ROOT, "scratch", 0o777);
    world.create(&OWNER, scratch, "own", 0o644);
    let before = (world.attr(dir), world.attr(file));
    let rename = |(parent, name): (InodeId, &'static str), (new_parent, new_name): (InodeId, &'static str)| {
        let (name, new_name) = (name.into(), new_name.into());
        MutateOp::Rename { parent, name, new_parent, new_name, how: RenameHow::Replace, expected: Vec::new() }
    };
    let set = |set| MutateOp::SetAttr { ino: file, set };
    for (op, errno) in [
        (make(dir, "new", NewNode::File, 0o644), Errno::Access),
        (MutateOp::Mkdir { parent: dir, name: "new".into(), mode: 0o755.into() }, Errno::Access),
        (MutateOp::Unlink { parent: dir, name: "file".into() }, Errno::Access),
        (MutateOp::Link { ino: file, parent: dir, name: "new".into() }, Errno::Access),
        (rename((dir, "file"), (scratch, "taken")), Errno::Access),
        (rename((scratch, "own"), (dir, "file")), Errno::Access),
        (set(SetAttr { mtime: Some(SetTime::Now), ..SetAttr::default() }), Errno::NotPermitted),
        (set(SetAttr { gid: Some(7), ..SetAttr::default() }), Errno::NotPermitted),
        (set_xattr(file, "user.note"), Errno::NotPermitted),
        (set_xattr(dir, "system.posix_acl_access"), Errno::NotPermitted),
    ] {
        assert_eq!(world.errno(&OWNER, shard, op.clone()), Some(errno), "{op:?}");
    }
    for ino in [dir, file] {
        world.set(&OWNER, ino, SetAttr { mode: Some(0o777), ..SetAttr::default() }).unwrap();
    }
    assert_eq!((world.attr(dir), world.attr(file)), before, "chmod succeeds and changes nothing");
    world.set(&ROOT, file, SetAttr { mode: Some(0o440), ..SetAttr::default() }).unwrap();
    for (asked, left) in [(0o666, 0o440), (0o6777, 0o550), (0, 0o550)] {
        world.set(&OWNER, file, SetAttr { mode: Some(asked), ..SetAttr::default() }).unwrap();
        assert_eq!(world.attr(file).mode, left, "chmod {asked:o} can only make it executable");
    }
    let unfreeze = MutateOp::RemoveXattr { ino: dir, name: XATTR.into() };
    assert_eq!(world.errno(&ROOT, shard, unfreeze), Some(Errno::NotPermitted));
    world.remove_file(&ROOT, dir, "file").unwrap();
    world.remove_dir(InodeId::ROOT, "dataset").unwrap();
    world.settle();
    world.check();
}

#[test]
fn freezing_requires_superuser_and_empty_directory() {
    let mut world = World::new(1, 1);
    let dir = world.mkdir(&ROOT, InodeId::ROOT, "dir", 0o777);
    let (own, file) = (world.mkdir(&OWNER, dir, "own", 0o755), world.create(&OWNER, dir, "file", 0o644));
    for (cred, ino, errno) in
        [(&OWNER, own, Errno::NotPermitted), (&ROOT, dir, Errno::NotEmpty), (&ROOT, file, Errno::NotDirectory)]
    {
        assert_eq!(world.errno(cred, ino.shard(), set_xattr(ino, XATTR)), Some(errno));
        assert_eq!(fetch(&mut world, ino), None);
    }
    let frozen = dataset(&mut world);
    import(&mut world, frozen, "file", inline(), true);
    world.ok(&ROOT, frozen.shard(), set_xattr(frozen, XATTR));
}

#[test]
fn leaseless_reads_return_only_immutable_data() {
    let mut world = World::new(1, 1);
    let dir = dataset(&mut world);
    let object = ObjectRef { tier: TierId(1), key: "k".into(), etag: "e".into(), object_bytes: 3, offset: 0 };
    let hot = import(&mut world, dir, "hot", inline(), true);
    let cold = import(&mut world, dir, "cold", Location::Object(object), true);
    let unsealed = import(&mut world, dir, "unsealed", inline(), false);
    let found = fetch(&mut world, hot).unwrap();
    assert_eq!(found.extents, Some(vec![Extent { range: ByteRange::new(0, 3), location: inline() }]));
    assert_eq!(fetch(&mut world, cold).unwrap().extents, None);
    assert_eq!(fetch(&mut world, unsealed), None);
    let lookup = ReadOp::FrozenLookup { parent: dir, name: "hot".into() };
    assert_eq!(world.read(&ROOT, dir.shard(), &lookup), Ok(MetaReply::Frozen(vec![found])));
    for op in [lookup, ReadOp::FrozenInodes { inodes: vec![hot] }] {
        assert_eq!(world.read(&OWNER, dir.shard(), &op), Err(Errno::Access));
    }
}

#[test]
fn a_frozen_directory_is_not_delegated() {
    let mut world = World::new(1, 1);
    let frozen = dataset(&mut world);
    for (dir, is_delegated) in [(InodeId::ROOT, true), (frozen, false)] {
        let reply = world.read(&Cred::ROOT, dir.shard(), &ReadOp::Delegate { dir, known: None });
        assert_eq!(matches!(reply, Ok(MetaReply::Delegated(_))), is_delegated, "{reply:?}");
    }
}
