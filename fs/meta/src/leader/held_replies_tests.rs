//! Tests of when replies may be sent, and of the invalidations that they carry.

use forebay_types::{Cred, FsId, InodeId, OpId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, Mutation, PeerAction, PeerStep, TxnId};

use super::{HeldReply, LeaderLeases};
use crate::entry::{Applied, Input};
use crate::leader::lease::LeaseTable;

const FS: FsId = FsId(1);
const AUTHOR: SessionId = SessionId(1);
const OTHER: SessionId = SessionId(2);

fn ino(n: u64) -> InodeId {
    InodeId::new(ShardId(0), n)
}

fn leader_leases() -> LeaderLeases {
    let mut leader_leases = LeaderLeases::new(LeaseTable::default());
    for session in [AUTHOR, OTHER] {
        leader_leases.table.introduce(session, 1, &[], 0).expect("no session is awaited");
    }
    leader_leases
}

fn can_reply(leader_leases: &mut LeaderLeases, told: HeldReply, now: u64) -> bool {
    leader_leases.can_reply(told, leader_leases.table.term(), now).expect("the leadership term is unchanged")
}

fn answer() -> (Input, OpId) {
    let txn = TxnId { source: ShardId(0), number: 7 };
    (Input::Answer { txn, step: 3, replies: vec![MetaReply::Done] }, OpId { session: AUTHOR, sequence: 5 })
}

#[test]
fn cross_shard_invalidations_are_resent_until_acknowledged() {
    let mut leader_leases = leader_leases();
    let (input, id) = answer();
    let elsewhere = InodeId::new(ShardId(3), 9);
    let applied =
        Applied { remote_dirs: vec![elsewhere], author: Some(AUTHOR), operation: Some(id), ..Applied::default() };
    leader_leases.applied(&input, &applied, 0);
    assert!(can_reply(&mut leader_leases, HeldReply::Mutation(id), 0));
    assert_eq!(Vec::from_iter(leader_leases.take_own_changes(id, id.sequence)), [elsewhere]);
    assert_eq!(Vec::from_iter(leader_leases.take_own_changes(id, id.sequence)), [elsewhere], "its reply was lost");
    let next = OpId { sequence: 6, ..id };
    assert!(leader_leases.take_own_changes(next, 6).is_empty());
    assert!(leader_leases.take_own_changes(id, 6).is_empty(), "it was acknowledged");
}

#[test]
fn step_revokes_originators_file_lease_but_not_directory_lease() {
    let mut leader_leases = leader_leases();
    let (file, dir) = ((FS, ino(5)), (FS, ino(6)));
    for inode in [file, dir] {
        assert!(leader_leases.table.share(inode, AUTHOR, 0).is_some());
    }
    let txn = TxnId { source: ShardId(1), number: 7 };
    let action = PeerAction::DropLink { ino: file.1, owner: None };
    let now = forebay_types::Timestamp::default();
    let step = PeerStep { txn, step: 0, forget_below: 0, fs: FS, author: AUTHOR, now, action };
    let applied =
        Applied { changed: vec![file, dir], by_anyone: vec![file], author: Some(AUTHOR), ..Applied::default() };
    leader_leases.applied(&Input::Peer(step), &applied, 0);
    assert!(!can_reply(&mut leader_leases, HeldReply::Step(txn, 0), 0), "the originator still caches the file");
    assert!(leader_leases.table.is_being_revoked(file, AUTHOR) && !leader_leases.table.is_being_revoked(dir, AUTHOR));
    let (number, _) = leader_leases.table.revokes(AUTHOR, 1).expect("it is known");
    leader_leases.table.give(AUTHOR, file, None, number);
    assert!(can_reply(&mut leader_leases, HeldReply::Step(txn, 0), 0));
}

/// A directory created under a delegation must not be split before the reply that delegates it is sent.
#[test]
fn locally_created_inode_is_leased_once_the_log_is_applied() {
    let mut leader_leases = leader_leases();
    let (made, refused) = (ino(7), ino(8));
    let logged = |ino| LoggedOp {
        now: Timestamp::default(),
        ino: Some(ino),
        cred: Cred::ROOT,
        op: MutateOp::Mkdir { parent: InodeId::ROOT, name: "d".into(), mode: 0o755.into() },
    };
    let id = OpId { session: AUTHOR, sequence: 1 };
    let op = MutateOp::Logged { ops: vec![logged(made), logged(refused)] };
    let mutation = Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op };
    let input = Input::Mutate(Box::new(mutation));
    let reply = Some(MetaReply::Logged { failed: Vec::new(), over: Vec::new() });
    let applied =
        Applied { reply, changed: vec![(FS, made)], author: Some(AUTHOR), operation: Some(id), ..Applied::default() };
    leader_leases.applied(&input, &applied, 0);
    assert!(leader_leases.table.writes_behind((FS, made), AUTHOR));
    assert!(!leader_leases.table.claim_undelegated((FS, made), 0), "its lease is revoked first");
    assert!(!leader_leases.table.holds((FS, refused), AUTHOR));
}

/// With `mkdir -p` on several nodes, a node must not get `EEXIST` and then fail to find the directory.
#[test]
fn eexist_waits_for_stale_directory_caches() {
    const MS: u64 = 1_000_000;
    let (mut leader_leases, dir) = (leader_leases(), (FS, InodeId::ROOT));
    let refuse = |leader_leases: &mut LeaderLeases, sequence, now| {
        let id = OpId { session: AUTHOR, sequence };
        let op = MutateOp::Mkdir { parent: dir.1, name: "d".into(), mode: 0o755.into() };
        let input = Input::Mutate(Box::new(Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op }));
        let reply = Some(MetaReply::Error(forebay_types::Errno::Exists.into()));
        leader_leases.applied(
            &input,
            &Applied { reply, author: Some(AUTHOR), operation: Some(id), ..Applied::default() },
            now,
        );
        HeldReply::Mutation(id)
    };
    // Cached under a lease. The second revocation makes the directory contended.
    for round in 1..=2 {
        assert!(leader_leases.table.share(dir, OTHER, 0).is_some());
        let of_old = refuse(&mut leader_leases, 2 * round, 0);
        assert!(can_reply(&mut leader_leases, of_old, 0), "the cached state is current");
        leader_leases.table.changed(vec![dir], None, 0);
        let told = refuse(&mut leader_leases, 2 * round + 1, 0);
        assert!(!can_reply(&mut leader_leases, told, 0));
        leader_leases.table.give(OTHER, dir, None, round);
        assert!(can_reply(&mut leader_leases, told, 0));
    }
    // Cached under a short TTL, by the session that gets the error.
    let end = 500 * MS + leader_leases.table.short_ttl(dir, AUTHOR, 500 * MS).expect("it is contended");
    leader_leases.table.changed(vec![dir], Some(OTHER), 501 * MS);
    let told = refuse(&mut leader_leases, 9, 502 * MS);
    assert!(!can_reply(&mut leader_leases, told, end - 1) && can_reply(&mut leader_leases, told, end));
}

/// A host that regains leadership no longer knows the old term's leases, so it must not answer a change that was
/// waiting for one.
#[test]
fn held_reply_is_not_sent_in_a_later_term() {
    let told = HeldReply::Mutation(answer().1);
    let mut leader_leases = LeaderLeases::new(LeaseTable::new(7, [AUTHOR, OTHER], 0));
    assert_eq!(leader_leases.can_reply(told, 6, 0), Err(MetaError::Busy));
    assert_eq!(leader_leases.can_reply(told, 7, 0), Ok(true));
}

#[test]
fn cross_shard_rename_starts_once_no_other_session_caches_the_old_name() {
    use crate::tests::world::World;
    let (mut world, mut leader_leases) = (World::new(4, 1), leader_leases());
    let dirs = Vec::from_iter((0..8).map(|n| world.mkdir(&Cred::ROOT, InodeId::ROOT, &format!("d{n}"), 0o755)));
    let new_parent = dirs.into_iter().find(|dir| dir.shard() != ShardId(0)).unwrap();
    world.create(&Cred::ROOT, InodeId::ROOT, "old", 0o644);
    let (parent, how, expected) = (InodeId::ROOT, forebay_wire::meta::RenameHow::Replace, Vec::new());
    let op = MutateOp::Rename { parent, name: "old".into(), new_parent, new_name: "new".into(), how, expected };
    let input = Input::Mutate(Box::new(world.mutation(AUTHOR, &Cred::ROOT, op)));
    assert_eq!(world.submit(ShardId(0), input.clone()), None);
    let applied = world.applied.last().unwrap();
    let [crate::Effect::Send(round)] = &applied.effects[..] else { panic!("{applied:?}") };
    for session in [AUTHOR, OTHER] {
        leader_leases.table.share((FS, parent), session, 0).unwrap();
    }
    leader_leases.applied(&input, applied, 0);
    assert!(!can_reply(&mut leader_leases, HeldReply::Start(round.txn), 0));
    leader_leases.table.give(OTHER, (FS, parent), None, 1);
    assert!(can_reply(&mut leader_leases, HeldReply::Start(round.txn), 0));
}
