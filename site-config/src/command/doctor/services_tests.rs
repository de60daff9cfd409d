use super::*;

#[test]
fn unreadable_data_and_blocked_writes_are_outages() {
    let status = |groups, code| json!({ "redundancy": { "unreadable_groups": groups }, "writable_geometry": code });
    assert_eq!(outage(&status(Some(0), Some("3+2"))), None);
    assert_eq!(outage(&status(None, Some("4+2"))), None, "an older command does not count the groups");
    assert_eq!(outage(&status(Some(1), Some("4+2"))), Some("too few drives are up to read all data"));
    assert_eq!(outage(&status(Some(0), None)), Some("too few hosts are up to write"));
}
