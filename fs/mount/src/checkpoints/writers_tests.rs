use super::*;

#[test]
fn only_a_process_that_may_have_unwound_casts_doubt() {
    let (failed, ended) = (Some("failed"), Some("ended"));
    // Without handlers, with that for SIGINT, and with both.
    let cases = [
        (Some(1 << 8), [failed; 3]),
        (Some(SIGINT), [failed; 3]),
        (Some(0), [None, None, ended]),
        (Some(SIGKILL), [None, None, ended]),
        (Some(SIGTERM), [None, None, ended]),
        (None, [None, ended, ended]),
    ];
    for (status, wanted) in cases {
        let found = [0, 1, 2].map(|count| doubt(status, Handlers { interrupt: count > 0, termination: count > 1 }));
        assert_eq!(found, wanted, "{status:?}");
    }
}
