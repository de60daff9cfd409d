use super::*;

#[test]
fn first_failure_is_logged_and_the_rest_counted() {
    let (complaints, start) = (Complaints::new(), Instant::now());
    assert_eq!(complaints.note("GetAttr", "ended", start), Some(0));
    for _ in 0..1000 {
        assert_eq!(complaints.note("GetAttr", "ended", start + QUIET / 2), None);
    }
    for (op, how) in [("Read", "ended"), ("GetAttr", "late")] {
        assert_eq!(complaints.note(op, how, start + QUIET / 2), Some(0), "another kind");
    }
    assert_eq!(complaints.note("GetAttr", "ended", start + QUIET), Some(1000));
    assert_eq!(complaints.note("GetAttr", "ended", start + QUIET), None);
    assert_eq!(complaints.note("GetAttr", "ended", start + QUIET * 3), Some(1), "it counts from anew");
}

#[test]
fn excess_kinds_share_one_entry() {
    let (complaints, start) = (Complaints::new(), Instant::now());
    let said = (0..10 * MOST_KINDS).filter(|n| complaints.note("Read", &n.to_string(), start).is_some()).count();
    assert_eq!(said, MOST_KINDS + 1);
    assert!(complaints.0.lock().unwrap().len() <= MOST_KINDS + 1);
    // Later there is space for new kinds again.
    assert_eq!(complaints.note("Read", "new", start + QUIET), Some(0));
    assert!(complaints.0.lock().unwrap().len() < MOST_KINDS);
}
