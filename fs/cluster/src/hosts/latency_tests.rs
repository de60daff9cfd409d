use super::*;

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[test]
fn spike_affects_one_second_and_old_samples_expire() {
    let mut recent = RecentMaxima::default();
    assert_eq!(recent.median(0), None);
    for second in 0..10 {
        (0..100).for_each(|_| recent.add(second, millis(2)));
    }
    recent.add(9, millis(900));
    assert_eq!(recent.median(9), Some(2_000));
    (10..15).for_each(|second| recent.add(second, millis(3)));
    assert_eq!(recent.median(15), Some(3_000), "four of 2 ms, five of 3, one of 900");
    assert_eq!(recent.median(60), None);
    recent.add(70, Duration::ZERO);
    assert_eq!(recent.median(70), Some(1), "0 would mean no sample");
}

/// A host that is stopped for 3/4 of the time still answers nearly all requests immediately.
#[test]
fn repeated_stalls_count_as_slow() {
    let mut recent = RecentMaxima::default();
    for second in 0..10 {
        for _ in 0..5 {
            recent.add(second, millis(140));
            (0..40).for_each(|_| recent.add(second, millis(1)));
        }
    }
    assert_eq!(recent.median(9), Some(140_000));
}

#[test]
fn host_is_unreachable_after_three_seconds_of_failures() {
    let mut answers = PeerLatency::default();
    answers.times.add(0, millis(1));
    (1..=3).for_each(|second| answers.unanswered(second));
    assert_eq!(answers.told(3), Some(1_000));
    answers.unanswered(4);
    assert_eq!(answers.told(4), Some(NO_ANSWER_US));
    // After a long gap without requests the state is unknown, and one failed request is not enough evidence.
    assert_eq!(answers.told(30), None);
    answers.unanswered(30);
    assert_eq!(answers.told(30), None);
}
