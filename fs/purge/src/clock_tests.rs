use super::*;

const START: i64 = 1_800_000_000;
const YEAR: i64 = 365 * 86_400;

/// Takes a reading a minute after the last one, with these errors of the slowest and the fastest clock.
fn tick(clock: &mut Clock, minute: i64, (slowest, fastest): (i64, i64)) -> Option<u64> {
    clock.advance(Reading(START + 60 * minute + slowest, START + 60 * minute + fastest), 60, 10)
}

fn started() -> Clock {
    Clock::starting_at(Reading(START, START))
}

#[test]
fn steady_clocks_count_all_time_and_small_offsets_are_no_gap() {
    let mut clock = started();
    (1..=10).for_each(|minute| assert_eq!(tick(&mut clock, minute, (0, 5)), None));
    assert_eq!([START - YEAR, START, START + YEAR].map(|time| clock.since(time)), [YEAR as u64 + 600, 600, 0]);
}

#[test]
fn a_jump_ahead_ages_nothing_and_time_passes_again_after_its_correction() {
    for wrong in [(YEAR, YEAR), (0, YEAR)] {
        let mut clock = started();
        assert_eq!(tick(&mut clock, 1, wrong), Some(YEAR as u64));
        assert_eq!(clock.since(START - 100), 160);
        (2..=11).for_each(|minute| assert_eq!(tick(&mut clock, minute, (0, 0)), None));
        assert_eq!(clock.since(START - 100), 700);
    }
}

#[test]
fn a_file_that_a_slow_clock_has_stamped_is_young_after_its_correction() {
    for wrong in [(-YEAR, -YEAR), (-YEAR, 0)] {
        let mut clock = started();
        (1..=3).for_each(|minute| _ = tick(&mut clock, minute, wrong));
        (4..=5).for_each(|minute| _ = tick(&mut clock, minute, (0, 0)));
        assert!((60..=300).contains(&clock.since(START - YEAR + 30)), "{clock:?}");
    }
}

#[test]
fn an_outage_does_not_count_and_gaps_stay_bounded() {
    let mut clock = started();
    assert_eq!(clock.advance(Reading(START + 1000, START + 1000), 0, 10), Some(1000));
    assert_eq!(clock.since(START - 5), 5);
    (1..=1000).for_each(|minute| _ = tick(&mut clock, minute, (1000 + 20 * minute, 1000 + 20 * minute)));
    assert_eq!(clock.gaps.len(), GAPS_MAX);
    assert!((255 * 60..=60_000).contains(&clock.since(START)));
}
