//! Tests of log ordering, loss reporting and freezing.

use std::sync::Arc;

use bytes::Bytes;
use forebay_env::MemoryKv;
use forebay_meta::{OpenTable, Placement, ReceiptKey, Shard, ShardConfig};
use forebay_types::{
    ByteRange, Errno, Extent, FileKind, Geometry, LifetimeClass, Location, LogPosition, OpId, Owner, PgId, limits,
};
use forebay_wire::meta::{
    Allowance, Budget, MetaError, Mutation, NewNode, OwnerUsage, PeerAction, PeerStep, QuotaChange, TxnId,
};

use super::*;

const FS: FsId = FsId(1);
const ME: SessionId = SessionId(7);

struct Nowhere;

impl Placement for Nowhere {
    fn pick(&self, _: u32, _: LifetimeClass) -> Result<Vec<(PgId, Geometry)>, MetaError> {
        Err(MetaError::NoPlacement)
    }
}

/// Shards with delegated directories, and the client's mirrors of them.
pub(super) struct World {
    pub(super) shards: Vec<(Shard<Arc<MemoryKv>>, OpenTable)>,
    sequence: u64,
    pub(super) delegation_cache: DelegationCache,
    dirs: Vec<InodeId>,
}

impl World {
    pub(super) fn new(count: u16) -> Self {
        let open = |n| {
            let config = ShardConfig {
                shard: ShardId(n),
                shard_count: count,
                receipt_key: ReceiptKey::derive(b"test"),
                split_above: u64::MAX,
                split_window: forebay_meta::SPLIT_WINDOW,
            };
            (Shard::open(Arc::new(MemoryKv::new()), config).unwrap(), OpenTable::new())
        };
        let shards = (0..count).map(open).collect();
        let mut world = Self { shards, sequence: 0, delegation_cache: DelegationCache::default(), dirs: Vec::new() };
        world.at_shard(ShardId(0), MutateOp::MakeRoot);
        world.dirs.push(InodeId::ROOT);
        world.delegate(InodeId::ROOT);
        world
    }

    pub(super) fn at_shard(&mut self, shard: ShardId, op: MutateOp) -> MetaReply {
        self.sequence += 1;
        let id = OpId { session: ME, sequence: self.sequence };
        let mutation = Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op };
        let (state, opens) = &mut self.shards[usize::from(shard.0)];
        let now = Timestamp { secs: 1_000 + self.sequence as i64, nanos: 0 };
        let input = forebay_meta::Input::Mutate(Box::new(mutation));
        let entry = state.prepare(now, &Nowhere, opens, input).unwrap();
        let index = state.applied().index + 1;
        let applied = state.apply(LogPosition { index, term: 1 }, &entry).unwrap();
        opens.settle(&entry);
        applied.reply.expect("it is of one shard")
    }

    pub(super) fn delegate(&mut self, dir: InodeId) {
        let (state, opens) = &mut self.shards[usize::from(dir.shard().0)];
        let reply = state.read(FS, ME, &Cred::ROOT, &ReadOp::Delegate { dir, known: None }, opens);
        let MetaReply::Delegated(mut delegated) = reply else { panic!("{reply:?}") };
        delegated.now = Timestamp { secs: 1_000 + self.sequence as i64, nanos: 0 };
        self.delegation_cache.add((FS, ME), dir, self.shards.len() as u16, &delegated, 0).unwrap();
    }

    fn create(&mut self, dir: InodeId, name: &str) -> LocalResult {
        self.create_at(dir, name, 5)
    }

    fn create_at(&mut self, dir: InodeId, name: &str, now: Nanos) -> LocalResult {
        let (name, node) = (Bytes::copy_from_slice(name.as_bytes()), NewNode::File);
        let mode = 0o644.into();
        let op = MutateOp::Create { parent: dir, name, node, mode, exclusive: true, open: false, content: None };
        match self.delegation_cache.run(true, &Cred::ROOT, &op, now) {
            LocalResult::NeedsNumbers => {
                let reserve = MutateOp::ReserveInodes { count: 16 };
                let MetaReply::Inodes { first, count } = self.at_shard(dir.shard(), reserve) else { panic!() };
                self.delegation_cache.add_numbers(first, count);
                self.delegation_cache.run(true, &Cred::ROOT, &op, now)
            }
            here => here,
        }
    }

    pub(super) fn made(&mut self, name: &str) {
        let here = self.create(InodeId::ROOT, name);
        assert!(matches!(here, LocalResult::Answer(MetaReply::Entry { created: true, .. })), "{here:?}");
    }

    /// Sets an owner's inode budget on the first shard.
    fn share(&mut self, owner: Owner, after: u64, up_to: u64) {
        let budget = Budget { bytes: None, inodes: Some(Allowance { up_to, is_last: false }) };
        let change = QuotaChange::Share { owner, after, budget: Some(budget) };
        assert_eq!(self.at_shard(ShardId(0), MutateOp::Quota(change)), MetaReply::Done);
    }

    pub(super) fn usage(&mut self, shard: ShardId, owners: &[Owner]) -> Vec<OwnerUsage> {
        let (state, opens) = &mut self.shards[usize::from(shard.0)];
        let ask = ReadOp::OwnerUsage { owners: owners.to_vec() };
        let MetaReply::OwnerUsage(usage) = state.read(FS, ME, &Cred::ROOT, &ask, opens) else { panic!("no usage") };
        usage
    }

    /// Asks the shards which owners have quotas.
    fn ask_limits(&mut self, now: Nanos) -> Vec<Owner> {
        let mut asked = Vec::new();
        for (shard, owners) in self.delegation_cache.unknown_limits(now) {
            let usage = self.usage(shard, &owners);
            self.delegation_cache.note_limits(shard, &owners, &usage, now);
            asked.extend(owners);
        }
        asked
    }

    /// Applies the next round on the shards and processes the replies.
    pub(super) fn send(&mut self) -> Vec<BatchOutcome> {
        let mut sent = Vec::new();
        for (shard, batch) in self.delegation_cache.next_batches() {
            let reply = self.at_shard(shard, MutateOp::Logged { ops: batch.ops });
            sent.push(self.delegation_cache.answered(shard, batch.number, &reply.into()));
        }
        sent
    }
}

/// Two shards with a directory each.
fn two() -> (World, InodeId) {
    let mut world = World::new(2);
    // Create the directory as if the first shard had requested it.
    let ino = InodeId::new(ShardId(1), (1 << 40) + 1);
    let now = Timestamp { secs: 1, nanos: 0 };
    let (parent, class) = (InodeId::ROOT, LifetimeClass::LongLived);
    let (acl, default_acl, quota_dir) = (None, None, None);
    let action =
        PeerAction::MakeDirectory { ino, parent, mode: 0o755, uid: 0, gid: 0, class, acl, default_acl, quota_dir };
    let txn = TxnId { source: ShardId(0), number: 1 };
    let step = PeerStep { txn, step: 0, forget_below: 0, fs: FS, author: ME, now, action };
    let (state, opens) = &mut world.shards[1];
    let entry = state.prepare(now, &Nowhere, opens, forebay_meta::Input::Peer(step)).unwrap();
    let applied = state.apply(LogPosition { index: state.applied().index + 1, term: 1 }, &entry).unwrap();
    assert!(matches!(applied.reply, Some(MetaReply::Attr(attr)) if attr.kind == FileKind::Directory));
    world.delegate(ino);
    (world, ino)
}

#[test]
fn local_operations_reach_the_shard_in_order() {
    let mut world = World::new(1);
    for name in ["a", "b", "c"] {
        world.made(name);
    }
    assert_eq!(
        (world.delegation_cache.logged(), world.delegation_cache.sent(), world.delegation_cache.pending()),
        (3, 0, 3)
    );
    assert_eq!(world.delegation_cache.due(6), Some(5 + LOG_PAUSE_NS));
    let sent = world.send();
    assert_eq!(sent, [BatchOutcome::Done]);
    assert_eq!(
        (world.delegation_cache.sent(), world.delegation_cache.pending(), world.delegation_cache.due(6)),
        (3, 0, None)
    );
    let found = world.shards[0].0.find(FS, InodeId::ROOT, b"b").unwrap().map(|(ino, _)| ino);
    assert_eq!(found, world.delegation_cache.find(InodeId::ROOT, b"b"));
}

/// An unanswered batch must not count as its shard's whole log. Otherwise later operations on another shard would
/// overtake the rest of that log, and a sync in between would succeed too early.
#[test]
fn unanswered_batch_holds_back_all_later_operations() {
    let (mut world, other) = two();
    world.made("a");
    assert!(matches!(world.create(other, "b"), LocalResult::Answer(_)));
    // Both are sent, and only the first shard answers.
    let batches = world.delegation_cache.next_batches();
    assert_eq!(batches.len(), 2);
    let (shard, first) = batches[0].clone();
    let reply = world.at_shard(shard, MutateOp::Logged { ops: first.ops });
    world.delegation_cache.answered(shard, first.number, &reply.into());
    assert!(matches!(world.create(other, "c"), LocalResult::Answer(_)));
    world.made("d");
    assert_eq!((world.delegation_cache.logged(), world.delegation_cache.sent()), (4, 1));
    // Only the unanswered batch is resent. The rest of both logs is later.
    let again = world.delegation_cache.next_batches();
    assert_eq!(again, [batches[1].clone()]);
    world.send();
    assert_eq!(world.delegation_cache.sent(), 2);
    world.send();
    assert_eq!((world.delegation_cache.sent(), world.delegation_cache.pending()), (4, 0));
}

#[test]
fn busy_directory_gets_a_time_slice_and_is_requested_again() {
    const MS: Nanos = 1_000_000;
    let (mut world, dir) = two();
    let ask = ReadOp::GetAttr { ino: dir };
    assert_eq!(world.delegation_cache.time_slice_end(dir, 2 * MS), Some(5 * MS), "nothing is done yet");
    assert_eq!(world.delegation_cache.time_slice_end(dir, 5 * MS), None, "nor will be");
    let look = |world: &mut World, at: Nanos| {
        assert!(matches!(world.create_at(dir, &at.to_string(), at), LocalResult::Answer(_)));
        world.delegation_cache.time_slice_end(dir, at + MS)
    };
    assert_eq!((look(&mut world, 10 * MS), look(&mut world, 47 * MS)), (Some(15 * MS), Some(50 * MS)));
    assert_eq!(look(&mut world, 49 * MS), None, "others have waited for long enough");
    world.send();
    let seal = world.delegation_cache.begin_release(dir, 50 * MS).unwrap();
    for file in world.delegation_cache.released_with(dir) {
        world.delegation_cache.forget_file(file);
    }
    world.delegation_cache.remove_directory(dir);
    world.delegation_cache.unfreeze(seal);
    assert_eq!(world.delegation_cache.known_names(dir).map(|known| known.names), Some(3));
    assert_eq!(world.delegation_cache.awaits_time_slice(&ask, 60 * MS), Some(dir));
    assert_eq!(world.delegation_cache.awaits_time_slice(&ask, 1050 * MS), None, "the directory is idle");
    world.delegation_cache.refused(dir, 60 * MS);
    assert_eq!(world.delegation_cache.awaits_time_slice(&ask, 70 * MS), None);
}

#[test]
fn loss_is_reported_once() {
    let mut world = World::new(1);
    world.made("a");
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    world.made("b");
    let stale = MetaReply::Error(Errno::Stale.into()).into();
    assert_eq!(world.delegation_cache.answered(shard, batch.number, &stale), BatchOutcome::Lost { ops: 2 });
    assert_eq!(
        world.delegation_cache.answered(shard, batch.number, &stale),
        BatchOutcome::Lost { ops: 0 },
        "it was said"
    );
    assert_eq!(
        (world.delegation_cache.sent(), world.delegation_cache.pending()),
        (2, 0),
        "there is nothing to wait for"
    );
    assert!(!world.delegation_cache.has_directory(InodeId::ROOT));
    assert_eq!(world.delegation_cache.take_lost(), Some(2));
    assert_eq!(world.delegation_cache.take_lost(), None);
}

#[test]
fn rejected_operations_are_reported_as_lost() {
    let mut world = World::new(1);
    world.made("a");
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    let failed = vec![(0, MetaError::Posix(Errno::Exists))];
    let refused = MetaReply::Logged { failed, over: Vec::new() }.into();
    let sent = world.delegation_cache.answered(shard, batch.number, &refused);
    assert_eq!(sent, BatchOutcome::Refused { failed: 1, reason: MetaError::Posix(Errno::Exists) });
    assert_eq!(world.delegation_cache.take_lost(), Some(1));
}

/// Breaking the seal of a lost mirror must not unfreeze the shard's next mirror.
#[test]
fn seal_of_a_lost_mirror_does_not_affect_the_next() {
    let mut world = World::new(1);
    let old = world.delegation_cache.seal(InodeId::ROOT).unwrap();
    assert_eq!(world.create(InodeId::ROOT, "a"), LocalResult::Sealed);
    world.delegation_cache.lose(ShardId(0));
    world.delegate(InodeId::ROOT);
    let new = world.delegation_cache.seal(InodeId::ROOT).unwrap();
    world.delegation_cache.unfreeze(old);
    assert_eq!(world.create(InodeId::ROOT, "a"), LocalResult::Sealed);
    world.delegation_cache.unfreeze(new);
    world.made("a");
}

#[test]
fn fallback_freezes_mirror_and_reports_stale_directories() {
    let mut world = World::new(1);
    world.made("a");
    world.send();
    let unlink = MutateOp::Unlink { parent: InodeId::ROOT, name: "a".into() };
    let fallback = world.delegation_cache.begin_fallback(&unlink);
    assert!(fallback.send_first && fallback.seals.len() == 1);
    assert_eq!(world.create(InodeId::ROOT, "b"), LocalResult::Sealed);
    let file = world.delegation_cache.find(InodeId::ROOT, b"a").unwrap();
    assert_eq!(world.delegation_cache.conflicting_files(&unlink), [file]);
    world.delegation_cache.forget_file(file);
    let directories = world.delegation_cache.directories_of(&unlink);
    let reply = world.at_shard(ShardId(0), unlink.clone());
    // Without the directory's attributes, its new state is unknown.
    let left = world.delegation_cache.end_fallback(&unlink, Some(&reply.into()), &directories).unwrap();
    assert_eq!(left, [InodeId::ROOT]);
    let refused = MetaReply::Error(Errno::NoEntry.into()).into();
    assert_eq!(world.delegation_cache.end_fallback(&unlink, Some(&refused), &directories).unwrap(), []);
    assert_eq!(world.delegation_cache.end_fallback(&unlink, None, &directories).unwrap(), [InodeId::ROOT]);
    fallback.seals.into_iter().for_each(|seal| world.delegation_cache.unfreeze(seal));
}

#[test]
fn one_unconfirmed_lease_loses_the_whole_mirror() {
    let world = World::new(1);
    let elsewhere = InodeId::new(ShardId(0), 99);
    assert!(world.delegation_cache.must_be_lost(&[InodeId::ROOT], &[]));
    assert!(!world.delegation_cache.must_be_lost(&[InodeId::ROOT, elsewhere], &[InodeId::ROOT]));
}

#[test]
fn refused_delegation_is_not_requested_again_at_once() {
    let mut world = World::new(1);
    let dir = InodeId::new(ShardId(0), 50);
    let (name, node, mode) = (Bytes::from("x"), NewNode::File, 0o644.into());
    let op = MutateOp::Create { parent: dir, name, node, mode, exclusive: true, open: false, content: None };
    assert_eq!(world.delegation_cache.is_wanted(&op, 10), Some(dir));
    world.delegation_cache.refused(dir, 10);
    assert_eq!(world.delegation_cache.is_wanted(&op, 10 + REFUSED_FOR_NS - 1), None);
    assert_eq!(world.delegation_cache.is_wanted(&op, 10 + REFUSED_FOR_NS), Some(dir));
}

#[test]
fn work_on_a_whole_tree_requests_delegations() {
    let mut world = World::new(1);
    let dir = |n| InodeId::new(ShardId(0), n);
    let unlink = |n| MutateOp::Unlink { parent: dir(n), name: "a".into() };
    let mkdir = |parent| MutateOp::Mkdir { parent, name: "a".into(), mode: 0o755.into() };
    let (then, ttl_entry) = (10, AGAIN_WITHIN_NS);
    assert_eq!(world.delegation_cache.is_wanted(&unlink(50), then), None);
    assert_eq!(world.delegation_cache.is_wanted(&mkdir(dir(51)), then), None, "that is another directory");
    assert_eq!(world.delegation_cache.is_wanted(&unlink(50), then + ttl_entry), None, "that was long ago");
    assert_eq!(world.delegation_cache.is_wanted(&unlink(50), then + ttl_entry), Some(dir(50)));
    let rmdir = MutateOp::Rmdir { parent: dir(49), name: "50".into(), expected: Vec::new() };
    assert_eq!(world.delegation_cache.is_wanted(&rmdir, then + ttl_entry), Some(dir(49)), "a tree is removed");
    assert_eq!(world.delegation_cache.is_wanted(&mkdir(dir(52)), then + 2 * ttl_entry - 1), Some(dir(52)));
    assert_eq!(world.delegation_cache.is_wanted(&mkdir(InodeId::ROOT), then + 2 * ttl_entry), None, "those are spread");
    assert_eq!(world.delegation_cache.is_wanted(&mkdir(dir(53)), then + 3 * ttl_entry), None, "it is done");
}

/// Otherwise the shard would return an inode that this client has removed.
#[test]
fn log_is_sent_before_accessing_a_removed_inode() {
    let mut world = World::new(1);
    world.made("a");
    world.send();
    let ino = world.delegation_cache.find(InodeId::ROOT, b"a").unwrap();
    let unlink = MutateOp::Unlink { parent: InodeId::ROOT, name: "a".into() };
    assert_eq!(world.delegation_cache.run(true, &Cred::ROOT, &unlink, 6), LocalResult::Answer(MetaReply::Done));
    let getattr = ReadOp::GetAttr { ino };
    assert_eq!(world.delegation_cache.read(true, false, &Cred::ROOT, &getattr), LocalResult::AfterSending);
    let set = MutateOp::SetAttr { ino, set: forebay_wire::meta::SetAttr::default() };
    assert!(world.delegation_cache.begin_fallback(&set).send_first);
    world.send();
    assert_eq!(world.delegation_cache.read(true, false, &Cred::ROOT, &getattr), LocalResult::Nothing);
}

/// A lost batch must not be resent.
#[test]
fn lost_batch_is_not_in_flight() {
    let mut world = World::new(1);
    world.made("a");
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    assert!(
        world.delegation_cache.is_in_flight(shard, batch.number)
            && !world.delegation_cache.is_in_flight(shard, batch.number + 1)
    );
    assert_eq!(world.delegation_cache.lose(shard), 1);
    assert!(!world.delegation_cache.is_in_flight(shard, batch.number));
    world.delegate(InodeId::ROOT);
    world.made("a");
    let again = world.delegation_cache.next_batches().remove(0).1;
    assert!(
        world.delegation_cache.is_in_flight(shard, again.number)
            && !world.delegation_cache.is_in_flight(shard, batch.number)
    );
}

/// A shard that has not seen a local `rmdir` would still delegate the removed directory.
#[test]
fn locally_removed_directory_is_not_delegated() {
    let (mut world, parent) = two();
    assert!(matches!(world.create(parent, "a"), LocalResult::Answer(_)));
    let name = Bytes::from("dir");
    let mkdir = MutateOp::Mkdir { parent, name: name.clone(), mode: 0o755.into() };
    let LocalResult::Answer(MetaReply::Entry { ino, .. }) = world.delegation_cache.run(true, &Cred::ROOT, &mkdir, 5)
    else {
        panic!()
    };
    world.send();
    let rmdir = MutateOp::Rmdir { parent, name, expected: Vec::new() };
    assert_eq!(world.delegation_cache.run(true, &Cred::ROOT, &rmdir, 6), LocalResult::Answer(MetaReply::Done));
    let (name, node, mode) = (Bytes::from("x"), NewNode::File, 0o644.into());
    let op = MutateOp::Create { parent: ino, name, node, mode, exclusive: true, open: false, content: None };
    assert_eq!(world.delegation_cache.is_wanted(&op, 10), None);
    world.delegate(ino);
    assert!(!world.delegation_cache.has_directory(ino));
    world.send();
    assert_eq!(world.delegation_cache.is_wanted(&op, 10), Some(ino), "its shard says that there is no such directory");
}

/// A leader with a slow disk applies a batch after processing a registration, but answers the batch first. Trusting the
/// registration's reply would drop all unsent operations.
#[test]
fn registration_overtaken_by_a_batch_is_retried() {
    let (mut world, parent) = two();
    assert!(matches!(world.create(parent, "a"), LocalResult::Answer(_)));
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    let made: Vec<InodeId> = world.delegation_cache.being_created(shard).collect();
    assert_eq!(made, [world.delegation_cache.find(parent, b"a").unwrap()]);
    assert!(!world.delegation_cache.has_overtaken(&made, &[parent]), "the batch is still in flight");
    let reply = world.at_shard(shard, MutateOp::Logged { ops: batch.ops });
    assert_eq!(world.delegation_cache.answered(shard, batch.number, &reply.into()), BatchOutcome::Done);
    assert!(world.delegation_cache.has_overtaken(&made, &[parent]));
    assert!(!world.delegation_cache.has_overtaken(&made, &[parent, made[0]]), "the leader knew of it");
    assert!(!world.delegation_cache.has_overtaken(&[], &[parent]), "the next answer counts");
}

/// The session registers while a batch's reply is late. It already holds leases on the batch's new inodes. Unless it
/// reclaims them, the shard rejects its later operations on them.
#[test]
fn inodes_being_created_are_reclaimed_but_optional() {
    let (mut world, parent) = two();
    assert!(matches!(world.create(parent, "a"), LocalResult::Answer(_)));
    let made = world.delegation_cache.find(parent, b"a").unwrap();
    assert_eq!(world.delegation_cache.releasing(ShardId(1)), [], "it has not reached its shard");
    assert!(world.delegation_cache.must_be_lost(&[made], &[]));
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    assert_eq!(world.delegation_cache.releasing(shard), [made]);
    assert!(
        !world.delegation_cache.must_be_lost(&[parent, made], &[parent])
            && world.delegation_cache.must_be_lost(&[parent, made], &[made])
    );
    let elsewhere = InodeId::new(shard, 99);
    let lost = world.delegation_cache.lost_leases(&[parent, made, elsewhere], &[parent]);
    assert_eq!(lost, [elsewhere], "what was written to a file that is being made is not lost");
    let reply = world.at_shard(shard, MutateOp::Logged { ops: batch.ops });
    let sent = world.delegation_cache.answered(shard, batch.number, &reply.into());
    assert_eq!(sent, BatchOutcome::Done);
    assert_eq!(
        world.delegation_cache.releasing(shard),
        [made],
        "it has no lease: that was asked for before the answer came"
    );
    let seal = world.delegation_cache.begin_release(made, 0).unwrap();
    world.delegation_cache.forget_file(made);
    world.delegation_cache.unfreeze(seal);
    assert_eq!(world.delegation_cache.releasing(shard), []);
}

/// A shard over its lease limit revokes a new file's lease at once, and the revocation arrives after the directory was
/// released. The file must still be flushed before others read it.
#[test]
fn ungranted_lease_is_tracked_until_revoked_or_lost() {
    let (mut world, parent) = two();
    let [asked, lost] = ["asked", "lost"].map(|name| {
        assert!(matches!(world.create(parent, name), LocalResult::Answer(_)));
        world.delegation_cache.find(parent, name.as_bytes()).unwrap()
    });
    let (shard, batch) = world.delegation_cache.next_batches().remove(0);
    let reply = world.at_shard(shard, MutateOp::Logged { ops: batch.ops });
    assert_eq!(world.delegation_cache.answered(shard, batch.number, &reply.into()), BatchOutcome::Done);
    let delegation_cache = &mut world.delegation_cache;
    delegation_cache.released_with(parent).into_iter().for_each(|file| delegation_cache.forget_file(file));
    delegation_cache.remove_directory(parent);
    assert!(delegation_cache.may_have_unsent(asked) && delegation_cache.may_have_unsent(lost));
    assert_eq!(delegation_cache.releasing(shard), [asked, lost], "they must be reclaimed from a new leader");
    assert!(!delegation_cache.must_be_lost(&[asked, lost], &[asked]));
    assert_eq!(delegation_cache.lost_leases(&[asked, lost], &[asked]), [lost]);
    assert_eq!(delegation_cache.releasing(shard), [asked]);
    assert_eq!(delegation_cache.begin_release(asked, 0), None);
    assert!(!delegation_cache.may_have_unsent(asked) && delegation_cache.releasing(shard).is_empty());
}

/// Creating an empty file on the shard must not lift the local block, or an owner over a byte quota could grow forever.
#[test]
fn over_quota_owner_is_blocked_until_the_shard_allows() {
    let mut world = World::new(1);
    let (shard, owner) = (ShardId(0), Owner::User(0));
    world.share(owner, 0, 2);
    assert_eq!(world.delegation_cache.owners_to_query(shard, 0), []);
    world.made("a");
    world.made("b");
    world.send();
    assert_eq!(world.create(InodeId::ROOT, "c"), LocalResult::Nothing);
    // A fallback that succeeded on the shard does not lift the block.
    let mkdir = MutateOp::Mkdir { parent: InodeId::ROOT, name: "d".into(), mode: 0o755.into() };
    let done = MetaReply::Done.into();
    assert_eq!(world.delegation_cache.end_fallback(&mkdir, Some(&done), &[]).unwrap(), []);
    assert_eq!(world.create(InodeId::ROOT, "c"), LocalResult::Nothing);
    assert_eq!(world.delegation_cache.owners_to_query(shard, 10), [owner]);
    assert_eq!(world.delegation_cache.owners_to_query(shard, 11), [], "it was asked just now");
    let full = world.usage(shard, &[owner]);
    world.delegation_cache.note_usage(shard, &[owner], &full);
    assert_eq!(world.create(InodeId::ROOT, "c"), LocalResult::Nothing);
    world.share(owner, 1, 9 + limits::UNHEARD_OPS as u64);
    let room = world.usage(shard, &[owner]);
    world.delegation_cache.note_over(shard, vec![owner]);
    world.delegation_cache.note_usage(shard, &[owner], &room);
    assert_eq!(world.create(InodeId::ROOT, "c"), LocalResult::Nothing, "a newer report arrived meanwhile");
    assert_eq!(world.delegation_cache.owners_to_query(shard, 10_000_000_000), [owner]);
    world.delegation_cache.note_usage(shard, &[owner], &room);
    world.made("c");
}

/// A commit of `pieces` inline extents of the maximum size.
fn commit(ino: InodeId, pieces: u64) -> MutateOp {
    let piece = Bytes::from(vec![1; limits::INLINE_MAX]);
    let extent = |n: u64| Extent {
        range: ByteRange::new(n * piece.len() as u64, piece.len() as u64),
        location: Location::Inline(piece.clone()),
    };
    MutateOp::Commit {
        ino,
        extents: (0..pieces).map(extent).collect(),
        size_at_least: pieces * piece.len() as u64,
        receipts: Vec::new(),
        touch: None,
        drop_privileges: false,
        behind: true,
    }
}

#[test]
fn burst_is_sent_afterwards_unless_a_caller_waited() {
    let mut world = World::new(1);
    world.made("a");
    // A wait for a short log has no effect.
    world.delegation_cache.note_awaited(6);
    for n in 0..600 {
        world.made(&format!("a{n}"));
    }
    assert_eq!(world.delegation_cache.due(6), Some(5), "they may be charged to an owner with a quota");
    assert_eq!(world.ask_limits(6), [Owner::User(0), Owner::Group(0), Owner::FILESYSTEM]);
    assert_eq!(world.ask_limits(6), []);
    assert_eq!(world.delegation_cache.due(6), Some(5 + LOG_PAUSE_NS));
    world.delegation_cache.note_awaited(6);
    assert_eq!(world.delegation_cache.due(6), Some(5));
    // No caller has waited for a long time.
    assert_eq!(world.delegation_cache.due(20_000_000_000), Some(5 + LOG_PAUSE_NS));
}

#[test]
fn continuous_operations_are_sent_at_maximum_age() {
    let mut world = World::new(1);
    let step = LOG_PAUSE_NS / 2;
    for n in 0..LOG_AGE_NS / step {
        let now = n * step;
        assert!(matches!(world.create_at(InodeId::ROOT, &format!("a{n}"), now), LocalResult::Answer(_)));
        assert_eq!(world.delegation_cache.due(now), Some(LOG_AGE_NS.min(now + LOG_PAUSE_NS)));
    }
}

#[test]
fn log_stays_short_while_an_owner_has_a_quota() {
    let mut world = World::new(1);
    world.share(Owner::Group(0), 0, 1 << 20);
    world.made("a");
    assert_eq!(world.ask_limits(6).len(), 3);
    for n in 0..512 {
        world.made(&format!("a{n}"));
    }
    assert_eq!(world.delegation_cache.due(6), Some(5));
    while world.delegation_cache.pending() > 0 {
        world.send();
    }
    // The cached quota results expire.
    let later = 20_000_000_000;
    for n in 0..512 {
        assert!(matches!(world.create_at(InodeId::ROOT, &format!("b{n}"), later), LocalResult::Answer(_)));
    }
    assert_eq!(world.delegation_cache.due(later), Some(later));
    assert_eq!(world.ask_limits(later).len(), 3);
}

#[test]
fn full_log_blocks_until_a_batch_is_sent() {
    let mut world = World::new(1);
    let mut made = 600;
    for n in 0..made {
        world.made(&format!("b{n}"));
    }
    world.delegation_cache.note_awaited(5);
    while !matches!(world.create(InodeId::ROOT, &format!("a{made}")), LocalResult::Full) {
        made += 1;
    }
    assert_eq!(world.delegation_cache.pending(), made);
    assert_eq!(world.send(), [BatchOutcome::Done]);
    world.made("c");
}

#[test]
fn log_with_much_file_data_is_sent_at_once() {
    let mut world = World::new(1);
    world.made("a");
    assert_eq!(world.delegation_cache.due(6), Some(5 + LOG_PAUSE_NS));
    let ino = world.delegation_cache.find(InodeId::ROOT, b"a").unwrap();
    let commit = commit(ino, 16);
    while world.delegation_cache.unacked_bytes() < op_log::SHORT.bytes {
        assert_eq!(world.delegation_cache.due(6), Some(5 + LOG_PAUSE_NS));
        let here = world.delegation_cache.run(true, &Cred::ROOT, &commit, 5);
        assert!(matches!(here, LocalResult::Answer(MetaReply::Attr(_))), "{here:?}");
    }
    assert_eq!((world.delegation_cache.due(6), world.delegation_cache.unacked_bytes()), (Some(5), op_log::SHORT.bytes));
    while world.delegation_cache.pending() > 0 {
        world.send();
    }
    assert_eq!((world.delegation_cache.due(6), world.delegation_cache.unacked_bytes()), (None, 0));
}

#[test]
fn eviction_thins_oldest_files_only_as_needed() {
    let mut world = World::new(1);
    let names: Vec<String> = (0..40).map(|n| format!("f{n}")).collect();
    for name in &names {
        world.made(name);
        let ino = world.delegation_cache.find(InodeId::ROOT, name.as_bytes()).unwrap();
        let here = world.delegation_cache.run(true, &Cred::ROOT, &commit(ino, 1), 6);
        assert!(matches!(here, LocalResult::Answer(MetaReply::Attr(_))), "{here:?}");
    }
    let full = world.delegation_cache.bytes();
    assert_eq!(world.delegation_cache.evict(full - 1), [], "some operations are unsent");
    assert_eq!(world.delegation_cache.bytes(), full);
    while world.delegation_cache.pending() > 0 {
        world.send();
    }
    let limit = full - 1;
    assert_eq!(world.delegation_cache.evict(limit), []);
    assert!(
        (limit / 2..=limit / 4 * 3).contains(&world.delegation_cache.bytes()),
        "{} of {limit}",
        world.delegation_cache.bytes()
    );
    let whole: Vec<bool> = names
        .iter()
        .map(|name| world.delegation_cache.find(InodeId::ROOT, name.as_bytes()).unwrap())
        .map(|ino| world.delegation_cache.of(ino).unwrap().has_full_file(ino))
        .collect();
    assert!(whole.is_sorted() && !whole[0] && whole[39], "{whole:?}");
    let (_, records) = (world.delegation_cache.evict(1), world.delegation_cache.bytes());
    assert_eq!(world.delegation_cache.evict(records - 1).len(), names.len(), "records alone are too much");
}

/// A quadratic search would take hours here.
#[test]
fn lost_leases_scales_to_millions_of_inodes() {
    let claimed: Vec<InodeId> = (0..1 << 22).map(InodeId).collect();
    let kept: Vec<InodeId> = claimed.iter().rev().copied().filter(|ino| ino.0 != 7).collect();
    let mut delegation_cache = DelegationCache::default();
    assert_eq!(delegation_cache.lost_leases(&claimed, &kept), [InodeId(7)]);
    assert!(!delegation_cache.must_be_lost(&claimed, &kept));
}

#[test]
fn eviction_releases_the_older_half_of_directories() {
    let mut world = World::new(1);
    let dirs: Vec<InodeId> = (0..4)
        .map(|n| {
            let (name, mode) = (Bytes::from(format!("d{n}")), 0o755.into());
            match world.at_shard(ShardId(0), MutateOp::Mkdir { parent: InodeId::ROOT, name, mode }) {
                MetaReply::Entry { ino, .. } => ino,
                reply => panic!("{reply:?}"),
            }
        })
        .collect();
    for &dir in dirs.iter().rev() {
        let (name, node, mode) = (Bytes::from("x"), NewNode::File, 0o644.into());
        let op = MutateOp::Create { parent: dir, name, node, mode, exclusive: true, open: false, content: None };
        world.at_shard(ShardId(0), op);
    }
    dirs.iter().for_each(|dir| world.delegate(*dir));
    let all = world.delegation_cache.bytes();
    assert_eq!(world.delegation_cache.evict(all), []);
    // The root was delegated before anything was created.
    assert_eq!(world.delegation_cache.evict(all - 1), [InodeId::ROOT, dirs[3]]);
}

/// Otherwise the mirror of one directory would grow without bound, and be scanned for files after every create.
#[test]
fn only_directory_is_released_if_entries_exceed_limit() {
    let mut world = World::new(1);
    (0..40).for_each(|n| world.made(&format!("f{n}")));
    while world.delegation_cache.pending() > 0 {
        world.send();
    }
    let names = world.delegation_cache.bytes() - 40 * DelegatedTree::RECORD_BYTES;
    assert!(!world.delegation_cache.evict(2 * names).contains(&InodeId::ROOT), "evicting its files is enough");
    assert_eq!(world.delegation_cache.evict(names + 1).last(), Some(&InodeId::ROOT));
}

/// An application that keeps creating files always has unsent operations, which must not prevent eviction.
#[test]
fn continuously_busy_mirror_still_evicts() {
    let mut world = World::new(1);
    (0..40).for_each(|n| world.made(&format!("f{n}")));
    let full = world.delegation_cache.bytes();
    assert_eq!(world.delegation_cache.evict(full / 4 * 3).len(), 40);
    assert_eq!(world.delegation_cache.bytes(), full, "unsent changes are never evicted");
}
