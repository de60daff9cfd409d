use forebay_types::{FsId, InodeId, SessionId, ShardId};

use super::super::{Exclusive, Inode, LeasePriority};
use super::*;

const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);

fn inode(n: u64) -> Inode {
    (FsId(1), InodeId::new(ShardId(0), n))
}

/// A table for 100 leases, in which A has shared leases on the first `count` inodes.
fn filled(count: u64) -> (LeaseTable, u64) {
    let mut table = LeaseTable::default().with_limit(100).with_news();
    let (number, _) = table.introduce(A, 1, &[], 0).unwrap();
    table.introduce(B, 1, &[], 0).unwrap();
    (1..=count).for_each(|n| assert!(table.share(inode(n), A, 0).is_some()));
    table.make_room(0);
    (table, number)
}

#[test]
fn the_oldest_shared_leases_are_revoked_above_nine_tenths() {
    let (mut table, number) = filled(90);
    assert_eq!(table.revokes(A, number), Some((0, vec![])));
    assert_eq!(table.exclusive(inode(500), B, LeasePriority::IfFree, 0), Exclusive::Granted);
    table.make_room(0);
    let (_, revokes) = table.revokes(A, number).unwrap();
    assert_eq!(revokes.iter().map(|revoke| revoke.ino).collect::<Vec<_>>(), [1, 2, 3, 4].map(|n| inode(n).1));
    let news = table.take_news();
    assert_eq!((news.evictions, Vec::from_iter(news.sessions)), (4, vec![A]));
    revokes.iter().for_each(|revoke| table.give(A, (revoke.fs, revoke.ino), None, revoke.number));
    assert_eq!(table.len(), 87);
}

#[test]
fn only_a_change_waits_for_an_evicted_lease() {
    let (mut table, _) = filled(91);
    assert!(table.is_being_revoked(inode(1), A));
    assert!(table.may_read(inode(1), B, 0) && table.share(inode(1), B, 0).is_some());
    let barrier = table.changed(vec![inode(1)], Some(B), 0).unwrap();
    assert!(!table.settled(&barrier, 0) && !table.may_read(inode(1), SessionId(3), 0));
    table.take_news();
    table.give(A, inode(1), None, 1);
    assert!(table.settled(&barrier, 0) && table.take_news().inodes.contains(&inode(1)));
}

#[test]
fn a_full_table_still_serves_writers_and_required_leases() {
    let (mut table, _) = filled(100);
    assert_eq!(table.share(inode(200), B, 0), None);
    assert!(table.share_contended(inode(200), B, 0).is_some());
    let write = |table: &mut LeaseTable, n, priority| table.exclusive(inode(n), B, priority, 0);
    let granted = (300..400).filter(|n| write(&mut table, *n, LeasePriority::IfFree) == Exclusive::Granted);
    assert_eq!(granted.count(), 11);
    assert_eq!(write(&mut table, 500, LeasePriority::Required), Exclusive::Granted);
}

#[test]
fn exclusive_leases_cannot_keep_readers_out() {
    let (mut table, _) = filled(10);
    (200..290).for_each(|n| assert!(table.made(inode(n), B, 0)));
    table.make_room(0);
    assert!(table.is_being_revoked(inode(200), B) && !table.is_being_revoked(inode(1), A));
    assert!(!table.may_read(inode(200), A, 0), "B may have dirty data");
}

#[test]
fn a_change_that_revokes_nothing_has_no_news_for_any_session() {
    let (mut table, _) = filled(10);
    table.take_news();
    assert!(table.claim(inode(50), B, 0) && table.changed(vec![inode(50)], Some(B), 0).is_none());
    table.unclaim(inode(50));
    assert!(table.take_news().sessions.is_empty());
}
