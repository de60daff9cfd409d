//! What a leader's replies say while sessions hold leases, or other changes are in flight.

use forebay_types::{Cred, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{MetaAnswer, MetaReply, MutateOp, Mutation, NewNode, ReadOp, SetAttr};

use super::world::{FS, World, entry, make};
use crate::{Exclusive, LeaderLeases, LeasePriority, LeaseTable, MutationContext, PendingFlushes, Requester, try_read};

const TOP: InodeId = InodeId::ROOT;
const ME: SessionId = SessionId(8);
const OTHER: SessionId = SessionId(9);

fn table() -> LeaseTable {
    let mut table = LeaseTable::default();
    for session in [ME, OTHER] {
        table.introduce(session, 1, &[], 0).unwrap();
    }
    table
}

fn delegated(dir: InodeId, session: SessionId) -> LeaseTable {
    let mut table = table();
    assert_eq!(table.exclusive((FS, dir), session, LeasePriority::Required, 0), Exclusive::Granted);
    table
}

fn read(world: &mut World, table: &mut LeaseTable, op: &ReadOp) -> Option<MetaAnswer> {
    let (host, by) = (&mut world.hosts[0], Requester { fs: FS, session: ME, cred: &Cred::ROOT });
    let times = (0, Timestamp::default());
    try_read(&host.shard, &mut host.opens, table, times, by, op, &mut PendingFlushes::default()).unwrap()
}

fn reply(world: &mut World, table: LeaseTable, mutation: &Mutation) -> MetaReply {
    let (stored, mut leases) = (world.send(ShardId(0), mutation), LeaderLeases::new(table));
    MutationContext::of(mutation).answer(&world.hosts[0].shard, &mut leases, 0, stored).unwrap().reply
}

#[test]
fn a_lookup_of_the_sessions_own_delegated_directory_has_no_attributes() {
    let mut world = World::new(1, 1);
    let dir = world.mkdir(&Cred::ROOT, TOP, "dir", 0o755);
    let lookup = ReadOp::Lookup { parent: TOP, name: "dir".into() };
    for (mut table, has_attributes) in [(table(), true), (delegated(dir, ME), false)] {
        let found = read(&mut world, &mut table, &lookup).unwrap().reply;
        assert!(matches!(found, MetaReply::Entry { attr, .. } if attr.is_some() == has_attributes));
    }
}

#[test]
fn a_create_that_finds_another_sessions_file_has_no_attributes() {
    let mut world = World::new(1, 1);
    let file = world.create(&Cred::ROOT, TOP, "file", 0o644);
    let (name, node, mode) = ("file".into(), NewNode::File, 0o644.into());
    let op = MutateOp::Create { parent: TOP, name, node, mode, exclusive: false, open: false, content: None };
    let create = world.mutation(ME, &Cred::ROOT, op);
    for (table, has_attributes) in [(table(), true), (delegated(file, OTHER), false)] {
        let found = reply(&mut world, table, &create);
        assert!(matches!(found, MetaReply::Entry { attr, .. } if attr.is_some() == has_attributes));
    }
}

#[test]
fn a_repeated_reply_has_the_current_attributes() {
    let mut world = World::new(1, 1);
    let create = world.mutation(ME, &Cred::ROOT, make(TOP, "file", NewNode::File, 0o644));
    let ino = entry(&reply(&mut world, table(), &create));
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    world.ok(&Cred::ROOT, ShardId(0), MutateOp::SetAttr { ino, set });
    let repeated = reply(&mut world, table(), &create);
    assert!(matches!(repeated, MetaReply::Entry { attr: Some(attr), .. } if attr.mode == 0o600));
}

/// The removal could take the directory away, with all work that the client has done in it.
#[test]
fn a_directory_is_not_delegated_while_a_removal_of_its_name_is_in_flight() {
    let (mut world, mut table) = (World::new(1, 1), table());
    table.begin_moving((FS, TOP), "dir".into());
    let delegate = ReadOp::Delegate { dir: world.mkdir(&Cred::ROOT, TOP, "dir", 0o755), known: None };
    assert_eq!(read(&mut world, &mut table, &delegate), None);
    table.end_moving((FS, TOP), b"dir");
    assert!(matches!(read(&mut world, &mut table, &delegate).unwrap().reply, MetaReply::Delegated(_)));
}

/// The move changes the directory's times, which its holder serves from its copy.
#[test]
fn the_move_of_a_delegated_directory_waits_for_its_release() {
    let mut table = delegated(TOP, ME);
    assert!(!table.claim_undelegated((FS, TOP), 0));
    let revoke = table.revokes(ME, 1).unwrap().1[0];
    table.give(ME, (FS, TOP), revoke.keep, revoke.number);
    assert!(table.claim_undelegated((FS, TOP), 0));
}

#[test]
fn the_removal_of_a_split_directory_reports_its_partitions_without_a_hint() {
    let mut world = World::splitting(4, 1, 4);
    let dir = world.mkdir(&Cred::ROOT, TOP, "dir", 0o755);
    let names = Vec::from_iter((0..8).map(|n| format!("f{n}")));
    for name in &names {
        world.make_file(&Cred::ROOT, dir, name).unwrap();
    }
    world.settle();
    assert!(world.learn(dir));
    for name in &names {
        world.remove_file(&Cred::ROOT, dir, name).unwrap();
    }
    let parts = world.layouts[&dir].parts.clone();
    let mut rmdir = world.mutation(ME, &Cred::ROOT, MutateOp::MakeRoot);
    rmdir.op = MutateOp::Rmdir { parent: TOP, name: "dir".into(), expected: Vec::new() };
    world.applied.clear();
    assert_eq!(world.send(ShardId(0), &rmdir), MetaReply::Done);
    world.settle();
    for part in parts.iter().filter(|part| part.shard() != ShardId(0)) {
        assert!(world.applied.iter().any(|applied| applied.remote_dirs.contains(part)), "{part}");
    }
}
