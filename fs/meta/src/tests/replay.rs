//! A replay is applied except where another session has changed the same name, bytes or attribute.

use bytes::Bytes;
use forebay_types::{ByteRange, Cred, Extent, InodeId, Location, SessionId, ShardId};
use forebay_wire::meta::{LoggedOp, MetaReply, MutateOp, Named, NewNode, Overlap, ReadOp, Replay, ReplayedOp, SetAttr};

use super::delegation::set_acl;
use super::world::{FS, World, make};
use crate::namespace::acl;
use crate::{ChangeHistory, GivenGroups, Input, MissedChanges};

const SHARD: ShardId = ShardId(0);
const ABSENT: SessionId = SessionId(20);
const OTHER: SessionId = SessionId(21);

/// A shard with the file `f`, on which the absent session has just lost its lease.
struct Outage {
    world: World,
    history: ChangeHistory,
    missed: MissedChanges,
    file: InodeId,
    since_ms: i64,
}

impl Outage {
    fn begin() -> Self {
        let mut world = World::new(1, 1);
        let file = world.create(&Cred::ROOT, InodeId::ROOT, "f", 0o644);
        world.now.secs += 10;
        Self {
            since_ms: world.now.secs * 1000,
            world,
            history: ChangeHistory::new(0),
            missed: MissedChanges::default(),
            file,
        }
    }

    fn now_ms(&self) -> i64 {
        self.world.now.secs * 1000
    }

    fn run(&mut self, session: SessionId, op: MutateOp) -> MetaReply {
        let (mut mutation, now) = (self.world.mutation(session, &Cred::ROOT, op), (self.now_ms(), self.world.now));
        self.history.check((&self.world.hosts[0].shard, &self.missed), &mut mutation, std::iter::empty(), now).unwrap();
        let input = Input::Mutate(Box::new(mutation.clone()));
        let groups = GivenGroups::before(&self.world.hosts[0].shard, &input);
        let reply = self.world.send(SHARD, &mutation);
        self.history.record(&self.world.hosts[0].shard, &input, groups, now.0);
        self.missed.record(&input);
        reply
    }

    /// Replays an operation, and returns whether it has conflicted.
    fn conflicts(&mut self, op: MutateOp) -> bool {
        self.conflicts_as(Cred::ROOT, Overlap::None, op)
    }

    fn append(&mut self, offset: u64, text: &'static str) {
        assert!(!self.conflicts_as(Cred::ROOT, Overlap::Appended, self.write(&[offset], text)));
    }

    fn conflicts_as(&mut self, cred: Cred, overlap: Overlap, op: MutateOp) -> bool {
        let named = Named { moved: None, victim: op.victim().map(|_| self.file) };
        let ops = vec![ReplayedOp { logged: LoggedOp { now: self.world.now, ino: None, cred, op }, named, overlap }];
        match self.run(ABSENT, MutateOp::Replay(Replay { since_ms: self.since_ms, ops })) {
            MetaReply::Logged { failed, .. } => !failed.is_empty(),
            other => panic!("{other:?}"),
        }
    }

    fn write(&self, offsets: &[u64], text: &'static str) -> MutateOp {
        let extent = |offset: &u64| Extent {
            range: ByteRange::new(*offset, text.len() as u64),
            location: Location::Inline(text.into()),
        };
        let extents: Vec<Extent> = offsets.iter().map(extent).collect();
        let (size_at_least, touch) = (extents.last().unwrap().range.end(), Some(self.world.now));
        MutateOp::Commit {
            ino: self.file,
            extents,
            receipts: Vec::new(),
            size_at_least,
            touch,
            drop_privileges: false,
            behind: true,
        }
    }

    fn set(&self, set: SetAttr) -> MutateOp {
        MutateOp::SetAttr { ino: self.file, set }
    }

    fn text(&mut self) -> String {
        let op = ReadOp::Extents { ino: self.file, range: ByteRange::new(0, 100), must: false };
        let Ok(MetaReply::Extents { extents, .. }) = self.world.read(&Cred::ROOT, SHARD, &op) else { panic!() };
        let text = |extent: &Extent| match &extent.location {
            Location::Inline(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("{other:?}"),
        };
        extents.iter().map(text).collect()
    }
}

fn unlink() -> MutateOp {
    MutateOp::Unlink { parent: InodeId::ROOT, name: Bytes::from_static(b"f") }
}

#[test]
fn a_write_loses_exactly_the_bytes_that_another_session_has_changed() {
    let mut at = Outage::begin();
    at.run(OTHER, at.write(&[2, 6, 10], "BB"));
    assert!(!at.conflicts(at.write(&[0, 4, 8, 12], "aa")));
    assert!(at.conflicts(at.write(&[1], "ccccccc")));
    assert_eq!(at.text(), "acBBccBBaaBBaa");
    at.run(OTHER, at.set(SetAttr { size: Some(4), ..SetAttr::default() }));
    assert!(at.conflicts(at.write(&[20], "late")));
    assert_eq!(at.world.attr(at.file).size, 4);
}

#[test]
fn the_writes_and_reservations_after_a_dropped_truncation_are_dropped_too() {
    let mut at = Outage::begin();
    at.run(ABSENT, at.write(&[0], "earlier"));
    at.run(OTHER, at.write(&[7], "B"));
    assert!(at.conflicts(at.set(SetAttr { size: Some(2), ..SetAttr::default() })));
    assert!(at.conflicts(at.write(&[0], "aaaa")));
    let (range, free_bytes) = (ByteRange::new(0, 50), u64::MAX);
    assert!(at.conflicts(MutateOp::Reserve {
        ino: at.file,
        range,
        zero: false,
        keep_size: false,
        drop_privileges: false,
        free_bytes
    }));
    at.append(4, "end");
    assert_eq!((at.text(), at.world.attr(at.file).size), ("aarlierBend".into(), 11));
    // The next outage starts afresh.
    at.world.now.secs += 1;
    at.since_ms = at.now_ms();
    assert!(!at.conflicts(at.write(&[2], "x")));
}

#[test]
fn appends_move_to_the_end_whole_in_order_and_once() {
    let mut at = Outage::begin();
    at.run(OTHER, at.write(&[0], "B"));
    at.append(0, "one");
    at.append(3, "two");
    // The client has missed a reply.
    at.append(3, "twothree");
    assert_eq!(at.text(), "Bonetwothree");
    // The offsets that it knows now belong to other bytes.
    assert!(at.conflicts(at.write(&[4], "x")));
    at.run(OTHER, at.set(SetAttr { size: Some(0), ..SetAttr::default() }));
    at.append(11, "four");
    assert_eq!((at.text(), at.world.attr(at.file).size), ("four".into(), 4));
}

#[test]
fn an_append_that_was_stored_before_the_outage_is_not_repeated() {
    let mut at = Outage::begin();
    at.run(ABSENT, at.write(&[0], "one"));
    at.run(OTHER, at.write(&[3], "B"));
    at.append(0, "one");
    assert_eq!(at.text(), "oneB");
}

#[test]
fn later_modes_and_owners_refuse_nothing() {
    let alice = Cred { uid: 7, gid: 7, groups: Vec::new() };
    let mode = |mode| SetAttr { mode: Some(mode), ..SetAttr::default() };
    let owner = |uid| SetAttr { uid: Some(uid), ..SetAttr::default() };
    for later in [mode(0o555), mode(0o1700), owner(8)] {
        let mut at = Outage::begin();
        for (ino, set) in [(InodeId::ROOT, owner(7)), (at.file, owner(7))] {
            at.run(ABSENT, MutateOp::SetAttr { ino, set });
        }
        at.run(OTHER, MutateOp::SetAttr { ino: InodeId::ROOT, set: later });
        at.run(OTHER, at.set(owner(8)));
        assert!(!at.conflicts_as(alice.clone(), Overlap::None, make(InodeId::ROOT, "new", NewNode::File, 0o644)));
        let (new, _) = at.world.hosts[0].shard.find(FS, InodeId::ROOT, b"new").unwrap().unwrap();
        assert_eq!((at.world.attr(new).uid, at.world.attr(new).mode), (7, 0o644));
        // She gets no program that runs as the new owner.
        assert!(!at.conflicts_as(alice.clone(), Overlap::None, at.set(mode(0o4755))));
        assert_eq!(at.world.attr(at.file).mode, 0o755);
        assert!(!at.conflicts_as(alice.clone(), Overlap::None, unlink()));
    }
}

#[test]
fn an_attribute_conflicts_only_with_itself() {
    let mut at = Outage::begin();
    at.run(OTHER, at.set(SetAttr { mode: Some(0o600), ..SetAttr::default() }));
    assert!(!at.conflicts(at.write(&[0], "a")));
    assert!(at.conflicts(at.set(SetAttr { mode: Some(0o666), ..SetAttr::default() })));
    assert_eq!(at.world.attr(at.file).mode, 0o600);
}

#[test]
fn a_removal_spares_new_contents_and_a_new_file_of_that_name() {
    let mut at = Outage::begin();
    at.run(OTHER, at.write(&[0], "new"));
    assert!(at.conflicts(unlink()));
    assert_eq!(at.text(), "new");

    let mut at = Outage::begin();
    at.run(OTHER, unlink());
    assert!(!at.conflicts(unlink()));
    let second = at.world.create(&Cred::ROOT, InodeId::ROOT, "f", 0o644);
    assert!(at.conflicts(unlink()));
    assert_eq!(at.world.attr(second).nlink, 1);
}

#[test]
fn after_a_restart_the_change_time_decides() {
    for is_changed in [false, true] {
        let mut at = Outage::begin();
        if is_changed {
            at.run(OTHER, at.write(&[0], "BB"));
        }
        at.history = ChangeHistory::new(at.now_ms());
        // The first replay moves the change time, which must not count against the second.
        assert_eq!([0, 1].map(|offset| at.conflicts(at.write(&[offset], "a"))), [is_changed; 2]);
        assert_eq!(at.text(), if is_changed { "BB" } else { "aa" });
    }
}

#[test]
fn the_changes_that_a_session_has_missed_outlast_the_history() {
    let mut at = Outage::begin();
    at.missed.begin((FS, at.file), ABSENT);
    at.run(OTHER, at.write(&[2, 6], "BB"));
    at.run(OTHER, at.set(SetAttr { mode: Some(0o600), ..SetAttr::default() }));
    at.history = ChangeHistory::new(at.now_ms());
    assert!(!at.conflicts(at.write(&[0, 4], "aa")));
    assert!(at.conflicts(at.write(&[5], "cccc")));
    assert_eq!(at.text(), "aaBBacBBc");
    assert!(at.conflicts(at.set(SetAttr { mode: Some(0o666), ..SetAttr::default() })));
    assert!(at.conflicts(unlink()));
}

#[test]
fn every_replica_keeps_the_changes_that_an_absent_session_needs() {
    for has_left in [true, false] {
        let mut at = Outage::begin();
        at.run(OTHER, at.write(&[2], "BB"));
        if has_left {
            at.history.note_absences(&Input::Leave { session: ABSENT }, at.now_ms() + 30_000);
        }
        at.world.now.secs += 3600;
        let now_ms = at.now_ms();
        for n in 0..163_840 {
            let input = Input::Mutate(Box::new(at.world.mutation(OTHER, &Cred::ROOT, at.write(&[100 + 2 * n], "B"))));
            let shard = &at.world.hosts[0].shard;
            at.history.record(shard, &input, GivenGroups::before(shard, &input), now_ms);
        }
        assert_eq!(at.conflicts(at.write(&[0, 101], "a")), !has_left);
        assert!(at.conflicts(at.write(&[2], "a")) && at.conflicts(at.write(&[100], "a")));
    }
}

#[test]
fn a_new_leader_refuses_the_mark_on_a_file_that_was_emptied() {
    for size in [0, 1] {
        let mut at = Outage::begin();
        at.run(OTHER, at.set(SetAttr { size: Some(size), ..SetAttr::default() }));
        assert!(at.conflicts(at.write(&[0], "late")));
        let mark = at.world.mutation(ABSENT, &crate::RETURNING, set_acl(at.file, acl::ACCESS));
        let is_needless = [0, 10_000].map(|later_ms| at.history.is_needless_mark(&mark, at.now_ms() + later_ms));
        assert_eq!(is_needless, [size == 0, false]);
    }
}

#[test]
fn a_mode_and_an_access_acl_conflict_with_each_other() {
    for is_mode_later in [false, true] {
        let mut outage = Outage::begin();
        let mut changes =
            [set_acl(outage.file, acl::ACCESS), outage.set(SetAttr { mode: Some(0o600), ..SetAttr::default() })];
        changes.rotate_left(is_mode_later.into());
        let [later, replayed] = changes;
        outage.run(OTHER, later);
        assert!(outage.conflicts(replayed));
    }
}

#[test]
fn a_new_inode_is_left_to_its_owner_if_it_would_inherit_other_permissions() {
    let set = |set| MutateOp::SetAttr { ino: InodeId::ROOT, set };
    for (later, expected) in [
        (set(SetAttr { uid: Some(5), ..SetAttr::default() }), (false, 0o750)),
        (set(SetAttr { gid: Some(5), ..SetAttr::default() }), (false, 0o750)),
        (set(SetAttr { mode: Some(0o555), ..SetAttr::default() }), (false, 0o750)),
        (set(SetAttr { mode: Some(0o2755), ..SetAttr::default() }), (true, 0o700)),
        (set_acl(InodeId::ROOT, acl::DEFAULT), (true, 0o700)),
    ] {
        let mut outage = Outage::begin();
        outage.run(OTHER, later);
        let (parent, name, mode) = (InodeId::ROOT, Bytes::from("new"), 0o750.into());
        let create =
            MutateOp::Create { parent, name, node: NewNode::File, mode, exclusive: true, open: false, content: None };
        let is_reported = outage.conflicts(create);
        let shard = &outage.world.hosts[0].shard;
        let (ino, _) = shard.find(FS, parent, b"new").unwrap().unwrap();
        assert_eq!((is_reported, shard.attr(FS, ino).unwrap().unwrap().mode), expected);
    }
}
