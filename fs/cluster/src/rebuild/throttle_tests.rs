use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn budget_is_never_exceeded_in_any_interval(
        budget in 1u64..1 << 40, takes in proptest::collection::vec((0u64..3_000, 1u64..1 << 24), 1..80)
    ) {
        let mut throttle = Throttle::new(budget);
        // Record the time and size of each transfer, after its wait.
        let (mut now, mut out) = (1_000_000u64, Vec::new());
        for (later, bytes) in takes {
            now += later;
            let waits = throttle.take(now, bytes);
            now += waits;
            out.push((now, bytes));
        }
        for (from, (begin, _)) in out.iter().enumerate() {
            let mut sum = 0u128;
            for (end, bytes) in &out[from..] {
                // The last transfer has only started, so it is not counted.
                let allowed = u128::from(budget) * u128::from(end - begin + BURST_MS + 1) / 1000 + 1;
                prop_assert!(sum <= allowed, "{sum} bytes in {} ms at {budget}", end - begin);
                sum += u128::from(*bytes);
            }
        }
    }

    #[test]
    fn rate_stays_between_the_minimum_and_the_budget(
        budget in 1u64..1 << 40, times in proptest::collection::vec(1u64..10_000_000, 0..400)
    ) {
        let mut throttle = Throttle::new(budget);
        for us in times {
            throttle.took(us);
            prop_assert!(throttle.rate_per_sec() <= budget && throttle.rate_per_sec() >= (budget / MIN_RATE_DIVISOR).max(1));
        }
    }
}

#[test]
fn it_backs_off_while_drives_are_slow_and_recovers() {
    let mut throttle = Throttle::new(16_000);
    (0..64).for_each(|_| throttle.took(2_000));
    assert_eq!(throttle.rate_per_sec(), 16_000);
    (0..8).for_each(|_| throttle.took(100_000));
    assert_eq!(throttle.rate_per_sec(), 8_000);
    (0..80).for_each(|_| throttle.took(100_000));
    assert_eq!(throttle.rate_per_sec(), 1_000);
    (0..200).for_each(|_| throttle.took(2_000));
    assert_eq!(throttle.rate_per_sec(), 16_000);
}

#[test]
fn waits_add_up_to_the_rate() {
    let mut throttle = Throttle::new(1_000_000);
    let mut now = 5_000;
    for _ in 0..100 {
        now += throttle.take(now, 100_000);
    }
    // The first transfer does not wait, and the preceding idle time allows a 250 ms burst.
    assert_eq!(now, 5_000 + 99 * 100 - BURST_MS);
}

#[test]
fn clients_lower_the_rate_by_their_load_but_not_below_the_minimum() {
    let wait_ms = |load: f64, is_slow: bool| {
        let mut throttle = Throttle::new(16_000);
        throttle.took(2_000);
        (0..80).filter(|_| is_slow).for_each(|_| throttle.took(100_000));
        throttle.take_beside(0, 16_000, load);
        throttle.take(0, 0)
    };
    assert_eq!([0.0, 0.2, 1.0, 30.0].map(|load| wait_ms(load, false)), [1_000, 4_000, 16_000, 16_000]);
    assert_eq!([0.0, 1.0].map(|load| wait_ms(load, true)), [16_000; 2]);
}
