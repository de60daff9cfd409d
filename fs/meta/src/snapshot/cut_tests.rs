use forebay_types::Errno;
use forebay_wire::meta::SnapshotReply;

use super::*;

const ID: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 1);
const AT_ONCE: CutProgress = CutProgress::Next { after_ms: 0 };
const AGAIN: CutProgress = CutProgress::Next { after_ms: REPEAT_MS };

fn done() -> [Option<MetaReply>; 2] {
    [Some(MetaReply::Done), Some(MetaReply::Done)]
}

fn second(reply: Option<MetaReply>) -> [Option<MetaReply>; 2] {
    [Some(MetaReply::Done), reply]
}

fn not_yet() -> [Option<MetaReply>; 2] {
    second(Some(MetaReply::Snapshot(Box::new(SnapshotReply::NotYet))))
}

/// A driver that has finished this many steps at time 0.
fn after(steps: usize) -> CutDriver {
    let mut driver = CutDriver::new(FsId(1), ID, 0);
    for _ in 0..steps {
        assert_eq!(driver.advance(0, &done()), AT_ONCE);
    }
    driver
}

fn op(driver: &CutDriver) -> SnapshotOp {
    let MetaCall::Mutate(mutation) = driver.call() else { panic!("{driver:?} reads") };
    let MutateOp::Snapshot(op) = mutation.op else { panic!("{mutation:?} is no step") };
    op
}

#[test]
fn steps_come_in_order() {
    assert!(matches!(after(0).call(), MetaCall::Read { op: ReadOp::Snapshot(SnapshotRead::Flush { id: ID }), .. }));
    assert_eq!(op(&after(1)), SnapshotOp::Pause { id: ID, step: 1, pause: Pause::Transactions });
    assert_eq!(op(&after(2)), SnapshotOp::Pause { id: ID, step: 2, pause: Pause::Everything });
    assert_eq!(op(&after(3)), SnapshotOp::Cut { id: ID, step: 2 });
    assert_eq!(op(&after(4)), SnapshotOp::Resume { id: ID });
    assert_eq!(after(4).advance(0, &done()), CutProgress::Taken);
}

#[test]
fn step_is_repeated_until_all_shards_finish_it_in_one_round() {
    let mut driver = after(1);
    let busy = second(Some(MetaReply::Error(MetaError::Busy)));
    for replies in [not_yet(), second(None), busy, [None, Some(MetaReply::Done)]] {
        assert_eq!(driver.advance(1_000, &replies), AGAIN);
        assert_eq!(op(&driver), op(&after(1)));
    }
}

#[test]
fn overlong_pause_lets_mutations_run_again_under_a_higher_step() {
    let mut driver = after(2);
    assert_eq!(driver.advance(FULL_PAUSE_MS - 1, &not_yet()), AGAIN);
    assert_eq!(driver.advance(FULL_PAUSE_MS, &not_yet()), AT_ONCE);
    assert_eq!(op(&driver), SnapshotOp::Pause { id: ID, step: 3, pause: Pause::Transactions });
    assert_eq!(driver.advance(1_000, &done()), AT_ONCE);
    assert_eq!(driver.advance(1_001, &not_yet()), AGAIN);
    assert_eq!(driver.advance(2_000, &done()), AT_ONCE);
    assert_eq!(op(&driver), SnapshotOp::Cut { id: ID, step: 4 });
}

#[test]
fn pause_stays_once_a_shard_may_have_cut() {
    let mut driver = after(3);
    assert_eq!(driver.advance(PAUSED_LIMIT_MS - 1, &second(None)), AGAIN);
    assert_eq!(op(&driver), SnapshotOp::Cut { id: ID, step: 2 });
}

#[test]
fn failure_names_the_shard_and_the_step() {
    let failed = |text: &str| CutProgress::Failed(format!("{} {text}", ShardId(1)));
    assert_eq!(after(0).advance(FLUSH_LIMIT_MS - 1, &second(None)), AGAIN);
    let late = after(0).advance(FLUSH_LIMIT_MS, &second(None));
    assert_eq!(late, failed("did not have its clients flush their writes within 60 s"));
    let late = after(1).advance(PAUSED_LIMIT_MS, &not_yet());
    assert_eq!(late, failed("did not finish its cross-shard operations within 20 s"));
    let refused = after(3).advance(0, &second(Some(MetaReply::Error(Errno::Stale.into()))));
    assert_eq!(refused, failed(&format!("refused to record the snapshot: {}", Errno::Stale)));
}

#[test]
fn slow_flush_does_not_shorten_the_other_steps() {
    let mut driver = after(0);
    assert_eq!(driver.advance(FLUSH_LIMIT_MS, &done()), AT_ONCE);
    assert_eq!(driver.advance(FLUSH_LIMIT_MS + PAUSED_LIMIT_MS - 1, &not_yet()), AGAIN);
}
