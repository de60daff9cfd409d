use super::*;

#[test]
fn failures_are_reported_once_they_last_and_until_a_call_succeeds_or_none_is_tried() {
    let (outage, start) = (Outage::default(), Instant::now());
    let at = |graces: u32| start + GRACE * graces;
    assert!(outage.failed(at(0), "down".into()));
    assert_eq!(outage.error(at(1)), None, "one failure is no outage");
    assert!(!outage.failed(at(1), "denied".into()));
    assert_eq!(outage.error(at(1)).as_deref(), Some("denied"));
    assert!(outage.succeeded(at(1)));
    assert_eq!(outage.error(at(1)), None);

    outage.failed(at(2), "denied".into());
    outage.failed(at(3), "denied".into());
    assert_eq!(outage.error(at(3) + FORGET_AFTER), None);
}

#[test]
fn the_report_has_the_journal_s_disk_and_the_open_files() {
    let report = Probes { journal: Some(std::env::temp_dir()), ..Probes::default() }.report(None);
    assert!(report.journal_disk_bytes > 0 && report.journal_free_bytes <= report.journal_disk_bytes, "{report:?}");
    assert!((3..report.open_files_limit).contains(&report.open_files), "{report:?}");
}
