use proptest::prelude::*;

use super::*;

const QUICK: Nanos = 200_000;
const DRIVES: u32 = 6;

fn drive(number: u32) -> DriveId {
    DriveId(number)
}

/// Six drives that have each served `reads` reads with about the same latency.
fn quick(reads: u32) -> HedgePolicy {
    let mut hedge_policy = HedgePolicy::default();
    for read in 0..reads {
        for of in 0..DRIVES {
            hedge_policy.begin(drive(of), 1);
            hedge_policy.took(drive(of), 1, QUICK + Nanos::from(read % 100));
        }
    }
    hedge_policy
}

#[test]
fn no_hedging_without_samples_from_other_drives() {
    let mut hedge_policy = HedgePolicy::default();
    for _ in 0..1000 {
        assert_eq!(hedge_policy.begin(drive(0), 1), HedgeDelay::Unknown);
        hedge_policy.took(drive(0), 1, QUICK);
    }
    assert!(matches!(quick(20).begin(drive(0), 1), HedgeDelay::For(_)));
    // Samples of small reads do not apply to large ones.
    assert_eq!(quick(20).begin(drive(0), LARGE_BLOCKS), HedgeDelay::Unknown);
}

#[test]
fn hedge_delay_comes_from_other_drives_only() {
    let mut hedge_policy = quick(300);
    for _ in 0..KEPT {
        for of in 0..DRIVES {
            let took = if of == 0 { 50 * MIN_HEDGE_DELAY } else { 3 * MIN_HEDGE_DELAY };
            hedge_policy.took(drive(of), 1, took);
        }
    }
    assert_eq!(hedge_policy.begin(drive(1), 1), HedgeDelay::For(52 * MIN_HEDGE_DELAY), "the end of the bucket");
    assert_eq!(hedge_policy.sizes[0].hedge_delay(drive(0)), Some(3 * MIN_HEDGE_DELAY));
    assert_eq!(quick(300).begin(drive(0), 1), HedgeDelay::For(MIN_HEDGE_DELAY));
}

#[test]
fn repeatedly_slow_drive_is_avoided_until_it_recovers() {
    let mut hedge_policy = quick(300);
    let slow = 20 * MIN_HEDGE_DELAY;
    for late in 0..=LATEST / 2 {
        assert!(matches!(hedge_policy.begin(drive(3), 1), HedgeDelay::For(_)), "after {late}");
        hedge_policy.took(drive(3), 1, slow);
    }
    let asked = |hedge_policy: &mut HedgePolicy, reads: u32, took: Nanos| {
        let mut asked = 0;
        for _ in 0..reads {
            if hedge_policy.begin(drive(3), 1) != HedgeDelay::Avoid {
                hedge_policy.took(drive(3), 1, took);
                asked += 1;
            }
        }
        asked
    };
    assert_eq!(asked(&mut hedge_policy, 10 * PROBED, slow), 10);
    // Other drives are unaffected.
    assert!(matches!(hedge_policy.begin(drive(4), 1), HedgeDelay::For(_)));
    let asked = asked(&mut hedge_policy, 10 * PROBED, QUICK);
    assert!(asked > 10, "the drive recovers after some probes: {asked}");
}

#[test]
fn one_timely_probe_ends_avoidance_after_a_stall() {
    let mut hedge_policy = quick(300);
    for _ in 0..LATEST {
        hedge_policy.took(drive(3), 1, 20 * MIN_HEDGE_DELAY);
    }
    let mut avoided = 0;
    for _ in 0..10 * PROBED {
        match hedge_policy.begin(drive(3), 1) {
            HedgeDelay::Avoid => avoided += 1,
            _ => hedge_policy.took(drive(3), 1, QUICK),
        }
    }
    assert_eq!(avoided, PROBED - 1);
}

/// All drives slow down when a reader goes from single blocks to 8 MB at once. Treating them as slow would triple the
/// bytes read from drives.
#[test]
fn uniform_slowdown_triggers_no_avoidance_and_few_hedges() {
    let mut hedge_policy = quick(300);
    let (slow, mut avoided, mut hedged) = (20 * MIN_HEDGE_DELAY, 0, 0);
    for read in 0..600 {
        let of = drive(read % DRIVES);
        match hedge_policy.begin(of, 1) {
            HedgeDelay::Avoid => avoided += 1,
            HedgeDelay::For(hedge_delay) if hedge_delay < slow && hedge_policy.may_hedge(of, 1) => hedged += 1,
            _ => {}
        }
        hedge_policy.took(of, 1, slow);
    }
    assert!(avoided == 0 && hedged <= 4 * DRIVES, "{avoided} avoided, {hedged} hedged");
}

#[test]
fn no_read_is_late_within_the_patience() {
    let patience = 50 * MIN_HEDGE_DELAY;
    let mut hedge_policy = HedgePolicy { patience, ..quick(300) };
    for (took, expected) in [(patience, HedgeDelay::For(patience)), (patience + 1, HedgeDelay::Avoid)] {
        (0..LATEST).for_each(|_| hedge_policy.took(drive(3), 1, took));
        assert_eq!(hedge_policy.begin(drive(3), 1), expected);
    }
}

#[test]
fn a_late_drive_leaves_the_batches_unless_all_are_late() {
    let mut hedge_policy = quick(300);
    hedge_policy.took(drive(0), 1, 20 * MIN_HEDGE_DELAY);
    assert_eq!([0, 1].map(|of| hedge_policy.begin_if_on_time(drive(of), 1).is_some()), [false, true]);
    (0..4 * DRIVES).for_each(|read| hedge_policy.took(drive(read % DRIVES), 1, 1000 * MIN_HEDGE_DELAY));
    assert!(hedge_policy.begin_if_on_time(drive(0), 1).is_some());
}

/// Two is as many as may fail at once with two parity chunks.
#[test]
fn two_slow_drives_of_six_are_avoided() {
    let mut hedge_policy = quick(300);
    for read in 0..60 {
        let of = read % DRIVES;
        hedge_policy.took(drive(of), 1, if of < 2 { 20 * MIN_HEDGE_DELAY } else { QUICK });
    }
    let avoided = [0, 1, 2, 3, 4, 5].map(|of| hedge_policy.begin(drive(of), 1) == HedgeDelay::Avoid);
    assert_eq!(avoided, [true, true, false, false, false, false]);
    assert!(hedge_policy.may_hedge(drive(1), 1));
}

proptest! {
    #[test]
    fn hedges_stay_within_their_budget(reads in 0u32..5000, late in prop::collection::vec(any::<bool>(), 5000)) {
        let mut hedge_policy = HedgePolicy::default();
        let mut hedges = 0;
        for read in 0..reads {
            hedge_policy.begin(drive(read % DRIVES), 1);
            if late[read as usize] && hedge_policy.may_hedge(drive(read % DRIVES), 1) {
                hedges += 1;
            }
        }
        prop_assert!(hedges <= MAX_HEDGE_BURST + reads / READS_PER_HEDGE);
    }
}

proptest! {
    #[test]
    fn a_bucket_ends_at_most_an_eighth_above_its_latencies(nanos in 0..60_000 * MIN_HEDGE_DELAY) {
        match bucket_of(nanos) {
            None => prop_assert!(nanos <= MIN_HEDGE_DELAY),
            Some(bucket) => prop_assert!((nanos..=nanos + nanos / 8 + 1).contains(&end_of(bucket))),
        }
    }
}
