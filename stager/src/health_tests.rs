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

#[test]
fn access_rules_count_as_applied_only_while_the_file_loads_and_has_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let probes = Probes { site: Some((file.path().into(), TierAccess::default())), ..Probes::default() };
    let site = "schema = 1\n[cluster]\nname = \"hpc1\"\n[storage]\nhosts = [\"st1:7000\"]\nfilesystem = \"fs\"\n";
    for (more, changed) in [("# a comment", false), ("[[access]]\ntier = \"s3://cold\"", true), ("[[access]", true)] {
        std::fs::write(&file, format!("{site}{more}\n")).unwrap();
        assert_eq!(probes.report(None).access_rules_changed, changed, "{more}");
    }
    file.close().unwrap();
    assert!(probes.report(None).access_rules_changed, "the file is missing");
}
