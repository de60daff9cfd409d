use super::*;

/// Starts 1,000 processes of one group, `apart` from each other. Returns the lookups, and the wrong guesses.
fn run(apart: Duration, job_of: impl Fn(u32) -> Option<u32>) -> (u32, u32) {
    let (mut groups, start, mut lookups, mut wrong) = (Groups::default(), Instant::now(), 0, 0);
    for process in 0..1000 {
        match groups.guess((7, 1000), start + apart * process) {
            Some(guess) => wrong += u32::from(guess != job_of(process)),
            None => {
                groups.learn((7, 1000), job_of(process));
                lookups += 1;
            }
        }
    }
    (lookups, wrong)
}

#[test]
fn only_a_storm_from_one_job_is_sampled() {
    let quick = Duration::from_millis(2);
    assert_eq!(run(quick, |_| Some(5)), (62, 0));
    assert_eq!(run(quick, |_| None), (62, 0));
    assert_eq!(run(2 * PAUSE, |_| Some(5)), (1000, 0));
    assert_eq!(run(quick, |process| Some(1 + process / 10)), (1000, 0));
    assert!(run(quick, |process| Some(1 + process / 500)).1 < AGREED);
}
