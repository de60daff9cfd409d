//! A client links, renames, unlinks and changes acquired inodes locally, in delegated directories of several shards.

use bytes::Bytes;
use forebay_types::{Cred, Errno, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{
    LinkChange, LinkEffect, LoggedOp, MetaReply, MutateOp, ReadOp, RenameHow, SetAttr, SetTime, XattrWhen,
};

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
    /// The files that the log links or moves across shards, and the names that it may have to undo.
    unsettled: (Vec<InodeId>, Vec<(InodeId, Bytes)>),
}

fn rename((parent, name): (InodeId, &str), (new_parent, new_name): (InodeId, &str)) -> MutateOp {
    let [name, new_name] = [name, new_name].map(|name| Bytes::copy_from_slice(name.as_bytes()));
    MutateOp::Rename { parent, name, new_parent, new_name, how: RenameHow::Replace, expected: Vec::new() }
}

fn set_xattr(ino: InodeId, value: u64) -> MutateOp {
    MutateOp::SetXattr { ino, name: "user.x".into(), value: value.to_string().into(), when: XattrWhen::Always }
}

impl Client {
    /// Each of the first directories also has a subdirectory `f2`, `f3` and so on for each offset from its shard.
    fn new(seed: u64, offsets: &[u16]) -> Self {
        let mut below = Vec::new();
        let (mut world, mut trees, mut dirs, mut files) = (World::new(SHARDS, seed), vec![], vec![], vec![]);
        for shard in (0..SHARDS).map(ShardId) {
            let mut made = (0..).map(|n| world.mkdir(ROOT, InodeId::ROOT, &format!("{shard}.{n}"), 0o777));
            let dir = made.find(|dir| dir.shard() == shard).unwrap();
            let inodes = Vec::from(["f0", "f1"].map(|name| world.create(ROOT, dir, name, 0o644)));
            world.ok(ROOT, shard, set_xattr(inodes[0], 0));
            for (n, offset) in (2..).zip(offsets) {
                below.push(loop {
                    let made = world.mkdir(ROOT, dir, &format!("f{n}"), 0o777);
                    if made.shard().0 == (shard.0 + offset) % SHARDS {
                        break made;
                    }
                    world.ok(
                        ROOT,
                        shard,
                        MutateOp::Rmdir { parent: dir, name: format!("f{n}").into(), expected: vec![] },
                    );
                    world.settle();
                });
            }
            let mut tree = DelegatedTree::new(FS, SessionId(7), shard, SHARDS);
            let asked = [
                ReadOp::Delegate { dir, known: None },
                ReadOp::Acquire { inodes: inodes.clone(), with_extents: seed.is_multiple_of(2) },
            ];
            let replies = asked.map(|op| world.read(ROOT, shard, &op).unwrap());
            let [MetaReply::Delegated(delegated), MetaReply::Acquired { files: acquired, .. }] = &replies else {
                panic!("{replies:?}")
            };
            dirs.push(tree.add_directory(delegated).unwrap());
            acquired.iter().for_each(|file| tree.acquire(file).unwrap());
            trees.push(tree);
            files.extend(inodes);
        }
        for dir in below {
            let reply = world.read(ROOT, dir.shard(), &ReadOp::Delegate { dir, known: None });
            let Ok(MetaReply::Delegated(delegated)) = reply else { panic!("{reply:?}") };
            dirs.push(trees[usize::from(dir.shard().0)].add_directory(&delegated).unwrap());
        }
        Self { world, trees, dirs, files, log: Vec::new(), unsettled: Default::default() }
    }

    /// Whether a client has the log sent before `op`.
    fn waits(&self, op: &MutateOp) -> bool {
        let (files, names) = &self.unsettled;
        let is_unsettled = |dir: InodeId, name: &Bytes| {
            let found = self.trees[usize::from(dir.shard().0)].find(dir, name);
            names.contains(&(dir, name.clone())) || found.is_some_and(|ino| files.contains(&ino))
        };
        let needs_names = match op {
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                is_unsettled(*parent, name) || is_unsettled(*new_parent, new_name)
            }
            MutateOp::Link { parent, name, .. } => names.contains(&(*parent, name.clone())),
            _ => false,
        };
        needs_names || self.log.last().is_some_and(|last| last.op.shard() != op.shard())
    }

    /// Returns whether the operation is logged.
    fn run(&mut self, op: &MutateOp) -> bool {
        if self.waits(op) {
            assert_eq!(self.send(), [0; 0]);
        }
        self.world.now.nanos += 1;
        let at = usize::from(op.shard().unwrap().0);
        let is_held = |change: &LinkChange| self.trees[usize::from(change.ino.shard().0)].may_relink(change);
        let changes = self.trees[at].changes_elsewhere(ROOT, op).filter(|all| all.iter().all(is_held));
        let run = match changes {
            Some(_) => self.trees[at].run_across(self.world.now, ROOT, op),
            None => self.trees[at].run(self.world.now, None, ROOT, op),
        };
        let LocalRun::Done(_, Some(logged)) = run else { return false };
        for change in changes.into_iter().flatten() {
            match (&change.effect, op) {
                (LinkEffect::Raised(_), _) => self.unsettled.0.push(change.ino),
                (LinkEffect::Entered(_), MutateOp::Rename { parent, name, .. }) => {
                    self.unsettled.1.push((*parent, name.clone()));
                }
                _ => {}
            }
            self.trees[usize::from(change.ino.shard().0)].relink(&LinkChange { at: logged.now, ..change }).unwrap();
        }
        self.log.push(*logged);
        self.files.retain(|ino| self.trees[usize::from(ino.shard().0)].knows(*ino));
        true
    }

    /// Returns the positions of the refused operations.
    fn send(&mut self) -> Vec<u32> {
        let ops = std::mem::take(&mut self.log);
        self.unsettled = Default::default();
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
        let (mut client, mut rng) = (Client::new(seed, &[]), Rng(seed));
        (client.world.trouble, client.world.crashes) = (8, 30);
        for _ in 0..16 {
            let parent = client.dirs[rng.roll(SHARDS.into()) as usize];
            for _ in 0..8 {
                let Some(&ino) = client.files.get(rng.roll(6) as usize) else { continue };
                let name = Bytes::from(format!("f{}", rng.roll(5)));
                let op = match rng.roll(12) {
                    0 => MutateOp::SetAttr { ino, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } },
                    1 => set_xattr(ino, seed),
                    2..=5 => MutateOp::Unlink { parent, name },
                    _ => MutateOp::Link { ino, parent, name },
                };
                let is_taken = |name: &Bytes| client.trees[usize::from(parent.shard().0)].find(parent, name).is_some();
                let succeeds = match &op {
                    MutateOp::Link { name, .. } => !is_taken(name),
                    MutateOp::Unlink { name, .. } => is_taken(name),
                    _ => true,
                };
                assert_eq!(client.run(&op), succeeds, "{op:?}");
            }
            client.check();
        }
        client.world.settle();
        client.world.check();
        client.world.check_tree();
    }
}

#[test]
fn the_shards_end_with_the_clients_rows_after_renames() {
    // Whether a directory is renamed, whether its inode is remote, and whether the new parent is the same, near or remote.
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..12 {
        let (mut client, mut rng) = (Client::new(seed, &[0, 0, 1]), Rng(seed));
        (client.world.trouble, client.world.crashes) = (8, 30);
        for _ in 0..16 {
            let parent = client.dirs[rng.roll(4) as usize];
            for _ in 0..12 {
                let [name, new_name] = [(); 2].map(|()| format!("f{}", rng.roll(7)));
                let Some(ino) = client.trees[usize::from(parent.shard().0)].find(parent, name.as_bytes()) else {
                    continue;
                };
                let into = [parent, client.dirs[rng.roll(3) as usize], client.dirs[rng.roll(12) as usize]]
                    [rng.roll(3) as usize];
                let time = Some(SetTime::At(Timestamp { secs: seed as i64, nanos: 0 }));
                let op = match rng.roll(10) {
                    0 => MutateOp::SetAttr { ino, set: SetAttr { gid: Some(5), mtime: time, ..SetAttr::default() } },
                    1 => MutateOp::Link { ino, parent: into, name: new_name.into() },
                    2 if rng.roll(3) == 0 => MutateOp::Unlink { parent, name: name.into() },
                    _ => rename((parent, &name), (into, &new_name)),
                };
                if client.run(&op) && matches!(op, MutateOp::Rename { .. }) {
                    let distance = u8::from(into != parent) + u8::from(into.shard() != parent.shard());
                    kinds.insert((client.dirs.contains(&ino), ino.shard() != parent.shard(), distance));
                }
            }
            client.check();
        }
        client.world.settle();
        client.world.check();
        client.world.check_tree();
    }
    let of_directories = Vec::from_iter(kinds.iter().filter(|kind| kind.0).map(|kind| (kind.1, kind.2)));
    assert_eq!((kinds.len(), of_directories), (9, vec![(false, 0), (false, 1), (true, 0)]), "{kinds:?}");
}

#[test]
fn a_move_whose_destination_has_changed_keeps_its_file() {
    let mut client = Client::new(1, &[0]);
    let (from, far, removed) = (client.dirs[0], client.dirs[1], client.dirs[4]);
    assert!(client.run(&rename((from, "f0"), (far, "taken"))) && client.run(&rename((from, "f1"), (removed, "x"))));
    // No client logs this.
    let op = MutateOp::Link { ino: client.files[0], parent: from, name: "f1".into() };
    client.log.push(LoggedOp { op, ..client.log[0].clone() });
    client.world.create(ROOT, far, "taken", 0o644);
    client.world.ok(ROOT, far.shard(), MutateOp::Rmdir { parent: far, name: "f2".into(), expected: vec![] });
    assert_eq!(client.send(), [0, 1, 2]);
    let aside = crate::conflict_name(b"taken", client.files[0]);
    for (parent, name, ino) in [(far, aside, client.files[0]), (from, "f1".into(), client.files[1])] {
        let found = client.world.read(ROOT, parent.shard(), &ReadOp::Lookup { parent, name });
        assert_eq!(super::world::entry(&found.unwrap()), ino);
    }
    client.world.settle();
    client.world.check_tree();
}

#[test]
fn a_link_to_a_file_that_has_vanished_leaves_no_entry() {
    let mut client = Client::new(1, &[]);
    let (parent, gone, kept) = (client.dirs[1], client.files[0], client.files[1]);
    for (ino, name) in [(gone, "a"), (kept, "b"), (gone, "c")] {
        client.run(&MutateOp::Link { ino, parent, name: name.into() });
    }
    client.run(&MutateOp::Unlink { parent, name: "c".into() });
    // No client logs this.
    client.log.push(LoggedOp { op: rename((parent, "a"), (parent, "d")), ..client.log[0].clone() });
    client.world.ok(ROOT, gone.shard(), MutateOp::Unlink { parent: client.dirs[0], name: "f0".into() });
    assert_eq!(client.send(), [0, 4]);
    let found = client.world.read(ROOT, parent.shard(), &ReadOp::Lookup { parent, name: "a".into() });
    assert_eq!((found, client.world.attr(kept).nlink), (Err(Errno::NoEntry), 2));
    client.world.settle();
    client.world.check_tree();
}
