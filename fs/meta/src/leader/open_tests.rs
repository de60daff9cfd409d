use forebay_types::{OpId, Timestamp};
use forebay_wire::meta::{MutateOp, Mutation};

use super::*;

const FS: FsId = FsId(1);
const FILE: InodeId = InodeId(77);
const ONE: SessionId = SessionId(1);
const TWO: SessionId = SessionId(2);

fn entry(closed: &[InodeId], input: Input) -> Entry {
    Entry {
        now: Timestamp::default(),
        closed: closed.to_vec(),
        held: false,
        placements: Vec::new(),
        input,
        split_above: None,
        quiet_accesses: false,
        is_level_five: false,
    }
}

#[test]
fn a_session_that_opens_twice_closes_once() {
    let mut opens = OpenTable::new();
    opens.open(FS, ONE, FILE, false, 0);
    opens.open(FS, ONE, FILE, true, 0);
    opens.open(FS, TWO, FILE, false, 0);
    assert!(opens.holds_for_write(FS, ONE, FILE) && !opens.holds_for_write(FS, TWO, FILE));
    opens.close(FS, ONE, FILE, 0);
    assert!(!opens.holds(FS, ONE, FILE) && opens.is_open(FS, FILE));
    opens.close(FS, TWO, FILE, 0);
    assert_eq!(opens.take_closed(), [(FS, FILE)]);
    assert_eq!(opens.take_closed(), []);
}

#[test]
fn file_use_reports_open_files_and_last_closes() {
    let at = |secs| Timestamp { secs, nanos: 0 };
    let (kept, of_ended, unused) = (InodeId(1), InodeId(2), InodeId(3));
    let mut opens = OpenTable::new();
    opens.tick(at(10));
    opens.open(FS, ONE, FILE, false, 0);
    opens.open(FS, ONE, kept, false, 0);
    opens.open(FS, TWO, of_ended, false, 0);
    opens.close(FS, ONE, FILE, 0);
    opens.tick(at(11));
    opens.end_session(TWO);
    let closed = vec![(FILE, at(11)), (of_ended, at(15))];
    let expected = FsckReply::FileUse { now: at(15), since: at(10), open: vec![kept], closed };
    assert_eq!(opens.file_use(at(15), FS, &[FILE, kept, of_ended, unused]), expected);
}

#[test]
fn new_leader_treats_all_as_open_until_sessions_register() {
    let mut opens = OpenTable::after_failover();
    assert!(opens.is_open(FS, FILE));
    let refused = MetaError::NotIntroduced { shard: ShardId(4) };
    assert_eq!(opens.need_registered(ShardId(4), ONE), Err(refused));
    assert_eq!(opens.need_registered(ShardId(4), OWN), Ok(()), "hosts have nothing open");
    opens.introduce(FS, ONE, 1, &[OpenInode { ino: FILE, write: true }]);
    assert_eq!(opens.need_registered(ShardId(4), ONE), Ok(()));
    assert!(opens.holds_for_write(FS, ONE, FILE));
    opens.close(FS, ONE, FILE, 2);
    assert!(opens.is_open(FS, FILE) && opens.take_closed().is_empty(), "another session may have it open");
    opens.complete();
    assert!(!opens.is_open(FS, FILE));
    assert_eq!(opens.take_closed(), [(FS, FILE)], "not forgotten meanwhile");
}

#[test]
fn duplicate_registration_does_not_reopen_a_file() {
    let mut opens = OpenTable::after_failover();
    let inodes = [OpenInode { ino: FILE, write: false }];
    opens.introduce(FS, ONE, 1, &inodes);
    opens.close(FS, ONE, FILE, 2);
    opens.introduce(FS, ONE, 1, &inodes);
    assert!(!opens.holds(FS, ONE, FILE));
}

/// A stale report may reach a new leader first. Files opened since must not be deleted, and files closed since must not
/// stay open.
#[test]
fn latest_report_of_open_files_wins() {
    let (mut opens, other, made) = (OpenTable::after_failover(), InodeId(78), InodeId(79));
    let open = |ino| OpenInode { ino, write: false };
    opens.introduce(FS, ONE, 5, &[open(FILE)]);
    opens.introduce(FS, TWO, 5, &[open(FILE)]);
    opens.opened(FS, ONE, made);
    opens.introduce(FS, ONE, 9, &[open(other)]);
    assert!(!opens.holds(FS, ONE, FILE) && opens.holds(FS, TWO, FILE), "of others it says nothing");
    assert!(opens.holds(FS, ONE, other), "it was opened in between");
    assert!(opens.holds(FS, ONE, made), "their order is unknown");
}

#[test]
fn inode_that_an_in_flight_entry_may_delete_cannot_be_opened() {
    let id = OpId { session: ONE, sequence: 1 };
    let op = MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() };
    let cred = forebay_types::Cred::ROOT;
    let unlink = Mutation { fs: FS, id, acknowledged_below: 0, cred, op };
    let unlink = entry(&[FILE], Input::Mutate(Box::new(unlink)));
    let reap = entry(&[], Input::Reap { fs: FS, ino: FILE });
    let mut opens = OpenTable::new();
    opens.begin(&unlink);
    opens.begin(&reap);
    opens.settle(&unlink);
    assert!(opens.is_closing(FS, FILE), "the other entry is still in flight");
    opens.settle(&reap);
    assert!(!opens.is_closing(FS, FILE));
    opens.settle(&reap);
    assert!(!opens.is_closing(FS, FILE), "one of another leader's changes nothing");
}

/// Otherwise a file could be deleted while it is open.
#[test]
fn late_close_does_not_end_a_newer_open() {
    let mut opens = OpenTable::new();
    opens.open(FS, ONE, FILE, true, 1);
    opens.close(FS, ONE, FILE, 2);
    opens.open(FS, ONE, FILE, false, 3);
    opens.close(FS, ONE, FILE, 2);
    assert!(opens.is_open(FS, FILE));
    opens.close(FS, ONE, FILE, 4);
    assert!(!opens.is_open(FS, FILE));
}

/// Otherwise a file that is no longer open would never be deleted.
#[test]
fn late_open_does_not_undo_a_newer_close() {
    let mut opens = OpenTable::new();
    opens.open(FS, ONE, FILE, true, 2);
    opens.close(FS, ONE, FILE, 3);
    opens.open(FS, ONE, FILE, true, 1);
    assert!(!opens.is_open(FS, FILE));
    opens.open(FS, TWO, FILE, false, 1);
    opens.open(FS, ONE, FILE, false, 4);
    assert!(opens.holds(FS, TWO, FILE) && opens.holds(FS, ONE, FILE), "sequence numbers are per session");
    for other in 0..=ENDS_REMEMBERED as u64 {
        opens.close(FS, ONE, InodeId(100 + other), 5);
    }
    assert_eq!((opens.ended.len(), opens.ends.len()), (ENDS_REMEMBERED, ENDS_REMEMBERED));
}

/// A create-and-open request may reach the shard a second time, long after the file was closed.
#[test]
fn duplicate_create_does_not_reopen_a_closed_file() {
    let mut opens = OpenTable::new();
    opens.opened(FS, ONE, FILE);
    opens.opened(FS, ONE, FILE);
    assert!(opens.holds_for_write(FS, ONE, FILE));
    opens.close(FS, ONE, FILE, 5);
    opens.opened(FS, ONE, FILE);
    assert!(!opens.is_open(FS, FILE));
    assert!(opens.open(FS, ONE, FILE, false, 6), "it may be opened as any other");
}

#[test]
fn unacknowledged_prefetched_opens_are_closed() {
    let (second, third) = (InodeId(78), InodeId(79));
    let mut opens = OpenTable::new();
    assert!(opens.begin_ahead(ONE, 5, 0));
    for ino in [FILE, second] {
        assert!(opens.open_ahead((FS, ino), ONE));
    }
    assert!(!opens.begin_ahead(ONE, 5, 0), "that is a duplicate request");
    assert!(!opens.begin_ahead(ONE, 4, 0), "that is late");
    opens.open(FS, ONE, second, false, 3);
    assert!(opens.begin_ahead(ONE, 6, 0));
    assert!(!opens.is_open(FS, FILE), "the client does not know that it is open");
    assert!(opens.is_open(FS, second), "an application has opened it");
    assert!(opens.open_ahead((FS, third), ONE));
    assert!(opens.begin_ahead(ONE, 7, 6) && opens.is_open(FS, third), "the client received the reply");
    opens.close(FS, ONE, third, 9);
    assert!(opens.begin_ahead(ONE, 8, 7) && !opens.open_ahead((FS, third), ONE), "it was closed since");
    opens.end_session(ONE);
    assert!(opens.ahead.is_empty() && !opens.is_open(FS, second));
}
