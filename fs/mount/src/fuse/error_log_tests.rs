use super::*;

#[test]
fn first_failure_is_logged_and_the_rest_counted() {
    let (error_log, start) = (ErrorLog::new(), Instant::now());
    assert_eq!(error_log.note("GetAttr", "ended", start), Some(0));
    for _ in 0..1000 {
        assert_eq!(error_log.note("GetAttr", "ended", start + QUIET / 2), None);
    }
    for (op, how) in [("Read", "ended"), ("GetAttr", "late")] {
        assert_eq!(error_log.note(op, how, start + QUIET / 2), Some(0), "another kind");
    }
    assert_eq!(error_log.note("GetAttr", "ended", start + QUIET), Some(1000));
    assert_eq!(error_log.note("GetAttr", "ended", start + QUIET), None);
    assert_eq!(error_log.note("GetAttr", "ended", start + QUIET * 3), Some(1), "the count restarts");
}

#[test]
fn excess_kinds_share_one_entry() {
    let (error_log, start) = (ErrorLog::new(), Instant::now());
    let said = (0..10 * MAX_KINDS).filter(|n| error_log.note("Read", &n.to_string(), start).is_some()).count();
    assert_eq!(said, MAX_KINDS + 1);
    assert!(error_log.0.lock().unwrap().len() <= MAX_KINDS + 1);
    // Later there is space for new kinds again.
    assert_eq!(error_log.note("Read", "new", start + QUIET), Some(0));
    assert!(error_log.0.lock().unwrap().len() < MAX_KINDS);
}
