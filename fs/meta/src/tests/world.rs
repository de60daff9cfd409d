//! A small simulation of a few shards, with reordered, duplicated and lost messages, and crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use forebay_env::{Batch, Durability, Kv, MemoryKv};
use forebay_types::{
    Cred, Errno, FileKind, FsId, Geometry, InodeId, LifetimeClass, Limits, LogPosition, OpId, Owner, PgId, SessionId,
    ShardId, Space, Timestamp,
};
use forebay_wire::meta::{
    Layout, MetaCall, MetaError, MetaReply, MutateOp, Mutation, NewNode, PeerAction, PeerStep, QuotaChange, ReadOp,
};

use crate::key::{Keys, StatePrefix};
use crate::namespace::access::Inherited;
use crate::namespace::dir::{self, NewInode};
use crate::record::Inode;
use crate::touch::{directory_of, unlinked_by_step};
use crate::tx::Tx;
use crate::{
    Applied, Decision, Effect, Input, OpenTable, Placement, Progress, ReceiptKey, Shard, ShardConfig, TxnDriver, decide,
};

pub const FS: FsId = FsId(1);
pub const CODE: Geometry = Geometry { data: 2, parity: 1 };

/// A small seeded PRNG that chooses the next event.
pub struct Rng(pub u64);

impl Rng {
    pub fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

/// Three placement groups of this geometry.
pub struct Groups(pub Geometry);

impl Placement for Groups {
    fn pick(&self, count: u32, _: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        Ok((0..count).map(|n| (PgId(n % 3), self.0)).collect())
    }
}

pub fn receipt_key() -> ReceiptKey {
    ReceiptKey::derive(b"test")
}

pub struct Host {
    pub kv: Arc<MemoryKv>,
    pub shard: Shard<Arc<MemoryKv>>,
    pub opens: OpenTable,
}

/// A pending event.
#[derive(Clone)]
enum Flying {
    /// An input arrives at a shard.
    Input(ShardId, Input),
    /// A shard's transaction driver sends its next requests.
    TxnDriver(ShardId, TxnDriver),
}

pub struct World {
    pub hosts: Vec<Host>,
    pub rng: Rng,
    pub now: Timestamp,
    /// The erasure code of new stripes.
    pub code: Geometry,
    /// One in this many messages is lost, and as many are duplicated; 0 for none.
    pub trouble: u64,
    /// One in this many steps crashes a host; 0 for none.
    pub crashes: u64,
    /// Quota demand that was refused for lack of budget, until budgets are next distributed.
    pub wanted: Vec<(ShardId, Owner, Space)>,
    /// Quota limits by owner. A refusal for lack of budget triggers a redistribution within them.
    pub limits: BTreeMap<Owner, Limits>,
    /// The simulated client's cached partition layouts.
    pub layouts: BTreeMap<InodeId, Layout>,
    expected_before: Vec<InodeId>,
    split_above: u64,
    /// The results of all applied entries, in all shards.
    pub applied: Vec<Applied>,
    flying: Vec<Flying>,
    /// Transaction drivers that must retry. They resume when something has changed.
    resting: Vec<Flying>,
    replies: BTreeMap<OpId, MetaReply>,
    sequence: BTreeMap<SessionId, u64>,
}

/// The key of an entry in a shard's log, which is not replicated here.
fn log_key(shard: u16, index: u64) -> Vec<u8> {
    [&b"log"[..], &shard.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// Asserts that a step changes no directory but its own. A step waits only for that directory's delegation to end, so
/// any other could still be delegated.
fn changes_its_directory_only(shard: &Shard<Arc<MemoryKv>>, step: &PeerStep, applied: &Applied) {
    let made = match &step.action {
        // These steps change only a partition, which is not delegated at that time.
        PeerAction::MakePart { .. } | PeerAction::SetPart { .. } | PeerAction::GiveNames { .. } => return,
        PeerAction::MakeDirectory { ino, .. } => Some(*ino),
        _ => None,
    };
    let is_directory = |ino| shard.attr(FS, ino).unwrap().is_some_and(|attr| attr.kind == FileKind::Directory);
    let mut directories = applied.changed.iter().map(|(_, ino)| *ino).filter(|ino| is_directory(*ino));
    // The originator of a log's step has changed its own copies, and the step waits for other sessions' delegations.
    let logged = if matches!(step.action, PeerAction::Relink { .. }) { unlinked_by_step(&step.action) } else { vec![] };
    let other =
        directories.find(|ino| ![made, directory_of(&step.action)].contains(&Some(*ino)) && !logged.contains(ino));
    assert_eq!(other, None, "{step:?} changes it");
}

fn open(kv: &Arc<MemoryKv>, n: u16, count: u16, split_above: u64) -> Shard<Arc<MemoryKv>> {
    // A small window, so that a split takes several steps.
    let (receipt_key, split_window) = (receipt_key(), 7);
    let config = ShardConfig { shard: ShardId(n), shard_count: count, receipt_key, split_above, split_window };
    let mut shard = Shard::open(kv.clone(), config).unwrap();
    let (start, end) = (log_key(n, shard.applied().index + 1), log_key(n, u64::MAX));
    for (index, (_, bytes)) in (shard.applied().index + 1..).zip(kv.scan(&start, &end, usize::MAX).unwrap()) {
        shard.apply(LogPosition { index, term: 1 }, &crate::Entry::decode(&bytes).unwrap()).unwrap();
    }
    shard
}

impl World {
    pub fn new(shards: u16, seed: u64) -> Self {
        Self::splitting(shards, seed, u64::MAX)
    }

    /// A simulation in which directories with more than `split_above` entries are split.
    pub fn splitting(shards: u16, seed: u64, split_above: u64) -> Self {
        let host = |n| {
            let kv = Arc::new(MemoryKv::new());
            Host { shard: open(&kv, n, shards, split_above), kv, opens: OpenTable::new() }
        };
        let mut world = Self {
            hosts: (0..shards).map(host).collect(),
            rng: Rng(seed),
            now: Timestamp { secs: 1_000_000, nanos: 0 },
            code: CODE,
            trouble: 0,
            crashes: 0,
            wanted: Vec::new(),
            limits: BTreeMap::new(),
            layouts: BTreeMap::new(),
            expected_before: Vec::new(),
            split_above,
            applied: Vec::new(),
            flying: Vec::new(),
            resting: Vec::new(),
            replies: BTreeMap::new(),
            sequence: BTreeMap::new(),
        };
        world.ok(&Cred::ROOT, ShardId(0), MutateOp::MakeRoot);
        world
    }

    pub fn submit(&mut self, to: ShardId, input: Input) -> Option<MetaReply> {
        self.now.secs += 1;
        let host = &mut self.hosts[usize::from(to.0)];
        let entry = match host.shard.prepare(self.now, &Groups(self.code), &mut host.opens, input.clone()) {
            Ok(entry) => entry,
            Err(error) => return Some(MetaReply::Error(error)),
        };
        assert_eq!(crate::Entry::decode(&entry.encode()).unwrap(), entry);
        let index = host.shard.applied().index + 1;
        let mut batch = Batch::default();
        batch.put(log_key(to.0, index), entry.encode());
        host.kv.write(batch, Durability::Flushed).unwrap();
        let applied = host.shard.apply(LogPosition { index, term: 1 }, &entry).unwrap();
        if let Input::Peer(step) = &entry.input {
            changes_its_directory_only(&host.shard, step, &applied);
        }
        self.applied.push(applied.clone());
        let Applied { reply, effects, .. } = applied;
        host.opens.settle(&entry);
        for effect in effects {
            match effect {
                Effect::Send(round) => self.fly(Flying::TxnDriver(to, TxnDriver::new(round))),
                Effect::Reply { id, reply } => {
                    self.replies.insert(id, reply);
                }
                Effect::Opened { fs, session, ino } => {
                    self.hosts[usize::from(to.0)].opens.opened(fs, session, ino);
                }
                Effect::Orphaned { fs, ino } => self.fly(Flying::Input(to, Input::Reap { fs, ino })),
                Effect::Wanted { owner, wanted, .. } => self.wanted.push((to, owner, wanted)),
                Effect::Crowded { fs, dir } => {
                    let parts = crate::parts_of(self.hosts.len() as u16);
                    self.fly(Flying::Input(to, Input::Split { fs, dir, parts }));
                }
                Effect::SessionEnded { session } => {
                    let host = &mut self.hosts[usize::from(to.0)];
                    host.opens.end_session(session);
                    self.reap(to);
                }
            }
        }
        if reply != Some(MetaReply::Error(MetaError::Busy)) {
            self.flying.append(&mut self.resting);
        }
        reply
    }

    fn is_trouble(&mut self) -> bool {
        self.trouble != 0 && self.rng.roll(self.trouble) == 0
    }

    fn fly(&mut self, what: Flying) {
        // A transaction driver is never lost, because it retries until it gets a reply.
        if matches!(what, Flying::TxnDriver(..)) || !self.is_trouble() {
            self.flying.push(what.clone());
        }
        if self.is_trouble() {
            self.flying.push(what);
        }
    }

    /// Runs a transaction driver: sends one of its pending requests, or all of them if `side_by_side`, and feeds it the
    /// replies. With `side_by_side` it advances by one commit's time, in which reads are free.
    fn run_txn_driver(&mut self, of: ShardId, mut txn_driver: TxnDriver, side_by_side: bool) {
        let mut asks = txn_driver.asks();
        if !side_by_side && asks.len() > 1 {
            asks = vec![asks.swap_remove(self.rng.roll(asks.len() as u64) as usize)];
        }
        let goes_on = side_by_side && matches!(asks[..], [(_, _, MetaCall::Read { .. })]);
        for (number, to, call) in asks {
            let Some(reply) = self.ask(to, call) else { return self.resting.push(Flying::TxnDriver(of, txn_driver)) };
            let come_to = txn_driver.answered(&self.hosts[usize::from(of.0)].shard, self.now, (number, reply)).unwrap();
            // This input cannot be lost in transit: either the driver's host leads the shard, or the input is not
            // needed.
            if let Progress::Ends { input, next } = come_to {
                self.flying.push(Flying::Input(of, *input));
                return self.flying.extend(next.map(|next| Flying::TxnDriver(of, *next)));
            }
        }
        if goes_on {
            self.run_txn_driver(of, txn_driver, true)
        } else {
            self.flying.push(Flying::TxnDriver(of, txn_driver))
        }
    }

    /// A shard's reply to another shard, or `None` if the request must be retried.
    fn ask(&mut self, to: ShardId, call: MetaCall) -> Option<MetaReply> {
        let reply = match call {
            MetaCall::Peer(step) => self.submit(to, Input::Peer(step)),
            MetaCall::Read { fs, session, cred, op } => {
                let host = &mut self.hosts[usize::from(to.0)];
                Some(host.shard.read(fs, session, &cred, &op, &mut host.opens))
            }
            other => panic!("unexpected cross-shard read {other:?}"),
        };
        reply.filter(|reply| *reply != MetaReply::Error(MetaError::Busy) && !self.is_trouble())
    }

    pub fn reap(&mut self, shard: ShardId) {
        let host = &mut self.hosts[usize::from(shard.0)];
        for input in host.shard.reaps(&mut host.opens).unwrap() {
            self.flying.push(Flying::Input(shard, input));
        }
    }

    fn crash(&mut self, n: u16) {
        let count = self.hosts.len() as u16;
        let host = &mut self.hosts[usize::from(n)];
        let keep = self.rng.roll(host.kv.unflushed() as u64 + 1);
        host.kv.crash(keep as usize);
        host.shard = open(&host.kv, n, count, self.split_above);
        let of = ShardId(n);
        let again = host.shard.outbox(100).unwrap();
        // The shard's transaction drivers die with its host.
        let lives = |what: &Flying| !matches!(what, Flying::TxnDriver(whose, _) if *whose == of);
        self.flying.retain(lives);
        self.resting.retain(lives);
        self.flying.extend(again.into_iter().map(|round| Flying::TxnDriver(of, TxnDriver::new(round))));
    }

    /// Runs one event: a message arrives, a host crashes, or all unanswered requests are resent.
    pub fn happen(&mut self) {
        if self.crashes != 0 && self.rng.roll(self.crashes) == 0 {
            let n = self.rng.roll(self.hosts.len() as u64) as u16;
            self.crash(n);
        }
        if self.flying.is_empty() {
            self.flying.append(&mut self.resting);
        }
        if self.flying.is_empty() {
            for host in &self.hosts {
                let (at, again) = (host.shard.id(), host.shard.outbox(100).unwrap());
                self.flying.extend(again.into_iter().map(|round| Flying::TxnDriver(at, TxnDriver::new(round))));
                let orphans = host.shard.orphans(None, 100).unwrap();
                self.flying.extend(orphans.into_iter().map(|(fs, ino)| Flying::Input(at, Input::Reap { fs, ino })));
            }
        }
        if !self.flying.is_empty() {
            let n = self.rng.roll(self.flying.len() as u64) as usize;
            let what = self.flying.swap_remove(n);
            self.let_happen(what, false);
        }
    }

    fn let_happen(&mut self, what: Flying, side_by_side: bool) {
        match what {
            Flying::Input(to, input) => drop(self.submit(to, input)),
            Flying::TxnDriver(of, txn_driver) => self.run_txn_driver(of, txn_driver, side_by_side),
        }
    }

    /// Counts the sequential commits that a mutation waits for, assuming that all commits take equally long and nothing
    /// else takes time.
    pub fn commits_awaited(&mut self, cred: &Cred, to: ShardId, op: MutateOp) -> usize {
        self.settle();
        let mutation = self.mutation(SessionId(7), cred, op);
        let (id, mut commits) = (mutation.id, 1);
        let mut reply = self.submit(to, Input::Mutate(Box::new(mutation)));
        while reply.is_none() {
            let before = self.applied.len();
            for what in std::mem::take(&mut self.flying) {
                self.let_happen(what, true);
            }
            commits += usize::from(self.applied.len() > before);
            reply = self
                .replies
                .get(&id)
                .cloned()
                .or_else(|| self.flying.iter().find_map(|what| self.predicted_reply(what)));
        }
        assert!(!matches!(reply, Some(MetaReply::Error(_))), "{reply:?}");
        commits
    }

    /// The early reply that a shard may send before this input is applied, if any.
    fn predicted_reply(&self, what: &Flying) -> Option<MetaReply> {
        let Flying::Input(to, input) = what else { return None };
        let shard = &self.hosts[usize::from(to.0)].shard;
        let entry = shard.prepare(self.now, &Groups(self.code), &mut OpenTable::new(), input.clone()).ok()?;
        let Applied { effects, changed, .. } = shard.early_reply(&entry)?;
        assert_eq!(changed, []);
        effects.into_iter().find_map(|effect| if let Effect::Reply { reply, .. } = effect { Some(reply) } else { None })
    }

    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            let open = |h: &Host| h.shard.outbox(1).unwrap().is_empty();
            if self.flying.is_empty() && self.resting.is_empty() && self.hosts.iter().all(open) {
                return;
            }
            self.happen();
        }
        let waits: Vec<_> = self.hosts.iter().flat_map(|host| host.shard.outbox(10).unwrap()).collect();
        panic!("the shards do not quiesce: {waits:#?}");
    }

    /// The client's hint for the inode at a name. With faults enabled it is often empty, or names other inodes.
    fn expected(&mut self, dir: InodeId, name: &[u8]) -> Vec<InodeId> {
        let shard = |ino: InodeId| &self.hosts[usize::from(ino.shard().0)].shard;
        let found = shard(dir).find(FS, dir, name).ok().flatten().map(|(ino, _)| ino);
        let inode = found.and_then(|ino| shard(ino).view(self.now).inode(FS, ino).ok().flatten());
        let split = inode.as_ref().and_then(Inode::split);
        let right: Vec<InodeId> = split.map_or_else(|| found.into_iter().collect(), |split| split.parts.clone());
        self.expected_before.extend(&right);
        if self.trouble == 0 || self.expected_before.is_empty() || self.rng.roll(2) == 0 {
            return right;
        }
        let (kept, wrong) = (self.rng.roll(2) as usize, self.rng.roll(3));
        let any = |_| self.expected_before[self.rng.roll(self.expected_before.len() as u64) as usize];
        right.into_iter().take(kept).chain((0..wrong).map(any)).collect()
    }

    pub fn mutation(&mut self, session: SessionId, cred: &Cred, mut op: MutateOp) -> Mutation {
        if let MutateOp::Rmdir { parent, name, expected }
        | MutateOp::Rename { new_parent: parent, new_name: name, expected, .. } = &mut op
            && expected.is_empty()
        {
            *expected = self.expected(*parent, name);
        }
        let sequence = self.sequence.entry(session).or_insert(0);
        *sequence += 1;
        let id = OpId { session, sequence: *sequence };
        // Leave the last few replies unacknowledged.
        Mutation { fs: FS, id, acknowledged_below: sequence.saturating_sub(3), cred: cred.clone(), op }
    }

    /// Sends a mutation once, without waiting for its reply.
    pub fn begin(&mut self, to: ShardId, op: MutateOp) {
        let mutation = self.mutation(SessionId(9), &Cred::ROOT, op);
        self.submit(to, Input::Mutate(Box::new(mutation)));
    }

    /// Resends a mutation until it gets a reply. With faults enabled, it sometimes resends it even then.
    pub fn send(&mut self, to: ShardId, mutation: &Mutation) -> MetaReply {
        for _ in 0..10_000 {
            let mut reply = self.submit(to, Input::Mutate(Box::new(mutation.clone())));
            for _ in 0..200 {
                if reply.is_some() {
                    break;
                }
                self.happen();
                reply = self.replies.get(&mutation.id).cloned();
            }
            match reply {
                Some(MetaReply::Error(MetaError::Busy)) => {
                    self.replies.remove(&mutation.id);
                    self.share();
                    self.happen();
                }
                Some(reply) if self.trouble == 0 || self.rng.roll(2) == 0 => return reply,
                _ => {}
            }
        }
        panic!("no answer to {mutation:?} under {:?}", self.limits);
    }

    /// Redistributes budgets for the demand since the last call, as the leader of shard 0 does.
    pub fn share(&mut self) {
        let wanted = std::mem::take(&mut self.wanted);
        let owners: BTreeSet<Owner> = wanted.iter().map(|(_, owner, _)| *owner).collect();
        for owner in owners {
            self.share_one(owner, &wanted);
        }
    }

    pub fn share_one(&mut self, owner: Owner, wanted: &[(ShardId, Owner, Space)]) {
        let mut usage = BTreeMap::new();
        for n in 0..self.hosts.len() as u16 {
            let op = ReadOp::OwnerUsage { owners: vec![owner] };
            let Ok(MetaReply::OwnerUsage(found)) = self.read(&Cred::ROOT, ShardId(n), &op) else { panic!("usage") };
            let mut found = found[0];
            for (_, _, space) in wanted.iter().filter(|(at, of, _)| (*at, *of) == (ShardId(n), owner)) {
                let most = &mut found.wanted;
                *most = Space::new(most.bytes.max(space.bytes), most.inodes.max(space.inodes));
            }
            usage.insert(ShardId(n), found);
        }
        for Decision { shard, after, budget } in decide(self.limits.get(&owner).copied(), &usage, &BTreeMap::new()) {
            let change = QuotaChange::Share { owner, after, budget };
            let mutation = self.mutation(SessionId(8), &Cred::ROOT, MutateOp::Quota(change));
            // A lost update is repeated after the next refusal.
            self.submit(shard, Input::Mutate(Box::new(mutation)));
        }
    }

    pub fn call(&mut self, cred: &Cred, to: ShardId, op: MutateOp) -> Result<MetaReply, MetaError> {
        let mutation = self.mutation(SessionId(7), cred, op);
        match self.send(to, &mutation) {
            MetaReply::Error(error) => Err(error),
            reply => Ok(reply),
        }
    }

    pub fn ok(&mut self, cred: &Cred, to: ShardId, op: MutateOp) -> MetaReply {
        self.call(cred, to, op.clone()).unwrap_or_else(|error| panic!("{op:?}: {error}"))
    }

    pub fn errno(&mut self, cred: &Cred, to: ShardId, op: MutateOp) -> Option<Errno> {
        match self.call(cred, to, op.clone()) {
            Ok(_) => None,
            Err(MetaError::Posix(errno)) => Some(errno),
            Err(other) => panic!("{op:?}: {other}"),
        }
    }

    pub fn read(&mut self, cred: &Cred, to: ShardId, op: &ReadOp) -> Result<MetaReply, Errno> {
        for _ in 0..1000 {
            let host = &mut self.hosts[usize::from(to.0)];
            match host.shard.read(FS, SessionId(7), cred, op, &mut host.opens) {
                MetaReply::Error(MetaError::Posix(errno)) => return Err(errno),
                MetaReply::Error(MetaError::Busy) => self.happen(),
                MetaReply::Error(other) => panic!("{op:?}: {other}"),
                reply => return Ok(reply),
            }
        }
        panic!("busy for ever: {op:?}");
    }

    pub fn attr(&mut self, ino: InodeId) -> forebay_types::Attr {
        match self.read(&Cred::ROOT, ino.shard(), &ReadOp::GetAttr { ino }) {
            Ok(MetaReply::Attr(attr)) => attr,
            other => panic!("{other:?}"),
        }
    }

    pub fn mkdir(&mut self, cred: &Cred, parent: InodeId, name: &str, mode: u16) -> InodeId {
        let op = MutateOp::Mkdir { parent, name: Bytes::copy_from_slice(name.as_bytes()), mode: mode.into() };
        entry(&self.ok(cred, parent.shard(), op))
    }

    pub fn create(&mut self, cred: &Cred, parent: InodeId, name: &str, mode: u16) -> InodeId {
        entry(&self.ok(cred, parent.shard(), make(parent, name, NewNode::File, mode)))
    }

    /// Checks each shard's local invariants.
    pub fn check(&mut self) {
        for host in &self.hosts {
            assert_eq!(host.shard.fsck().unwrap(), [], "{}", host.shard.id());
        }
    }

    /// Walks the tree from the root. Checks that each directory appears once, that link counts are right, and that
    /// every inode is reachable.
    pub fn check_tree(&mut self) {
        let mut names: BTreeMap<InodeId, u32> = BTreeMap::new();
        let mut todo = vec![(InodeId::ROOT, InodeId::ROOT)];
        let mut dirs = BTreeSet::new();
        while let Some((dir, parent)) = todo.pop() {
            assert!(dirs.insert(dir), "{dir} is in two places");
            let entries = self.list(dir, 4096, &mut |_| {});
            assert_eq!((entries[0].ino, entries[1].ino), (dir, parent));
            for entry in &entries[2..] {
                *names.entry(entry.ino).or_default() += 1;
                if entry.kind == FileKind::Directory {
                    todo.push((entry.ino, dir));
                }
            }
        }
        let mut reached = names.len() as u64 + 1;
        for (ino, count) in names {
            let attr = self.attr(ino);
            if attr.kind != FileKind::Directory {
                assert_eq!(attr.nlink, count, "{ino}");
            }
        }
        for n in 0..self.hosts.len() {
            let Ok(MetaReply::Statfs(statfs)) = self.read(&Cred::ROOT, ShardId(n as u16), &ReadOp::Statfs) else {
                panic!("statfs")
            };
            reached -= statfs.used_inodes;
        }
        assert_eq!(reached, 0, "unreachable inodes");
        assert_eq!(self.fsck(false).findings, [], "the check of all shards");
    }
}

pub fn entry(reply: &MetaReply) -> InodeId {
    match reply {
        MetaReply::Entry { ino, .. } => *ino,
        other => panic!("{other:?}"),
    }
}

pub fn make(parent: InodeId, name: &str, node: NewNode, mode: u16) -> MutateOp {
    let name = Bytes::copy_from_slice(name.as_bytes());
    MutateOp::Create { parent, name, node, mode: mode.into(), exclusive: true, open: false, content: None }
}

/// A standalone inode that is stored in no shard.
pub(crate) fn inode(kind: FileKind, mode: u16, uid: u32, gid: u32) -> Inode {
    let (kv, keys) = (MemoryKv::new(), Keys(StatePrefix::FIRST, ShardId(0)));
    let inherited = Inherited { gid, mode, acl: None, default_acl: None };
    let (ino, class) = (InodeId::ROOT, LifetimeClass::default());
    let birth = NewInode { ino, kind, parent: ino, uid, class, quota_dir: None, inherited };
    dir::born(&Tx::new(&kv, keys, 1, Timestamp::default()), birth)
}
