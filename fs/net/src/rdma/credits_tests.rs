use super::*;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Requests that hold their own ids, all sent at time 0.
fn sent(count: u64) -> Credits<u64> {
    let mut credits = Credits::new();
    (0..count).for_each(|id| credits.take(at(0), id));
    credits
}

#[test]
fn only_a_reply_returns_a_credit() {
    let mut credits = sent(32);
    assert_eq!(credits.check(at(1), &Timing::default(), |_| true), None);
    assert_eq!(credits.next_id(), None, "abandoning returns nothing");
    assert_eq!((credits.replied(at(1), 32), credits.next_id()), (None, None));
    assert_eq!((credits.replied(at(1), 7), credits.next_id()), (Some(7), Some(32)));
    assert_eq!(credits.replied(at(1), 7), None, "a second reply");
    assert_eq!(credits.drain().collect::<Vec<_>>(), (0..32).filter(|id| *id != 7).collect::<Vec<_>>());
}

#[test]
fn half_of_the_credits_abandoned_for_five_seconds_close_the_link() {
    let (mut credits, timing) = (sent(32), Timing::default());
    assert_eq!(credits.check(at(1), &timing, |id| *id < 15), None);
    assert_eq!(credits.check(at(3), &timing, |id| *id < 16), None);
    assert_eq!(credits.check(at(7), &timing, |id| *id < 16), None, "the sixteenth has waited 4 s");
    assert_eq!(credits.check(at(8), &timing, |id| *id < 16), Some(Expired::Abandoned));
}

#[test]
fn silence_counts_from_the_last_reply_or_the_first_request() {
    let (mut credits, timing) = (sent(0), Timing::default());
    credits.take(at(100), 0);
    credits.take(at(105), 1);
    assert_eq!(credits.check(at(109), &timing, |_| false), None);
    assert_eq!(credits.check(at(110), &timing, |_| false), Some(Expired::Silent));
    credits.replied(at(110), 1);
    assert_eq!(credits.check(at(119), &timing, |_| false), None);
    credits.replied(at(120), 0);
    assert_eq!(credits.check(at(419), &timing, |_| false), None);
    assert_eq!(credits.check(at(420), &timing, |_| false), Some(Expired::Idle));
}
