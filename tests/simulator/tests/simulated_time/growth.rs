//! Hosts with several drives, racks, a wider erasure code, and a scrub that outlasts a restart.

use std::time::{Duration, Instant};

use forebay_admin::status::{Health, collect_hosts};
use forebay_client::{ClientOptions, Cluster, Filesystem};
use forebay_net::{Role, call_cluster};
use forebay_testbed::directories::{make, read};
use forebay_testbed::files::pattern;
use forebay_testbed::files::{Writer, check_file, content, write_file, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, DriveId, HostId};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::Settings;
use forebay_wire::stats;
use tokio::time::sleep;

use crate::counted;

pub async fn change(bed: &Testbed, request: AdminRequest) {
    bed.cluster("admin").administer(request).await.unwrap();
}

pub async fn set_code(bed: &Testbed, code: &str) {
    bed.wait_status("all drives report", TIMEOUT, |status| status.drives.len() == status.map.drives.len()).await;
    change(bed, AdminRequest::SetGeometry(code.parse().unwrap())).await;
}

/// Puts the hosts into racks `r0`, `r1` and so on, in turn.
pub async fn label(bed: &Testbed, racks: usize) {
    for (n, host) in bed.status().await.map.hosts.into_iter().enumerate() {
        change(bed, AdminRequest::SetRack { hosts: vec![host.name], rack: Some(format!("r{}", n % racks)) }).await;
    }
}

/// A session that has directories delegated to it.
pub async fn mount_named(bed: &Testbed, name: &str) -> Filesystem {
    let options = ClientOptions { timeout: TIMEOUT, delegate: true, ..ClientOptions::default() };
    let cluster = Cluster::new(bed.addresses().to_vec(), bed.key().clone(), Role::Client, name, options);
    Filesystem::mount(&cluster, name, name).await.unwrap()
}

pub async fn raw_bytes(bed: &Testbed) -> u64 {
    bed.status().await.drives.iter().map(|drive| drive.live_bytes).sum()
}

pub async fn wait_for(what: &str, seconds: u64, is_so: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !is_so().await {
        assert!(began.elapsed().as_secs() < seconds, "not within {seconds} s: {what}");
        // No event announces the condition.
        sleep(Duration::from_secs(1)).await;
    }
}

/// Waits until the drives hold only stripes with the cluster's code.
pub async fn wait_converted(bed: &Testbed, seconds: u64) {
    let is_converted = |ClusterStatus { map, drives, .. }: ClusterStatus| {
        let mut groups = drives.iter().flat_map(|drive| &drive.groups);
        drives.len() == map.drives.len() && groups.all(|(pg, _)| map.group(*pg).unwrap().geometry == map.geometry)
    };
    wait_for("the conversion", seconds, async || is_converted(bed.status().await)).await;
}

pub async fn wait_racks_may_fail(bed: &Testbed, seconds: u64) {
    let (cluster, is_safe) = (bed.cluster("watcher"), |rack: &forebay_admin::status::Rack| rack.may_fail);
    wait_for("safe racks", seconds, async || {
        let racks = collect_hosts(&cluster).await.racks;
        !racks.is_empty() && racks.iter().all(is_safe)
    })
    .await;
}

pub async fn assert_sound(fs: &Filesystem) {
    assert_eq!(fs.checker().run(false, |_| {}).await.unwrap().findings, []);
}

/// Writes test files from number `first` on, until the drives are `percent` full. Returns the next number.
pub async fn fill(bed: &Testbed, fs: &Filesystem, first: u32, percent: u64) -> u32 {
    let mut next = first;
    loop {
        let drives = bed.status().await.drives;
        let (size, free) = drives.iter().fold((0, 0), |sum, it| (sum.0 + it.capacity_bytes, sum.1 + it.free_bytes));
        if size > 0 && (size - free) * 100 >= size * percent {
            return next;
        }
        for _ in 0..(size >> 25).max(4) {
            write_file(fs, next).await;
            next += 1;
        }
        // The drives report twice a second.
        sleep(Duration::from_millis(600)).await;
    }
}

#[test]
fn long_one_of_eight_drives_is_drained_or_rebuilt_at_80_percent() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { drives: 8, drive_bytes: 32 << 20, ..Plan::SIX }).await;
        bed.configure(Settings { rebuild_delay_ms: 3000, ..Settings::default() }).await;
        // Larger chunks would waste up to a quarter of each of these small segments.
        let (fs, content, mut files) = (bed.mount("writer").await, |n| pattern(192 << 10, n), 0);
        while bed.status().await.drives.iter().map(|it| it.capacity_bytes - it.free_bytes).sum::<u64>() * 100
            < bed.status().await.drives.iter().map(|it| it.capacity_bytes * 80).sum::<u64>().max(1)
        {
            for n in files..files + 16 {
                make(&fs, fs.root(), &n.to_string(), content(n)).await;
            }
            files += 16;
            // The drives report twice a second.
            sleep(Duration::from_millis(300)).await;
        }
        change(&bed, AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).await;
        bed.kill(1);
        std::fs::remove_file(bed.drive(1)).unwrap();
        bed.restart(1).await;
        let is_empty = |status: &ClusterStatus, id| status.map.groups.iter().all(|it| !it.is_held_by(DriveId(id)));
        bed.wait_status("both drives are empty", Duration::from_secs(200), |it| is_empty(it, 1) && is_empty(it, 9))
            .await;
        bed.wait_redundant(TIMEOUT).await;
        (2..4).for_each(|n| bed.kill(n));
        let reader = bed.mount("reader").await;
        for n in 0..files {
            assert!(read(&reader, fs.root(), &n.to_string()).await == content(n), "file {n}");
        }
    });
}

#[test]
fn any_of_three_racks_may_stop_and_neither_of_two() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { hosts: 9, shards: 4, ..Plan::SIX }).await;
        let (fs, cluster) = (bed.mount("writer").await, bed.cluster("admin"));
        let reasons = async |first: u32, step: usize| {
            let hosts = (first..=9).step_by(step).map(HostId).collect();
            forebay_admin::upgrade::reasons_not_to_stop(&cluster, &hosts).await.unwrap()
        };
        write_files(&fs, 80).await;
        label(&bed, 2).await;
        let status = collect_hosts(&cluster).await;
        assert!(status.racks.len() == 2 && status.racks.iter().all(|rack| !rack.may_fail), "{:?}", status.racks);
        assert_eq!(forebay_admin::alerts::evaluate(&status).iter().filter(|it| it.code == "rack-unsafe").count(), 2);
        assert!(reasons(2, 2).await.concat().contains("would be unreadable"));
        label(&bed, 3).await;
        let mut files = 80;
        for rack in 0..3 {
            wait_racks_may_fail(&bed, 400).await;
            assert_eq!(collect_hosts(&cluster).await.health, Health::Ok);
            assert_eq!(reasons(rack as u32 + 1, 3).await, Vec::<String>::new());
            let writer = Writer::start(&fs, files);
            (rack..9).step_by(3).for_each(|n| bed.kill(n));
            // Long enough for an election, and for writes to the other racks.
            sleep(Duration::from_secs(12)).await;
            files = writer.end().await;
            bed.check_files(files).await;
            assert!(collect_hosts(&cluster).await.racks.iter().all(|it| it.name == format!("r{rack}") || !it.may_fail));
            for n in (rack..9).step_by(3) {
                bed.restart(n).await;
            }
        }
        assert_sound(&fs).await;
    });
}

#[test]
fn long_a_wider_code_lowers_raw_use_under_load_and_with_snapshots() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan { hosts: 10, shards: 4, ..Plan::SIX }).await;
        let fs = bed.mount("writer").await;
        write_files(&fs, 120).await;
        let reader = fs.snapshot(fs.cluster().create_snapshot(fs.id(), "before").await.unwrap().id);
        let read_snapshot = async || {
            for n in 0..120 {
                let ino = reader.lookup(&Cred::ROOT, fs.root(), format!("f{n}").as_bytes()).await.unwrap().ino;
                assert!(reader.read(ino, 0, 4 << 20).await.unwrap().concat() == content(n), "the snapshot's f{n}");
            }
        };
        read_snapshot().await;
        bed.configure(Settings { pack_bytes_per_sec: 4 << 20, ..Settings::default() }).await;
        let writer = Writer::start(&fs, 120);
        set_code(&bed, "8+2").await;
        let watcher = bed.cluster("watcher");
        wait_for("progress in the status", 20, async || {
            let status = collect_hosts(&watcher).await;
            assert_eq!(status.redundancy.and_then(|it| it.weakest_geometry).as_deref(), Some("4+2"));
            status.background.rewrite.is_some_and(|rewrite| rewrite.code_bytes > 0 && rewrite.progress.eta_s.is_some())
        })
        .await;
        wait_for("the last copy", 120, async || counted(&bed, stats::REWRITE_CODE_BYTES).await == 0).await;
        let files = writer.end().await;
        wait_converted(&bed, 120).await;
        let data_bytes: u64 = (0..files).map(|n| content(n).len() as u64).sum();
        let per_byte = raw_bytes(&bed).await as f64 / data_bytes as f64;
        assert!(per_byte < 1.33, "{per_byte} raw bytes per byte");
        assert_eq!(collect_hosts(&watcher).await.background.rewrite, None);
        read_snapshot().await;
        bed.check_files(files).await;
        assert_sound(&fs).await;
    });
}

#[test]
fn more_parity_lets_more_hosts_fail() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { hosts: 9, shards: 3, metadata_threads: 1, ..Plan::THREE }).await;
        let (fs, watcher) = (bed.mount("writer").await, bed.cluster("watcher"));
        let tolerated = async || collect_hosts(&watcher).await.redundancy.map_or(0, |it| it.tolerated_failures);
        write_files(&fs, 40).await;
        for (code, parity) in [("4+2", 2), ("4+4", 4)] {
            set_code(&bed, code).await;
            assert!(tolerated().await < parity, "old stripes and replicas count");
            wait_for("more failures are tolerated", 200, async || tolerated().await == parity).await;
            (0..parity).for_each(|n| bed.kill(n));
            bed.check_files(40).await;
            write_file(&fs, 40 + parity as u32).await;
            for n in 0..parity {
                bed.restart(n).await;
            }
            bed.wait_redundant(3 * TIMEOUT).await;
            check_file(&fs, 40 + parity as u32).await;
        }
        assert_sound(&fs).await;
    });
}

#[test]
fn a_scrub_can_be_paused_and_continues_after_a_restart() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        write_files(&fs, 80).await;
        bed.configure(Settings { scrub_bytes_per_sec: 256 << 10, ..Settings::default() }).await;
        let (peer, watcher) = (bed.cluster("asker").peer(&bed.addresses()[2]), bed.cluster("watcher"));
        let scrub = async |begin| loop {
            if let Ok(ClusterReply::Scrub(status)) =
                call_cluster(&peer, &ClusterRequest::Scrub { begin }, TIMEOUT).await
            {
                break *status;
            }
            // The connection of before the restart is replaced on a later call.
            sleep(Duration::from_millis(100)).await;
        };
        let read_bytes = async || scrub(false).await.current.map_or(0, |report| report.bytes);
        scrub(true).await;
        wait_for("half of the scrub", 100, async || read_bytes().await > 9 << 20).await;
        assert!(collect_hosts(&watcher).await.background.scrub.is_some_and(|scrub| scrub.eta_s.is_some()));
        change(&bed, AdminRequest::SetPaused(vec![(BackgroundWork::Scrub, true)])).await;
        // The host learns of the pause from its next heartbeat.
        sleep(Duration::from_secs(3)).await;
        let (before, begun_s) = (read_bytes().await, scrub(false).await.current.unwrap().begun_s);
        // Nothing announces that no chunk is read.
        sleep(Duration::from_secs(5)).await;
        assert_eq!(read_bytes().await, before);
        bed.kill(2);
        bed.restart(2).await;
        assert!(read_bytes().await > before / 2);
        change(&bed, AdminRequest::SetPaused(vec![(BackgroundWork::Scrub, false)])).await;
        wait_for("the rest of the scrub", 60, async || scrub(false).await.ended == 1).await;
        let (last, status) = (scrub(false).await.last.unwrap(), bed.status().await);
        let chunks = status.drives.iter().find(|drive| drive.drive == DriveId(3)).unwrap().chunks;
        assert_eq!((last.begun_s, last.chunks, last.left_out), (begun_s, chunks, Vec::new()));
    });
}
