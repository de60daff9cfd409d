//! Exactly-once execution of mutations, and the end of a session.

use forebay_types::{Cred, Errno, InodeId, OpId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, NewNode};

use super::bytes::allocate;
use super::world::{World, entry, make};
use crate::{Input, LeaseTable, can_propose};

#[test]
fn retried_mutation_returns_original_reply() {
    let mut world = World::new(1, 1);
    let op = make(InodeId::ROOT, "f", NewNode::File, 0o644);
    let create = world.mutation(SessionId(3), &Cred::ROOT, op);
    let first = world.send(ShardId(0), &create);
    let unlink = MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() };
    world.ok(&Cred::ROOT, ShardId(0), unlink);
    assert_eq!(world.send(ShardId(0), &create), first);
    let other = MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() };
    assert!(world.call(&Cred::ROOT, ShardId(0), other).is_err(), "the name must not be back");
}

/// The reply to a log batch can be lost after the batch has removed inodes, on which the session then holds no leases.
/// The retry must still get its reply.
#[test]
fn applied_log_batch_is_answered_without_leases() {
    let mut world = World::new(1, 1);
    let log =
        |world: &mut World| world.mutation(SessionId(3), &Cred::ROOT, MutateOp::Logged { ops: vec![logged("f")] });
    let (sent, other) = (log(&mut world), log(&mut world));
    let leases = LeaseTable::default();
    let may = |world: &World, log| can_propose(&world.hosts[0].shard, &leases, log).unwrap();
    assert!(!may(&world, &sent), "the directory is not delegated");
    world.send(ShardId(0), &sent);
    assert!(may(&world, &sent) && !may(&world, &other));
}

fn logged(name: &'static str) -> LoggedOp {
    let op = MutateOp::Unlink { parent: InodeId::ROOT, name: name.into() };
    LoggedOp { now: Timestamp::default(), ino: None, cred: Cred::ROOT, op }
}

/// The batch is large enough to read entries and inodes in bulk. The range includes a missing file and files that stay.
#[test]
fn bulk_unlink_removes_only_requested_files() {
    let mut world = World::new(1, 1);
    let names: Vec<String> = (0..60).map(|n| format!("f{n:02}")).collect();
    for name in &names {
        world.create(&Cred::ROOT, InodeId::ROOT, name, 0o644);
    }
    let unlink = |name: &str| MutateOp::Unlink { parent: InodeId::ROOT, name: name.to_owned().into() };
    world.ok(&Cred::ROOT, ShardId(0), unlink("f10"));
    let now = world.now;
    let (removed, kept): (Vec<&String>, Vec<&String>) = names.iter().partition(|name| name.as_bytes()[2] % 2 == 0);
    let ops = removed.iter().map(|name| LoggedOp { now, ino: None, cred: Cred::ROOT, op: unlink(name) }).collect();
    let failed = vec![(removed.iter().position(|name| *name == "f10").unwrap() as u32, Errno::NoEntry.into())];
    let reply = world.ok(&Cred::ROOT, ShardId(0), MutateOp::Logged { ops });
    assert_eq!(reply, MetaReply::Logged { failed, over: Vec::new() });
    let left = world.list(InodeId::ROOT, 100, &mut |_| {});
    let left: Vec<&[u8]> = left[2..].iter().map(|entry| &entry.name[..]).collect();
    assert_eq!(left, kept.iter().map(|name| name.as_bytes()).collect::<Vec<_>>());
    world.settle();
    world.check();
    world.check_tree();
}

#[test]
fn duplicate_of_acknowledged_mutation_does_nothing() {
    let mut world = World::new(1, 1);
    let op = make(InodeId::ROOT, "f", NewNode::File, 0o644);
    let create = world.mutation(SessionId(3), &Cred::ROOT, op);
    world.send(ShardId(0), &create);
    let unlink = MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() };
    let mut next = world.mutation(SessionId(3), &Cred::ROOT, unlink);
    next.acknowledged_below = create.id.sequence + 1;
    assert_eq!(world.send(ShardId(0), &next), MetaReply::Done);
    assert!(matches!(world.send(ShardId(0), &create), MetaReply::Error(_)));
    assert!(world.call(&Cred::ROOT, ShardId(0), make(InodeId::ROOT, "f", NewNode::File, 0o644)).is_ok());
}

#[test]
fn ended_session_is_rejected_and_its_stripes_freed() {
    let mut world = World::new(1, 1);
    let stripes = allocate(&mut world, 5);
    let session = SessionId(7);
    let end = world.mutation(SessionId(99), &Cred::ROOT, MutateOp::EndSession { session });
    assert_eq!(world.send(ShardId(0), &end), MetaReply::Done);
    world.check();
    let late = world.mutation(session, &Cred::ROOT, make(InodeId::ROOT, "f", NewNode::File, 0o644));
    assert_eq!(world.send(ShardId(0), &late), MetaReply::Error(MetaError::SessionEnded(session)));
    let after = |secs| Timestamp { secs, nanos: 0 };
    let shard = &world.hosts[0].shard;
    assert!(shard.garbage(after(world.now.secs), 10).unwrap().is_empty(), "within the grace");
    let mut garbage = shard.garbage(after(world.now.secs + 31), 10).unwrap();
    garbage.sort_by_key(|s| s.sequence());
    assert_eq!(garbage, stripes);
}

#[test]
fn retry_during_transaction_gets_same_reply() {
    let mut world = World::new(8, 1);
    let remote = (0..50)
        .map(|n| MutateOp::Mkdir { parent: InodeId::ROOT, name: format!("d{n}").into(), mode: 0o755.into() })
        .find_map(|op| {
            let mutation = world.mutation(SessionId(3), &Cred::ROOT, op);
            let reply = world.submit(ShardId(0), Input::Mutate(Box::new(mutation.clone())));
            reply.is_none().then_some(mutation)
        })
        .expect("most directories go to other shards");
    assert_eq!(world.submit(ShardId(0), Input::Mutate(Box::new(remote.clone()))), None);
    let made = entry(&world.send(ShardId(0), &remote));
    assert_eq!(entry(&world.send(ShardId(0), &remote)), made);
    assert_ne!(made.shard(), ShardId(0));
    assert_eq!(remote.id, OpId { session: SessionId(3), sequence: remote.id.sequence });
    world.settle();
    world.check_tree();
}
