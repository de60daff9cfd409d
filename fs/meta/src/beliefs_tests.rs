//! Tests of when replies may be sent, and of the invalidations that they carry.

use forebay_types::{Cred, FsId, InodeId, OpId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, Mutation, PeerAction, PeerStep, TxnId};

use super::{Beliefs, Told};
use crate::entry::{Applied, Input};
use crate::lease::LeaseTable;

const FS: FsId = FsId(1);
const AUTHOR: SessionId = SessionId(1);
const OTHER: SessionId = SessionId(2);

fn ino(n: u64) -> InodeId {
    InodeId::new(ShardId(0), n)
}

fn beliefs() -> Beliefs {
    let mut beliefs = Beliefs::new(LeaseTable::default());
    for session in [AUTHOR, OTHER] {
        beliefs.table.introduce(session, 1, &[], 0).expect("nobody is awaited");
    }
    beliefs
}

fn may_tell(beliefs: &mut Beliefs, told: Told, now: u64) -> bool {
    beliefs.may_tell(told, beliefs.table.term(), now).expect("it is the same lead")
}

fn answer() -> (Input, OpId) {
    let txn = TxnId { source: ShardId(0), number: 7 };
    (Input::Answer { txn, step: 3, replies: vec![MetaReply::Done] }, OpId { session: AUTHOR, sequence: 5 })
}

#[test]
fn cross_shard_invalidations_are_resent_until_acknowledged() {
    let mut beliefs = beliefs();
    let (input, id) = answer();
    let elsewhere = InodeId::new(ShardId(3), 9);
    let applied = Applied { beside: vec![elsewhere], author: Some(AUTHOR), operation: Some(id), ..Applied::default() };
    beliefs.applied(&input, &applied, 0);
    assert!(may_tell(&mut beliefs, Told::Mutation(id), 0));
    assert_eq!(Vec::from_iter(beliefs.take_own_changes(id, id.sequence)), [elsewhere]);
    assert_eq!(Vec::from_iter(beliefs.take_own_changes(id, id.sequence)), [elsewhere], "its answer was lost");
    let next = OpId { sequence: 6, ..id };
    assert!(beliefs.take_own_changes(next, 6).is_empty());
    assert!(beliefs.take_own_changes(id, 6).is_empty(), "it was acknowledged");
}

#[test]
fn step_revokes_originators_file_lease_but_not_directory_lease() {
    let mut beliefs = beliefs();
    let (file, dir) = ((FS, ino(5)), (FS, ino(6)));
    for inode in [file, dir] {
        assert!(beliefs.table.share(inode, AUTHOR, 0).is_some());
    }
    let txn = TxnId { source: ShardId(1), number: 7 };
    let action = PeerAction::DropLink { ino: file.1, owner: None };
    let now = forebay_types::Timestamp::default();
    let step = PeerStep { txn, step: 0, forget_below: 0, fs: FS, author: AUTHOR, now, action };
    let applied =
        Applied { changed: vec![file, dir], by_anyone: vec![file], author: Some(AUTHOR), ..Applied::default() };
    beliefs.applied(&Input::Peer(step), &applied, 0);
    assert!(!may_tell(&mut beliefs, Told::Step(txn, 0), 0), "the author believes the file still");
    assert!(beliefs.table.is_giving(file, AUTHOR) && !beliefs.table.is_giving(dir, AUTHOR));
    let (number, _) = beliefs.table.revokes(AUTHOR, 1).expect("it is known");
    beliefs.table.give(AUTHOR, file, None, number);
    assert!(may_tell(&mut beliefs, Told::Step(txn, 0), 0));
}

/// A directory created under a delegation must not be split before the reply that delegates it is sent.
#[test]
fn locally_created_inode_is_leased_once_the_log_is_applied() {
    let mut beliefs = beliefs();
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
    beliefs.applied(&input, &applied, 0);
    assert!(beliefs.table.writes_behind((FS, made), AUTHOR));
    assert!(!beliefs.table.claim_undelegated((FS, made), 0), "it is asked for it first");
    assert!(!beliefs.table.holds((FS, refused), AUTHOR));
}

/// With `mkdir -p` on several nodes, a node must not get `EEXIST` and then fail to find the directory.
#[test]
fn eexist_waits_for_stale_directory_caches() {
    const MS: u64 = 1_000_000;
    let (mut beliefs, dir) = (beliefs(), (FS, InodeId::ROOT));
    let refuse = |beliefs: &mut Beliefs, sequence, now| {
        let id = OpId { session: AUTHOR, sequence };
        let op = MutateOp::Mkdir { parent: dir.1, name: "d".into(), mode: 0o755.into() };
        let input = Input::Mutate(Box::new(Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op }));
        let reply = Some(MetaReply::Error(forebay_types::Errno::Exists.into()));
        beliefs.applied(
            &input,
            &Applied { reply, author: Some(AUTHOR), operation: Some(id), ..Applied::default() },
            now,
        );
        Told::Mutation(id)
    };
    // Cached under a lease. The second revocation makes the directory contended.
    for round in 1..=2 {
        assert!(beliefs.table.share(dir, OTHER, 0).is_some());
        let of_old = refuse(&mut beliefs, 2 * round, 0);
        assert!(may_tell(&mut beliefs, of_old, 0), "what is believed is true");
        beliefs.table.changed(vec![dir], None, 0);
        let told = refuse(&mut beliefs, 2 * round + 1, 0);
        assert!(!may_tell(&mut beliefs, told, 0));
        beliefs.table.give(OTHER, dir, None, round);
        assert!(may_tell(&mut beliefs, told, 0));
    }
    // Cached under a short TTL, by the session that gets the error.
    let end = 500 * MS + beliefs.table.moment(dir, AUTHOR, 500 * MS).expect("it is in dispute");
    beliefs.table.changed(vec![dir], Some(OTHER), 501 * MS);
    let told = refuse(&mut beliefs, 9, 502 * MS);
    assert!(!may_tell(&mut beliefs, told, end - 1) && may_tell(&mut beliefs, told, end));
}

/// A host that regains leadership no longer knows the old term's leases, so it must not answer a change that was
/// waiting for one (simulator seed 13536946734088968045).
#[test]
fn held_reply_is_not_sent_in_a_later_term() {
    let told = Told::Mutation(answer().1);
    let mut beliefs = Beliefs::new(LeaseTable::new(7, [AUTHOR, OTHER], 0));
    assert_eq!(beliefs.may_tell(told, 6, 0), Err(MetaError::Busy));
    assert_eq!(beliefs.may_tell(told, 7, 0), Ok(true));
}
