use futures::FutureExt as _;

use super::*;

fn at(secs: i64) -> Timestamp {
    Timestamp { secs, nanos: 0 }
}

#[test]
fn latest_access_time_is_visible_until_sent() {
    let accesses = Accesses::default();
    let (one, other) = (InodeId::new(ShardId(1), 7), InodeId::new(ShardId(2), 7));
    accesses.add(one, at(5));
    accesses.add(one, at(9));
    accesses.add(one, at(7));
    accesses.add(other, at(1));
    assert_eq!((accesses.of(one), accesses.of(other)), (Some(at(9)), Some(at(1))));
    let told = accesses.take();
    assert_eq!(told, [(ShardId(1), vec![(one, at(9))]), (ShardId(2), vec![(other, at(1))])].into());
    // The times are in flight, and one file is read again meanwhile.
    assert_eq!(accesses.of(other), Some(at(1)));
    accesses.add(other, at(3));
    assert_eq!(accesses.of(other), Some(at(3)));
    accesses.lock().in_flight.clear();
    assert_eq!((accesses.of(one), accesses.of(other)), (None, Some(at(3))));
}

#[test]
fn delegated_access_times_are_kept_until_release() {
    let accesses = Accesses::default();
    let (one, other) = (InodeId::new(ShardId(1), 7), InodeId::new(ShardId(2), 7));
    accesses.keep(one, at(5));
    accesses.keep(one, at(9));
    accesses.keep(one, at(7));
    let change = |ino| MutateOp::RemoveXattr { ino, name: "user.a".into() };
    assert!(accesses.are_kept_for(&change(one)) && !accesses.are_kept_for(&change(other)));
    assert_eq!((accesses.of(one), accesses.of(other)), (Some(at(9)), None));
    assert!(accesses.take().is_empty());
    accesses.let_go(other);
    accesses.let_go(one);
    assert!(!accesses.are_kept_for(&change(one)));
    assert_eq!(accesses.of(one), Some(at(9)));
    assert_eq!(accesses.take(), [(ShardId(1), vec![(one, at(9))])].into());
}

#[test]
fn queued_access_times_are_bounded() {
    let accesses = Accesses::default();
    for n in 0..MAX_PENDING as u64 + 10 {
        accesses.add(InodeId::new(ShardId(0), n), at(1));
    }
    assert_eq!(accesses.take()[&ShardId(0)].len(), MAX_PENDING);
}

#[test]
fn kept_times_wake_the_logger_before_the_limit() {
    let accesses = Accesses::default();
    let keep = |from: usize, to: usize| {
        (from..to).for_each(|n| accesses.keep(InodeId::new(ShardId(0), n as u64), at(1)));
        accesses.many_kept.notified().now_or_never().is_some()
    };
    assert!(!keep(0, MAX_PENDING / 2 - 1));
    assert!(keep(MAX_PENDING / 2 - 1, MAX_PENDING / 2));
    keep(0, MAX_PENDING + 10);
    assert_eq!(accesses.lock().kept.len(), MAX_PENDING);
}
