//! Replays histories of writes, defragmentation and slot moves with a crash at each effect boundary in turn.

use forebay_sim::{InjectedBug, Outcome, Victims, run_crashed};

/// Seeds whose histories are eventful.
const SEEDS: [u64; 3] = [1, 2, 6];

fn at_each(seed: u64, victims: Victims, bug: Option<InjectedBug>) -> impl Iterator<Item = Outcome> {
    (0..).map_while(move |boundary| run_crashed(seed, boundary, victims, bug))
}

fn nothing_is_lost(seeds: &[u64], victims: Victims) {
    for &seed in seeds {
        let mut boundaries = 0;
        for Outcome { violations, profile, .. } in at_each(seed, victims, None) {
            assert!(violations.is_empty(), "seed {seed}: {}\n{profile}", violations[0]);
            boundaries += 1;
        }
        assert!(boundaries >= 200, "seed {seed} has only {boundaries} boundaries: take another");
    }
}

#[test]
fn a_host_or_a_client_may_crash_at_every_effect_boundary() {
    nothing_is_lost(&SEEDS[..1], Victims::One);
}

#[test]
fn power_may_fail_at_every_effect_boundary() {
    nothing_is_lost(&SEEDS[..1], Victims::AllHosts);
}

#[test]
fn long_more_histories_survive_a_crash_at_every_effect_boundary() {
    nothing_is_lost(&SEEDS[1..], Victims::One);
    nothing_is_lost(&SEEDS[1..], Victims::AllHosts);
}

#[test]
fn drives_that_do_not_flush_are_found_out_at_some_boundary() {
    assert!(
        at_each(SEEDS[0], Victims::AllHosts, Some(InjectedBug::LyingDrives))
            .any(|outcome| !outcome.violations.is_empty())
    );
}
