//! One mutation that creates a small tree.

use forebay_types::{Cred, Errno, InodeId, ShardId, limits};
use forebay_wire::meta::{MutateOp, NewNode, ReadOp, TreeEntry};

use crate::tests::world::{World, entry};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;
const USER: Cred = Cred { uid: 7, gid: 8, groups: Vec::new() };

fn tree(entries: Vec<TreeEntry>) -> MutateOp {
    MutateOp::CreateTree { parent: InodeId::ROOT, entries }
}

fn lookup(world: &mut World, parent: InodeId, name: &'static str) -> Result<InodeId, Errno> {
    world.read(&ROOT, parent.shard(), &ReadOp::Lookup { parent, name: name.into() }).map(|reply| entry(&reply))
}

#[test]
fn a_tree_takes_one_commit_and_stays_in_its_shard() {
    let mut world = World::new(16, 1);
    let own = TreeEntry { below: Some(0), cred: USER, ..TreeEntry::directory("own", 0o700) };
    let link = TreeEntry::leaf(1, "link", 0o777, NewNode::Symlink("..".into()));
    assert_eq!(world.commits_awaited(&ROOT, S0, tree(vec![TreeEntry::directory("top", 0o777), own, link])), 1);
    let top = lookup(&mut world, InodeId::ROOT, "top").unwrap();
    let own = lookup(&mut world, top, "own").unwrap();
    let link = lookup(&mut world, own, "link").unwrap();
    assert_eq!([top, own, link].map(InodeId::shard), [S0; 3]);
    let attr = world.attr(own);
    assert_eq!((attr.uid, attr.gid, attr.mode, world.attr(top).nlink), (7, 8, 0o700, 3));
    world.check();
}

#[test]
fn a_refused_tree_creates_nothing() {
    let mut world = World::new(4, 1);
    let top = || TreeEntry::directory("top", 0o755);
    let file = |below| TreeEntry::leaf(below, "file", 0o644, NewNode::File);
    for (entries, errno) in [
        (vec![top(), top()], Errno::Exists),
        (vec![top(), file(1)], Errno::Invalid),
        (vec![top(), file(0), file(1)], Errno::NotDirectory),
        (vec![top(), TreeEntry { cred: USER, ..file(0) }], Errno::Access),
        (vec![top(); limits::FILES_PER_COMMIT + 1], Errno::Invalid),
    ] {
        assert_eq!(world.errno(&ROOT, S0, tree(entries)), Some(errno));
    }
    assert_eq!(world.errno(&USER, S0, tree(vec![top()])), Some(Errno::NotPermitted));
    assert_eq!(lookup(&mut world, InodeId::ROOT, "top"), Err(Errno::NoEntry));
    world.check();
}
