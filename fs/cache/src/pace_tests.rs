use proptest::prelude::*;

use super::*;

const QUICK: Nanos = 200_000;
const DRIVES: u32 = 6;

fn drive(number: u32) -> DriveId {
    DriveId(number)
}

/// Six drives that have each served `reads` reads with about the same latency.
fn quick(reads: u32) -> Paces {
    let mut paces = Paces::default();
    for read in 0..reads {
        for of in 0..DRIVES {
            paces.begin(drive(of), 1);
            paces.took(drive(of), 1, QUICK + Nanos::from(read % 100));
        }
    }
    paces
}

#[test]
fn no_hedging_without_samples_from_other_drives() {
    let mut paces = Paces::default();
    for _ in 0..1000 {
        assert_eq!(paces.begin(drive(0), 1), Patience::Unknown);
        paces.took(drive(0), 1, QUICK);
    }
    assert!(matches!(quick(20).begin(drive(0), 1), Patience::For(_)));
    // Samples of small reads do not apply to large ones.
    assert_eq!(quick(20).begin(drive(0), LARGE_BLOCKS), Patience::Unknown);
}

#[test]
fn hedge_delay_comes_from_other_drives_only() {
    let mut paces = quick(300);
    for _ in 0..KEPT {
        for of in 0..DRIVES {
            let took = if of == 0 { 50 * PATIENCE_LEAST } else { 3 * PATIENCE_LEAST };
            paces.took(drive(of), 1, took);
        }
    }
    assert_eq!(paces.begin(drive(1), 1), Patience::For(50 * PATIENCE_LEAST));
    paces.sizes[0].drives.get_mut(&drive(0)).unwrap().late = 0;
    assert_eq!(paces.begin(drive(0), 1), Patience::For(3 * PATIENCE_LEAST));
    assert_eq!(quick(300).begin(drive(0), 1), Patience::For(PATIENCE_LEAST));
}

#[test]
fn repeatedly_slow_drive_is_avoided_until_it_recovers() {
    let mut paces = quick(300);
    let slow = 20 * PATIENCE_LEAST;
    for late in 0..=LATEST / 2 {
        assert!(matches!(paces.begin(drive(3), 1), Patience::For(_)), "after {late}");
        paces.took(drive(3), 1, slow);
    }
    let asked = |paces: &mut Paces, reads: u32, took: Nanos| {
        let mut asked = 0;
        for _ in 0..reads {
            if paces.begin(drive(3), 1) != Patience::Avoid {
                paces.took(drive(3), 1, took);
                asked += 1;
            }
        }
        asked
    };
    assert_eq!(asked(&mut paces, 10 * PROBED, slow), 10);
    // Other drives are unaffected.
    assert!(matches!(paces.begin(drive(4), 1), Patience::For(_)));
    let asked = asked(&mut paces, 10 * PROBED, QUICK);
    assert!(asked > 10, "it is itself again after some probes: {asked}");
}

/// All drives slow down when a reader goes from single blocks to 8 MB at once. Treating them as slow would triple the
/// bytes read from drives.
#[test]
fn uniform_slowdown_triggers_no_avoidance_and_few_hedges() {
    let mut paces = quick(300);
    let (slow, mut avoided, mut hedged) = (20 * PATIENCE_LEAST, 0, 0);
    for read in 0..600 {
        let of = drive(read % DRIVES);
        match paces.begin(of, 1) {
            Patience::Avoid => avoided += 1,
            Patience::For(patience) if patience < slow && paces.may_hedge(of, 1) => hedged += 1,
            _ => {}
        }
        paces.took(of, 1, slow);
    }
    assert!(avoided == 0 && hedged <= 4 * DRIVES, "{avoided} avoided, {hedged} hedged");
}

/// Two is as many as may fail at once with two parity chunks.
#[test]
fn two_slow_drives_of_six_are_avoided() {
    let mut paces = quick(300);
    for read in 0..60 {
        let of = read % DRIVES;
        paces.took(drive(of), 1, if of < 2 { 20 * PATIENCE_LEAST } else { QUICK });
    }
    let avoided = [0, 1, 2, 3, 4, 5].map(|of| paces.begin(drive(of), 1) == Patience::Avoid);
    assert_eq!(avoided, [true, true, false, false, false, false]);
    assert!(paces.may_hedge(drive(1), 1));
}

proptest! {
    #[test]
    fn hedges_stay_within_their_budget(reads in 0u32..5000, late in prop::collection::vec(any::<bool>(), 5000)) {
        let mut paces = Paces::default();
        let mut hedges = 0;
        for read in 0..reads {
            paces.begin(drive(read % DRIVES), 1);
            if late[read as usize] && paces.may_hedge(drive(read % DRIVES), 1) {
                hedges += 1;
            }
        }
        prop_assert!(hedges <= HEDGES_SAVED + reads / READS_A_HEDGE);
    }
}
