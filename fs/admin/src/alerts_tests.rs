use super::*;
use crate::status::{Capacity, Drive, DriveCondition, Host, Redundancy, Stager, Tier, Trend};
use forebay_wire::report::StagerHealth;
use forebay_wire::stats::HostStats;

fn healthy() -> Status {
    let host = |id| Host {
        id,
        name: format!("s{id}"),
        up: true,
        version: Some("1.0.0".into()),
        clock_offset_ms: Some(60_000),
        ..Host::default()
    };
    Status {
        hosts: (1..=3).map(host).collect(),
        drives: vec![Drive::default(); 3],
        capacity: Some(space(50, None)),
        redundancy: Some(Redundancy { whole: true, writable: true, ..Redundancy::default() }),
        tiers: vec![Tier::default()],
        stager: Some(Stager::default()),
        ..Status::default()
    }
}

fn space(percent: u64, window_s: Option<u64>) -> Capacity {
    let trend = window_s.map(|window_s| Trend { window_s, bytes_per_sec: 1.0, full_in_s: Some(1800) });
    Capacity { total_bytes: 100, used_bytes: percent, free_bytes: 100 - percent, trend, ..Capacity::default() }
}

#[track_caller]
fn only(code: &str, verdict: Health, change: impl FnOnce(&mut Status)) -> String {
    let mut status = healthy();
    change(&mut status);
    let alerts = evaluate(&status);
    assert_eq!(alerts.iter().map(|alert| alert.code).collect::<Vec<_>>(), [code]);
    assert_eq!(health(&alerts), verdict);
    alerts[0].cause.clone()
}

#[test]
fn a_host_that_does_not_report_cannot_stand_in_for_another() {
    let mut status = healthy();
    status.hosts[1].error = Some("no reply".into());
    let reasons = |id| crate::status::margin::weaknesses(&status, &[forebay_types::HostId(id)].into()).len();
    assert_eq!([reasons(1), reasons(2)], [1, 0]);
    status.redundancy.as_mut().unwrap().tolerated_failures = 2;
    assert_eq!(status.judged().redundancy.unwrap().tolerated_failures, 1);
}

#[test]
fn a_healthy_cluster_has_no_alert() {
    assert_eq!(evaluate(&healthy()), []);
    assert_eq!(evaluate(&Status { capacity: Some(space(92, None)), ..healthy() }), []);
}

#[test]
fn failed_work_and_scarce_resources_of_daemons_raise_alerts() {
    use Health::{Critical, Warning};
    use forebay_wire::stats::{OPEN_FILES, OPEN_FILES_LIMIT};
    let stager = |code, verdict, health| only(code, verdict, |s| s.stager.as_mut().unwrap().health = health);
    let (error, well) = (|| Some("denied".to_owned()), StagerHealth::default);
    assert!(stager("release-failing", Critical, StagerHealth { release_error: error(), ..well() }).ends_with("denied"));
    stager("stager-disconnected", Critical, StagerHealth { filesystem_error: error(), ..well() });
    stager("access-rules-not-applied", Warning, StagerHealth { access_rules_changed: true, ..well() });
    stager("mail-failing", Warning, StagerHealth { mail_error: error(), ..well() });
    stager("stager-port-closed", Warning, StagerHealth { network_error: error(), ..well() });
    let disk = |gib: u64, free_gib: u64| StagerHealth {
        journal_disk_bytes: gib << 30,
        journal_free_bytes: free_gib << 30,
        ..well()
    };
    stager("journal-disk-nearly-full", Warning, disk(100, 5));
    stager("journal-disk-full", Critical, disk(100, 1));
    assert_eq!(
        evaluate(&Status { stager: Some(Stager { health: disk(10_000, 17), ..Stager::default() }), ..healthy() }),
        []
    );
    stager("open-files-high", Warning, StagerHealth { open_files: 80, open_files_limit: 100, ..well() });
    let counts = vec![(forebay_cluster::UNCHECKED_DRIVES.to_owned(), 1)];
    only("drives-unchecked", Warning, |s| s.hosts[1].counters = Some(HostStats { name: "s2".into(), counts }));
    let counts = vec![(OPEN_FILES.to_owned(), 1000), (OPEN_FILES_LIMIT.to_owned(), 1024)];
    let cause =
        only("open-files-high", Warning, |s| s.hosts[1].counters = Some(HostStats { name: "s2".into(), counts }));
    assert!(cause.starts_with("s2 uses 1000 of its 1024"), "{cause}");
    let counts = vec![(forebay_wire::stats::PANICKED.to_owned(), 1)];
    only("host-panicked", Warning, |s| s.hosts[1].counters = Some(HostStats { name: "s2".into(), counts }));
    only("download-unfinished", Warning, |s| {
        s.filesystems = vec![crate::status::Filesystem { unfinished_download: error(), ..Default::default() }]
    });
    only("restore-partial", Critical, |s| {
        s.filesystems = vec![crate::status::Filesystem { partial_restore: error(), ..Default::default() }]
    });
    only("upload-unclaimed", Warning, |s| {
        s.filesystems = vec![crate::status::Filesystem { unclaimed_upload: error(), ..Default::default() }]
    });
    only("policy-failing", Warning, |s| {
        s.filesystems = vec![crate::status::Filesystem { policy_error: error(), ..Default::default() }]
    });
    only("certificate-expiring", Warning, |s| s.certificate_end_s = Some(s.time_ms as i64 / 1000 + 13 * 86_400));
    only("certificate-expiring", Critical, |s| s.certificate_end_s = Some(s.time_ms as i64 / 1000 - 1));
    only("webhook-failing", Warning, |s| s.webhook_error = error());
}

#[test]
fn each_fault_raises_its_own_alert() {
    use Health::{Critical, Warning};
    only("host-down", Warning, |s| (s.hosts[0].up, s.drives[0].state) = (false, DriveCondition::Down));
    only("host-draining", Health::Ok, |s| s.hosts[0].draining = true);
    only("drive-failed", Warning, |s| s.drives[0].state = DriveCondition::Failed);
    only("data-degraded", Warning, |s| s.redundancy.as_mut().unwrap().degraded_stripes = 1);
    only("data-at-risk", Critical, |s| s.redundancy.as_mut().unwrap().exposed_groups = 1);
    only("capacity-full", Critical, |s| s.capacity = Some(space(98, None)));
    let cause = only("capacity-full", Critical, |s| s.capacity = Some(space(50, None).with_reserved(70)));
    assert_eq!(cause, "the hot tier is 100 % full, with 0B free; fallocate has reserved 50B");
    only("capacity-filling", Warning, |s| s.capacity = Some(space(50, Some(600))));
    let filled = |hot_bytes| {
        let usage = crate::status::Usage { hot_bytes, capacity_bytes: Some(100), ..Default::default() };
        vec![crate::status::Filesystem { usage: Some(usage), ..Default::default() }]
    };
    assert_eq!(evaluate(&Status { filesystems: filled(92), ..healthy() }), []);
    only("filesystem-nearly-full", Warning, |s| s.filesystems = filled(95));
    only("filesystem-full", Critical, |s| s.filesystems = filled(120));
    only("tier-unreachable", Critical, |s| s.tiers[0].error = Some("refused".into()));
    only("stager-away", Critical, |s| s.stager.as_mut().unwrap().error = Some("refused".into()));
    only("slurm-unreadable", Critical, |s| s.stager.as_mut().unwrap().slurm_error = Some("refused".into()));
    let report = forebay_wire::report::HostReport { rdma_problem: Some("no address".into()), ..Default::default() };
    assert!(only("rdma-unused", Warning, |s| s.hosts[0].report = Some(report)).ends_with("no address"));
    let report = forebay_wire::report::HostReport { key_problem: Some("sealed".into()), ..Default::default() };
    assert!(only("key-unavailable", Critical, |s| s.hosts[0].report = Some(report)).ends_with("sealed"));
    let counts = vec![(forebay_wire::stats::SHARED_CLUSTER_KEYS.to_owned(), 1)];
    only("cluster-key-shared", Warning, |s| s.hosts[0].counters = Some(HostStats { name: "s1".into(), counts }));
    only("outputs-parked", Warning, |s| s.stager.as_mut().unwrap().parked_jobs = 2);
    let cause = only("capacity-nearly-full", Warning, |s| s.capacity = Some(space(95, Some(600))));
    assert!(cause.ends_with("it is full in 30 min"), "{cause}");
    let cause = only("clock-skew", Warning, |s| s.hosts[1].clock_offset_ms = Some(55_000));
    assert_eq!(cause, "the clock of s2 is 5.0 s behind the other hosts");
    let cause = only("mixed-versions", Warning, |s| s.hosts[2].version = Some("1.1.0".into()));
    assert!(cause.ends_with("1.0.0 on s1, s2; 1.1.0 on s3"), "{cause}");
    let levels = |s: &mut Status, levels: [u32; 3]| {
        s.level = Some(4);
        s.hosts.iter_mut().zip(levels).for_each(|(host, level)| host.level = Some(level));
    };
    let cause = only("mixed-versions", Warning, |s| levels(s, [5, 4, 5]));
    assert!(cause.ends_with("level 5 on s2"), "{cause}");
    only("upgrade-unfinished", Warning, |s| levels(s, [5, 5, 5]));
}

#[test]
fn a_cluster_that_does_not_serve_raises_one_critical_alert() {
    let cause = only("upgrade-required", Health::Critical, |s| {
        (s.level, s.redundancy) = (Some(3), Some(Redundancy::default()));
        s.hosts.iter_mut().for_each(|host| host.level = Some(5));
        s.stager.as_mut().unwrap().error = Some("no reply".into());
    });
    assert!(cause.contains("level 3") && cause.ends_with("'forebay cluster upgrade finish'"), "{cause}");
    let mut status = Status { level: Some(1), ..healthy() };
    status.hosts[1].up = false;
    assert_eq!(evaluate(&status).iter().map(|alert| alert.code).collect::<Vec<_>>(), ["upgrade-required", "host-down"]);
}

#[test]
fn a_drain_of_all_warm_drives_that_does_not_fit_says_so() {
    let drain = |status: &mut Status, placement_bytes| {
        status.drives.push(Drive { class: forebay_wire::map::DriveClass::Warm, draining: true, ..Drive::default() });
        status.background.rewrite.get_or_insert_default().placement_bytes = placement_bytes;
    };
    assert!(only("warm-drain-no-room", Health::Warning, |status| drain(status, 51)).contains("only 50"));
    let mut fitting = healthy();
    drain(&mut fitting, 50);
    assert_eq!(evaluate(&fitting), []);
}
