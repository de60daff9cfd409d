//! A client runs operations locally in delegated directories, and the shard replays them later.

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_env::Pair;
use forebay_types::{Acl, ByteRange, Cred, Errno, Extent, FileKind, InodeId, Location, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{
    DirEntry, FileBytes, LoggedOp, MetaError, MetaReply, MutateOp, Named, NewNode, ReadOp, RenameHow, Replay,
    ReplayedOp, SetAttr, SetTime, XattrWhen,
};
use proptest::prelude::*;

use super::bytes::{allocate, commit, extent, receipts, stripe_at};
use super::world::{FS, Rng, World, entry, make};
use crate::key::{Keys, StatePrefix};
use crate::namespace::acl;
use crate::store::Store;
use crate::{DelegatedTree, LocalRun};

const SHARD: ShardId = ShardId(0);
const CLIENT: SessionId = SessionId(7);

fn users() -> [Cred; 3] {
    [Cred::ROOT, Cred { uid: 10, gid: 10, groups: vec![20] }, Cred { uid: 11, gid: 11, groups: Vec::new() }]
}

/// A client with its copy of the delegated directories, its operation log and its reserved inode numbers.
struct Client {
    world: World,
    delegated_tree: DelegatedTree,
    log: Vec<LoggedOp>,
    numbers: VecDeque<InodeId>,
    dirs: Vec<InodeId>,
}

impl Client {
    fn new(seed: u64) -> Self {
        let mut world = World::new(1, seed);
        let dirs: Vec<InodeId> = [("a", 0o777), ("b", 0o1777)]
            .map(|(name, mode)| world.mkdir(&Cred::ROOT, InodeId::ROOT, name, mode))
            .into();
        for (n, dir) in dirs.iter().enumerate() {
            world.create(&users()[n], *dir, "old", 0o644);
        }
        let mut client = Self {
            world,
            delegated_tree: DelegatedTree::new(FS, CLIENT, SHARD, 1),
            log: Vec::new(),
            numbers: VecDeque::new(),
            dirs: dirs.clone(),
        };
        dirs.into_iter().for_each(|dir| client.delegate(dir));
        client
    }

    fn delegate(&mut self, dir: InodeId) {
        let known = self.delegated_tree.known_names(dir);
        match self.world.read(&Cred::ROOT, SHARD, &ReadOp::Delegate { dir, known }) {
            Ok(MetaReply::Delegated(delegated)) => {
                assert_eq!(self.delegated_tree.add_directory(&delegated).unwrap(), dir)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Runs a mutation locally if possible, and otherwise on the shard.
    fn mutate(&mut self, cred: &Cred, op: MutateOp) -> MetaReply {
        loop {
            self.world.now.nanos += 1;
            match self.delegated_tree.run(self.world.now, self.numbers.front().copied(), cred, &op) {
                LocalRun::Done(reply, logged) => {
                    if let Some(logged) = logged {
                        self.numbers.pop_front_if(|number| logged.ino == Some(*number));
                        self.log.push(*logged);
                    }
                    return reply;
                }
                LocalRun::NeedsNumber => {
                    let reserve = MutateOp::ReserveInodes { count: 5 };
                    let MetaReply::Inodes { first, count } = self.world.ok(&Cred::ROOT, SHARD, reserve) else {
                        panic!("no numbers")
                    };
                    let all = (0..u64::from(count)).map(|n| InodeId::new(SHARD, first.counter() + n));
                    self.numbers.extend(all);
                }
                LocalRun::Elsewhere => return self.at_the_shard(cred, op),
            }
        }
    }

    fn at_the_shard(&mut self, cred: &Cred, op: MutateOp) -> MetaReply {
        self.flush();
        for ino in Vec::from_iter(self.delegated_tree.loose_files()) {
            self.tell_open(ino);
            self.delegated_tree.forget_file(ino);
        }
        match &op {
            MutateOp::Mkdir { .. } | MutateOp::Rmdir { .. } => {}
            MutateOp::Unlink { parent, name } => {
                let named = self.delegated_tree.dentry(*parent, name).unwrap().map(|dentry| dentry.ino);
                if let Some(ino) =
                    named.filter(|ino| self.delegated_tree.knows(*ino) && !self.delegated_tree.has_directory(*ino))
                {
                    self.tell_open(ino);
                    self.delegated_tree.forget_file(ino);
                }
            }
            // Release all delegations, since directories that move are among those that would be revoked.
            _ => self
                .delegated_tree
                .directories()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|dir| self.forget_directory(dir)),
        }
        let reply = self.world.call(cred, SHARD, op.clone()).unwrap_or_else(MetaReply::Error);
        match op {
            MutateOp::Mkdir { .. } | MutateOp::Unlink { .. } | MutateOp::Rmdir { .. }
                if matches!(reply, MetaReply::Error(_)) => {}
            MutateOp::Mkdir { parent, name, .. } => {
                let dir = self.world.attr(parent);
                self.delegated_tree.name_made(&dir, &name, entry(&reply), FileKind::Directory).unwrap();
            }
            MutateOp::Unlink { parent, name } | MutateOp::Rmdir { parent, name, .. } => {
                let dir = self.world.attr(parent);
                self.delegated_tree.name_removed(&dir, &name).unwrap();
            }
            _ => self.dirs.clone().into_iter().for_each(|dir| self.delegate(dir)),
        }
        reply
    }

    fn tell_open(&mut self, ino: InodeId) {
        if self.delegated_tree.is_open(ino) {
            let open = ReadOp::Open { ino, read: false, write: false, turn: 0 };
            self.world.read(&Cred::ROOT, SHARD, &open).unwrap();
        }
    }

    fn forget_directory(&mut self, dir: InodeId) {
        for ino in self.delegated_tree.files_of(dir).unwrap() {
            self.tell_open(ino);
            self.delegated_tree.forget_file(ino);
        }
        self.delegated_tree.leave_directory(dir);
    }

    /// Runs a few operations of another client in a directory that is currently not delegated.
    fn is_visited(&mut self, dir: InodeId, rng: &mut Rng) {
        for _ in 0..rng.roll(4) {
            let op = match rng.roll(4) {
                0 => MutateOp::Unlink { parent: dir, name: name(rng) },
                1 => {
                    let how = [RenameHow::Replace, RenameHow::Exchange][rng.roll(2) as usize];
                    MutateOp::Rename {
                        parent: dir,
                        name: name(rng),
                        new_parent: dir,
                        new_name: name(rng),
                        how,
                        expected: Vec::new(),
                    }
                }
                _ => make(dir, ["f4", "f5", "f6", "f7"][rng.roll(4) as usize], NewNode::File, 0o644),
            };
            // The leader revokes the delegation of a directory that is renamed.
            if let MutateOp::Rename { name, new_name, .. } = &op {
                for name in [name, new_name] {
                    let lookup = ReadOp::Lookup { parent: dir, name: name.clone() };
                    if let Ok(MetaReply::Entry { ino, .. }) = self.world.read(&Cred::ROOT, SHARD, &lookup)
                        && self.delegated_tree.has_directory(ino)
                    {
                        self.forget_directory(ino);
                    }
                }
            }
            // Ignore errors: some names are missing or already exist.
            let _ = self.world.call(&Cred::ROOT, SHARD, op);
            self.world.settle();
        }
    }

    /// Acquires up to `most` files that other clients created, starting at `name`.
    fn adopt(&mut self, dir: InodeId, name: &[u8], most: usize) -> usize {
        let inodes = self.delegated_tree.acquirable_files(dir, name, most, |_| true).unwrap();
        match self.world.read(&Cred::ROOT, SHARD, &ReadOp::Adopt { inodes }) {
            Ok(MetaReply::Adopted(files)) => {
                files.iter().for_each(|(ino, record)| self.delegated_tree.adopt(*ino, record).unwrap());
                files.len()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Acquires a file by its number, or what a thin one lacks.
    fn acquire(&mut self, ino: InodeId, with_extents: bool) {
        let reply = self.world.read(&Cred::ROOT, SHARD, &ReadOp::Acquire { inodes: vec![ino], with_extents });
        let Ok(MetaReply::Acquired { files, .. }) = reply else { panic!("{reply:?}") };
        files.iter().for_each(|file| self.delegated_tree.acquire(file).unwrap());
    }

    fn flush(&mut self) {
        let ops = std::mem::take(&mut self.log);
        if ops.is_empty() {
            return;
        }
        let done = self.world.ok(&Cred::ROOT, SHARD, MutateOp::Logged { ops: ops.clone() });
        assert_eq!(done, MetaReply::Logged { failed: Vec::new(), over: Vec::new() }, "{ops:#?}");
        self.world.settle();
    }

    /// Rows of an inode in some tables.
    fn rows(&self, kv: &dyn Store, tables: &[u8], ino: InodeId) -> Vec<Pair> {
        let keys = Keys(StatePrefix::FIRST, SHARD);
        let ranges = tables.iter().map(|table| keys.of_inode(*table, FS, ino));
        ranges.flat_map(|(start, end)| kv.scan(&start, &end, usize::MAX).unwrap()).collect()
    }

    /// Checks that the client's copy has the same rows as the shard.
    fn check(&mut self) {
        self.flush();
        let shard = self.world.hosts[0].kv.clone();
        for dir in self.delegated_tree.directories().collect::<Vec<_>>() {
            let here = self.rows(&self.delegated_tree.rows, b"DIK", dir);
            assert_eq!(here, self.rows(&*shard, b"DIK", dir), "{dir}");
            for ino in self.delegated_tree.files_of(dir).unwrap() {
                let tables: &[u8] = if self.delegated_tree.has_full_file(ino) { b"EIX" } else { b"I" };
                assert_eq!(self.rows(&self.delegated_tree.rows, tables, ino), self.rows(&*shard, tables, ino), "{ino}");
            }
        }
        self.world.check();
    }
}

fn name(rng: &mut Rng) -> Bytes {
    let names = ["f0", "f1", "f2", "f3", "old", "sub", "."];
    Bytes::from_static(names[rng.roll(names.len() as u64) as usize].as_bytes())
}

/// Marks a commit as write-back, whose writer has moved on.
fn behind(mut op: MutateOp) -> MutateOp {
    if let MutateOp::Commit { behind, .. } = &mut op {
        *behind = true;
    }
    op
}

/// A random operation that an application could run in one of the directories.
pub(super) fn set_acl(ino: InodeId, name: &'static [u8]) -> MutateOp {
    let list = Acl { owner: 7, users: vec![(10, 7)], group: 5, groups: Vec::new(), mask: Some(7), other: 5 };
    MutateOp::SetXattr { ino, name: name.into(), value: acl::encode(&list), when: XattrWhen::Always }
}

fn any_op(rng: &mut Rng, client: &mut Client) -> MutateOp {
    let dirs = client.dirs.clone();
    let dir = dirs[rng.roll(2) as usize];
    let found = client.delegated_tree.dentry(dir, &name(rng)).unwrap().map(|d| d.ino);
    let ino = found.filter(|_| rng.roll(8) != 0).unwrap_or(dir);
    match rng.roll(21) {
        18..=19 => MutateOp::Link { ino, parent: dirs[rng.roll(2) as usize], name: name(rng) },
        20 => MutateOp::RemoveXattr { ino, name: "user.x".into() },
        0..=4 => {
            let node = if rng.roll(4) == 0 { NewNode::Symlink("there".into()) } else { NewNode::File };
            let (name, mode) = (name(rng), ([0o600, 0o666, 0o4755][rng.roll(3) as usize]).into());
            let (exclusive, open) = (rng.roll(2) == 0, rng.roll(3) == 0 && node == NewNode::File);
            MutateOp::Create { parent: dir, name, node, mode, exclusive, open, content: None }
        }
        5..=6 => MutateOp::Unlink { parent: dir, name: name(rng) },
        7..=8 => {
            let how = [RenameHow::Replace, RenameHow::NoReplace, RenameHow::Exchange][rng.roll(3) as usize];
            let (new_parent, new_name) = (dirs[rng.roll(2) as usize], name(rng));
            MutateOp::Rename { parent: dir, name: name(rng), new_parent, new_name, how, expected: Vec::new() }
        }
        9..=10 => {
            let some = |rng: &mut Rng, one_in: u64| (rng.roll(one_in) == 0).then_some(());
            let set = SetAttr {
                mode: some(rng, 2).map(|()| rng.roll(0o10000) as u16),
                uid: some(rng, 6).map(|()| 10 + rng.roll(2) as u32),
                gid: some(rng, 4).map(|()| 10 * (1 + rng.roll(2) as u32)),
                size: some(rng, 4).map(|()| rng.roll(40)),
                atime: some(rng, 4).map(|()| SetTime::Now),
                mtime: some(rng, 4).map(|()| SetTime::At(Timestamp { secs: rng.roll(9) as i64, nanos: 1 })),
                ..SetAttr::default()
            };
            MutateOp::SetAttr { ino, set }
        }
        11..=12 => {
            let (at, len) = (rng.roll(30), 1 + rng.roll(10));
            let bytes = Bytes::from(vec![rng.roll(256) as u8; len as usize]);
            let stripe = allocate(&mut client.world, 1)[0];
            let in_stripe = vec![extent(at, len, stripe_at(stripe, rng.roll(2000) as u32))];
            match rng.roll(4) {
                0 => behind(commit(ino, in_stripe, receipts(stripe, 3))),
                1 => {
                    let other = client
                        .delegated_tree
                        .dentry(dir, &name(rng))
                        .unwrap()
                        .map(|d| d.ino)
                        .filter(|other| *other != ino);
                    let file = |ino| FileBytes {
                        ino,
                        extents: in_stripe.clone(),
                        size_at_least: at + len,
                        touch: Some(client.world.now),
                        drop_privileges: rng.0.is_multiple_of(2),
                    };
                    let files = [ino].into_iter().chain(other).map(file).collect();
                    MutateOp::CommitAll { files, receipts: receipts(stripe, 3) }
                }
                _ => commit(ino, vec![extent(at, len, Location::Inline(bytes))], Vec::new()),
            }
        }
        13 if ino == dirs[0] => match rng.roll(3) {
            0 => set_acl(ino, acl::ACCESS),
            1 => set_acl(ino, acl::DEFAULT),
            _ => MutateOp::RemoveXattr { ino, name: acl::DEFAULT.into() },
        },
        13 => {
            let when = [XattrWhen::Always, XattrWhen::Absent, XattrWhen::Present][rng.roll(3) as usize];
            MutateOp::SetXattr { ino, name: "user.x".into(), value: "v".into(), when }
        }
        14 => MutateOp::Mkdir { parent: dir, name: name(rng), mode: 0o755.into() },
        15..=16 => {
            let range = ByteRange::new(rng.roll(30), 1 + rng.roll(20));
            let (zero, keep_size, drop_privileges) = (rng.roll(8) == 0, rng.roll(2) == 0, rng.roll(2) == 0);
            MutateOp::Reserve { ino, range, zero, keep_size, drop_privileges, free_bytes: u64::MAX }
        }
        _ => MutateOp::Rmdir { parent: dir, name: name(rng), expected: Vec::new() },
    }
}

fn replay(seed: u64) {
    let mut rng = Rng(seed);
    let mut client = Client::new(seed);
    let mut here = 0;
    for _ in 0..120 {
        let op = any_op(&mut rng, &mut client);
        let cred = &users()[rng.roll(3) as usize];
        let flushed = client.log.len();
        client.mutate(cred, op);
        here += usize::from(client.log.len() > flushed);
        if rng.roll(12) == 0 {
            let (dir, name) = (client.dirs[rng.roll(2) as usize], name(&mut rng));
            if let Some(dentry) = client.delegated_tree.dentry(dir, &name).unwrap() {
                client.delegated_tree.read(&Cred::ROOT, &ReadOp::Close { ino: dentry.ino, turn: 0 });
            }
        }
        match rng.roll(40) {
            0 => client.check(),
            1 => {
                client.flush();
                let dir = client.dirs[rng.roll(2) as usize];
                client.forget_directory(dir);
                client.is_visited(dir, &mut rng);
                client.delegate(dir);
            }
            2..=6 => client.flush(),
            7..=10 => {
                let (dir, name) = (client.dirs[rng.roll(2) as usize], name(&mut rng));
                client.adopt(dir, &name, 1 + rng.roll(3) as usize);
            }
            roll @ 12..=22 => {
                let found = client.delegated_tree.find(client.dirs[rng.roll(2) as usize], &name(&mut rng));
                found.into_iter().for_each(|ino| client.acquire(ino, roll > 15));
            }
            11 => {
                client.flush();
                let found = client.delegated_tree.dentry(client.dirs[rng.roll(2) as usize], &name(&mut rng)).unwrap();
                found.into_iter().for_each(|dentry| client.delegated_tree.thin_out(dentry.ino));
            }
            _ => {}
        }
    }
    client.check();
    assert!(here > 0, "nothing ran locally");
}

#[test]
fn replay_matches_after_another_client_renames_a_delegated_directory() {
    replay(292_502_927_535_479_516);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn replay_matches_client_copy(seed in any::<u64>()) {
        replay(seed);
    }
}

/// A client that still has a directory's entries receives only the additions, unless an entry was removed since.
#[test]
fn redelegation_sends_only_new_entries() {
    let mut client = Client::new(9);
    let dir = client.dirs[0];
    let told = |client: &mut Client| -> Vec<Bytes> {
        let known = client.delegated_tree.known_names(dir);
        match client.world.read(&Cred::ROOT, SHARD, &ReadOp::Delegate { dir, known }) {
            Ok(MetaReply::Delegated(delegated)) => delegated.names.into_iter().map(|entry| entry.name).collect(),
            other => panic!("{other:?}"),
        }
    };
    let (old, new): (Vec<Bytes>, Vec<Bytes>) = (vec!["old".into()], vec!["new".into()]);
    assert_eq!(told(&mut client), old);
    client.forget_directory(dir);
    client.world.create(&Cred::ROOT, dir, "new", 0o644);
    assert_eq!((told(&mut client), client.delegated_tree.find(dir, b"old")), (new.clone(), None));
    client.delegate(dir);
    assert!(client.delegated_tree.find(dir, b"old").is_some() && client.delegated_tree.find(dir, b"new").is_some());
    client.check();
    client.forget_directory(dir);
    client.world.ok(&Cred::ROOT, SHARD, MutateOp::Unlink { parent: dir, name: "old".into() });
    client.world.settle();
    client.world.create(&Cred::ROOT, dir, "old", 0o644);
    assert_eq!(told(&mut client), [new, old].concat());
    client.delegate(dir);
    client.check();
}

#[test]
fn local_create_and_unlink_leave_nothing() {
    let mut client = Client::new(1);
    let dir = client.dirs[0];
    let made = client.mutate(&Cred::ROOT, make(dir, "x", NewNode::File, 0o600));
    let ino = entry(&made);
    client.mutate(&Cred::ROOT, MutateOp::Unlink { parent: dir, name: "x".into() });
    assert!(!client.delegated_tree.knows(ino));
    assert_eq!(client.log.len(), 2);
    client.check();
    assert!(client.world.hosts[0].shard.attr(FS, ino).unwrap().is_none());
    assert!(client.world.hosts[0].shard.orphans(None, 9).unwrap().is_empty());
}

#[test]
fn acquired_files_are_removed_and_renamed_locally() {
    let mut client = Client::new(6);
    let dir = client.world.mkdir(&Cred::ROOT, InodeId::ROOT, "cold", 0o755);
    for n in 0..20 {
        let ino = client.world.create(&Cred::ROOT, dir, &format!("f{n:02}"), 0o644);
        let bytes = Location::Inline(Bytes::from_static(b"some bytes"));
        let extents = vec![Extent { range: ByteRange::new(0, 10), location: bytes }];
        client.world.ok(&Cred::ROOT, SHARD, commit(ino, extents, Vec::new()));
    }
    let (sub, hard) = (client.world.mkdir(&Cred::ROOT, dir, "sub", 0o755), "f19");
    let linked = client.world.hosts[0].shard.find(FS, dir, hard.as_bytes()).unwrap().unwrap().0;
    client.world.ok(&Cred::ROOT, SHARD, MutateOp::Link { ino: linked, parent: InodeId::ROOT, name: "hard".into() });
    client.delegate(dir);
    let unlink = |name: &str| MutateOp::Unlink { parent: dir, name: Bytes::copy_from_slice(name.as_bytes()) };
    let elsewhere = |client: &mut Client, op| {
        assert_eq!(client.delegated_tree.run(client.world.now, None, &Cred::ROOT, &op), LocalRun::Elsewhere, "{op:?}");
    };
    elsewhere(&mut client, unlink("f03"));
    // Earlier names, directories and files with several links are not acquired.
    assert_eq!(client.adopt(dir, b"f03", 4), 4);
    assert_eq!(client.adopt(dir, b"f03", 100), 12);
    elsewhere(&mut client, unlink("f02"));
    elsewhere(&mut client, unlink(hard));
    assert!(!client.delegated_tree.knows(sub));
    for n in 3..18 {
        client.mutate(&Cred::ROOT, unlink(&format!("f{n:02}")));
    }
    let how = RenameHow::Replace;
    let (name, new_name) = ("f18".into(), "new".into());
    client.mutate(
        &Cred::ROOT,
        MutateOp::Rename { parent: dir, name, new_parent: dir, new_name, how, expected: Vec::new() },
    );
    assert_eq!(client.log.len(), 16, "everything ran locally");
    // Only its attributes are local, so reads, writes and truncation go to the shard.
    let ino = client.delegated_tree.find(dir, b"new").unwrap();
    assert_eq!(
        client.delegated_tree.read(&Cred::ROOT, &ReadOp::Extents { ino, range: ByteRange::new(0, 10), must: false }),
        None
    );
    elsewhere(&mut client, MutateOp::SetAttr { ino, set: SetAttr { size: Some(3), ..SetAttr::default() } });
    client.check();
    assert_eq!(client.world.hosts[0].shard.find(FS, dir, b"new").unwrap().unwrap().0, ino);
}

#[test]
fn replay_is_idempotent_and_rejects_bad_inode_numbers() {
    let mut client = Client::new(2);
    let dir = client.dirs[0];
    client.mutate(&Cred::ROOT, make(dir, "x", NewNode::File, 0o600));
    let ops = client.log.clone();
    let log = client.world.mutation(CLIENT, &Cred::ROOT, MutateOp::Logged { ops: ops.clone() });
    for _ in 0..2 {
        assert_eq!(client.world.send(SHARD, &log), MetaReply::Logged { failed: Vec::new(), over: Vec::new() });
    }
    // A number that is already used, one that was never reserved, and one from another shard.
    let used = ops[0].ino.unwrap();
    for ino in [used, InodeId::new(SHARD, u64::from(u32::MAX)), InodeId::new(ShardId(3), 5)] {
        let op = make(dir, "y", NewNode::File, 0o600);
        let again = LoggedOp { ino: Some(ino), op, ..ops[0].clone() };
        let reply = client.world.ok(&Cred::ROOT, SHARD, MutateOp::Logged { ops: vec![again] });
        let MetaReply::Logged { failed, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(failed.len(), 1, "{ino}: {failed:?}");
    }
    // An operation that may not appear in a log fails individually.
    let op = MutateOp::Tmpfile { parent: dir, mode: 0o600.into(), linkable: true };
    let nameless = LoggedOp { ino: None, op, ..ops[0].clone() };
    let reply = client.world.ok(&Cred::ROOT, SHARD, MutateOp::Logged { ops: vec![nameless] });
    assert_eq!(reply, MetaReply::Logged { failed: vec![(0, MetaError::Posix(Errno::Invalid))], over: Vec::new() });
}

#[test]
fn unlink_of_open_file_falls_back_to_shard() {
    let mut client = Client::new(3);
    let dir = client.dirs[0];
    let open = MutateOp::Create {
        parent: dir,
        name: "x".into(),
        node: NewNode::File,
        mode: 0o600.into(),
        exclusive: true,
        open: true,
        content: None,
    };
    let made = client.mutate(&Cred::ROOT, open);
    assert!(client.delegated_tree.is_open(entry(&made)));
    let unlink = MutateOp::Unlink { parent: dir, name: "x".into() };
    assert_eq!(client.delegated_tree.run(client.world.now, None, &Cred::ROOT, &unlink), LocalRun::Elsewhere);
    client.at_the_shard(&Cred::ROOT, unlink);
    assert!(client.world.hosts[0].shard.is_orphan(FS, entry(&made)).unwrap(), "it is open still");
}

#[test]
fn acls_are_read_and_changed_locally_but_other_xattrs_are_not() {
    let mut client = Client::new(5);
    let dir = client.dirs[0];
    let get = |name: &'static str| ReadOp::GetXattr { ino: dir, name: name.into() };
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        let none = MetaReply::Error(MetaError::Posix(Errno::NoData));
        assert_eq!(client.delegated_tree.read(&Cred::ROOT, &get(name)), Some(none), "{name}");
    }
    assert_eq!(client.delegated_tree.read(&Cred::ROOT, &get("user.x")), None);
    client.mutate(&Cred::ROOT, set_acl(dir, acl::ACCESS));
    client.mutate(&Cred::ROOT, set_acl(dir, acl::DEFAULT));
    client.mutate(&Cred::ROOT, MutateOp::Mkdir { parent: dir, name: "heir".into(), mode: 0o755.into() });
    client.mutate(&Cred::ROOT, MutateOp::RemoveXattr { ino: dir, name: acl::DEFAULT.into() });
    assert_eq!(client.log.len(), 4);
    client.check();
    let other = MutateOp::RemoveXattr { ino: dir, name: "user.x".into() };
    assert_eq!(client.delegated_tree.run(client.world.now, None, &Cred::ROOT, &other), LocalRun::Elsewhere);
}

#[test]
fn a_logged_create_has_the_mode_that_its_caller_got() {
    let mut client = Client::new(5);
    let mode = forebay_types::NewMode { mode: 0o777, umask: 0o077 };
    client.mutate(&Cred::ROOT, MutateOp::Mkdir { parent: client.dirs[0], name: "private".into(), mode });
    let logged = client.log.last().map(|logged| &logged.op);
    assert!(matches!(logged, Some(MutateOp::Mkdir { mode, .. }) if *mode == 0o700.into()), "{logged:?}");
    client.check();
}

#[test]
fn entry_size_estimate_is_an_upper_bound() {
    let (name, ino, kind) = (Bytes::from(vec![b'x'; 255]), InodeId(u64::MAX), FileKind::Socket);
    let entry = DirEntry { name, ino, kind, cookie: (1 << 41) - 1, attr: None };
    assert!(forebay_wire::encode(&entry).len() < 255 + forebay_types::limits::BYTES_BESIDE_NAME);
}

#[test]
fn large_directory_is_not_delegated() {
    let mut client = Client::new(4);
    let dir = client.world.mkdir(&Cred::ROOT, InodeId::ROOT, "many", 0o755);
    for n in 0..=forebay_types::limits::NAMES_PER_DELEGATION {
        client.world.create(&Cred::ROOT, dir, &format!("f{n}"), 0o644);
    }
    assert_eq!(client.world.read(&Cred::ROOT, SHARD, &ReadOp::Delegate { dir, known: None }), Err(Errno::Again));
}

#[test]
fn logged_commit_needs_only_k_valid_receipts() {
    let mut client = Client::new(8);
    let dir = client.dirs[0];
    let made = client.mutate(&Cred::ROOT, make(dir, "x", NewNode::File, 0o600));
    let stripes = allocate(&mut client.world, 2);
    // One receipt short of a quorum, as if a slot had been reassigned after the client wrote the stripe.
    let bytes = |stripe| vec![extent(0, 10, stripe_at(stripe, 0))];
    client.mutate(&Cred::ROOT, behind(commit(entry(&made), bytes(stripes[0]), receipts(stripes[0], 2))));
    assert_eq!(client.log.len(), 2, "done here");
    client.check();
    let mut forged = receipts(stripes[1], 3);
    forged.iter_mut().skip(1).for_each(|receipt| receipt.seal[0] ^= 1);
    client.mutate(&Cred::ROOT, behind(commit(entry(&made), bytes(stripes[1]), forged)));
    let ops = std::mem::take(&mut client.log);
    let MetaReply::Logged { failed, .. } = client.world.ok(&Cred::ROOT, SHARD, MutateOp::Logged { ops }) else {
        panic!("no log")
    };
    assert!(matches!(failed[..], [(0, MetaError::NotDurable { have: 1, need: 2, .. })]), "{failed:?}");
}

#[test]
fn a_batch_fails_whole_if_its_client_can_write_a_stripe_again() {
    for replays in [false, true] {
        let mut client = Client::new(8);
        let made = client.mutate(&Cred::ROOT, make(client.dirs[0], "x", NewNode::File, 0o600));
        let stripe = allocate(&mut client.world, 1)[0];
        let commit_with =
            |count| behind(commit(entry(&made), vec![extent(0, 10, stripe_at(stripe, 0))], receipts(stripe, count)));
        client.mutate(&Cred::ROOT, commit_with(3));
        let (create, committed) = (client.log[0].clone(), client.log[1].clone());
        let batch = |count| {
            let last = [commit_with(count), MutateOp::Rewritable { stripes: vec![stripe] }];
            let ops = [create.clone()].into_iter().chain(last.map(|op| LoggedOp { op, ..committed.clone() }));
            let replayed = ops.clone().map(|logged| ReplayedOp::new(logged, Named::default())).collect();
            match replays {
                true => MutateOp::Replay(Replay { since_ms: 0, ops: replayed }),
                false => MutateOp::Logged { ops: ops.collect() },
            }
        };
        let refused = client.world.call(&Cred::ROOT, SHARD, batch(1));
        assert_eq!(refused, Err(MetaError::NotDurable { stripe, have: 1, need: 2 }));
        // The creation would fail if the refused batch had left its file.
        let accepted = client.world.ok(&Cred::ROOT, SHARD, batch(3));
        assert!(matches!(&accepted, MetaReply::Logged { failed, .. } if failed.is_empty()), "{accepted:?}");
    }
}
