//! A client links, unlinks and changes acquired files locally, in delegated directories of several shards.

use bytes::Bytes;
use forebay_types::{Cred, Errno, InodeId, SessionId, ShardId};
use forebay_wire::meta::{LinkChange, LoggedOp, MetaReply, MutateOp, ReadOp, SetAttr, XattrWhen};

use super::world::{FS, Rng, World};
use crate::key::{Keys, StatePrefix};
use crate::store::Store;
use crate::{DelegatedTree, LocalRun};

const ROOT: &Cred = &Cred::ROOT;
const SHARDS: u16 = 3;

/// Has a delegated directory on each shard, and holds the files `f0` and `f1` of each.
struct Client {
    world: World,
    trees: Vec<DelegatedTree>,
    dirs: Vec<InodeId>,
    files: Vec<InodeId>,
    log: Vec<LoggedOp>,
}

fn set_xattr(ino: InodeId, value: u64) -> MutateOp {
    MutateOp::SetXattr { ino, name: "user.x".into(), value: value.to_string().into(), when: XattrWhen::Always }
}

impl Client {
    fn new(seed: u64) -> Self {
        let (mut world, mut trees, mut dirs, mut files) = (World::new(SHARDS, seed), vec![], vec![], vec![]);
        for shard in (0..SHARDS).map(ShardId) {
            let mut made = (0..).map(|n| world.mkdir(ROOT, InodeId::ROOT, &format!("{shard}.{n}"), 0o777));
            let dir = made.find(|dir| dir.shard() == shard).unwrap();
            let inodes = Vec::from(["f0", "f1"].map(|name| world.create(ROOT, dir, name, 0o644)));
            world.ok(ROOT, shard, set_xattr(inodes[0], 0));
            let mut tree = DelegatedTree::new(FS, SessionId(7), shard, SHARDS);
            let asked = [ReadOp::Delegate { dir, known: None }, ReadOp::Acquire { inodes: inodes.clone() }];
            let replies = asked.map(|op| world.read(ROOT, shard, &op).unwrap());
            let [MetaReply::Delegated(delegated), MetaReply::Acquired { files: acquired, .. }] = &replies else {
                panic!("{replies:?}")
            };
            dirs.push(tree.add_directory(delegated).unwrap());
            acquired.iter().for_each(|file| tree.acquire(file).unwrap());
            trees.push(tree);
            files.extend(inodes);
        }
        Self { world, trees, dirs, files, log: Vec::new() }
    }

    fn run(&mut self, op: &MutateOp) {
        let shard = op.shard().unwrap();
        if self.log.last().is_some_and(|last| last.op.shard() != Some(shard)) {
            assert_eq!(self.send(), [0; 0]);
        }
        self.world.now.nanos += 1;
        let tree = &mut self.trees[usize::from(shard.0)];
        let file = op.victim().map_or(Some(op.inodes()[0]), |(dir, name)| tree.find(dir, name));
        let across = file.filter(|ino| ino.shard() != shard).zip(tree.link_count_of(op));
        let run = match across {
            Some(_) => tree.run_across(self.world.now, ROOT, op),
            None => tree.run(self.world.now, None, ROOT, op),
        };
        let LocalRun::Done(_, logged) = run else { panic!("{op:?} did not run locally") };
        if let Some(((ino, count), logged)) = across.zip(logged.as_ref()) {
            self.trees[usize::from(ino.shard().0)].relink(&LinkChange { ino, at: logged.now, count }).unwrap();
        }
        self.log.extend(logged.map(|logged| *logged));
        self.files.retain(|ino| self.trees[usize::from(ino.shard().0)].knows(*ino));
    }

    /// Returns the positions of the refused operations.
    fn send(&mut self) -> Vec<u32> {
        let ops = std::mem::take(&mut self.log);
        let Some(shard) = ops.first().and_then(|logged| logged.op.shard()) else { return Vec::new() };
        let reply = self.world.ok(ROOT, shard, MutateOp::Logged { ops });
        let MetaReply::Logged { failed, .. } = reply else { panic!("{reply:?}") };
        failed.into_iter().map(|(place, _)| place).collect()
    }

    /// The reply to the batch is enough for the shards to have the client's rows.
    fn check(&mut self) {
        assert_eq!(self.send(), [0; 0]);
        for &ino in self.dirs.iter().chain(&self.files) {
            let (keys, at) = (Keys(StatePrefix::FIRST, ino.shard()), usize::from(ino.shard().0));
            for (start, end) in b"DIKNX".map(|table| keys.of_inode(table, FS, ino)) {
                let rows = |kv: &dyn Store| kv.scan(&start, &end, usize::MAX).unwrap();
                assert_eq!(rows(&self.trees[at].rows), rows(&*self.world.hosts[at].kv), "{ino}");
            }
        }
    }
}

#[test]
fn the_shards_end_with_the_clients_rows() {
    for seed in 0..12 {
        let (mut client, mut rng) = (Client::new(seed), Rng(seed));
        (client.world.trouble, client.world.crashes) = (8, 30);
        for _ in 0..16 {
            let parent = client.dirs[rng.roll(SHARDS.into()) as usize];
            for _ in 0..8 {
                let Some(&ino) = client.files.get(rng.roll(6) as usize) else { continue };
                let name = Bytes::from(format!("f{}", rng.roll(5)));
                client.run(&match rng.roll(12) {
                    0 => MutateOp::SetAttr { ino, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } },
                    1 => set_xattr(ino, seed),
                    2..=5 => MutateOp::Unlink { parent, name },
                    _ => MutateOp::Link { ino, parent, name },
                });
            }
            client.check();
        }
        client.world.settle();
        client.world.check();
        client.world.check_tree();
    }
}

#[test]
fn a_link_to_a_file_that_has_vanished_leaves_no_entry() {
    let mut client = Client::new(1);
    let (parent, gone, kept) = (client.dirs[1], client.files[0], client.files[1]);
    for (ino, name) in [(gone, "a"), (kept, "b"), (gone, "c")] {
        client.run(&MutateOp::Link { ino, parent, name: name.into() });
    }
    client.run(&MutateOp::Unlink { parent, name: "c".into() });
    client.world.ok(ROOT, gone.shard(), MutateOp::Unlink { parent: client.dirs[0], name: "f0".into() });
    assert_eq!(client.send(), [0]);
    let found = client.world.read(ROOT, parent.shard(), &ReadOp::Lookup { parent, name: "a".into() });
    assert_eq!((found, client.world.attr(kept).nlink), (Err(Errno::NoEntry), 2));
    client.world.settle();
    client.world.check_tree();
}
