//! Years of a cluster's life, while a writer runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use forebay_client::Filesystem;
use forebay_testbed::directories::{directory, make, read};
use forebay_testbed::files::{check_file, content, pattern};
use forebay_testbed::{FILESYSTEM, Plan, Testbed};
use forebay_types::{Cred, DriveId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::map::{DriveClass, Settings};
use tokio::sync::Mutex;

use crate::growth::{
    assert_sound, change, fill, label, mount_named, raw_bytes, set_code, wait_converted, wait_for, wait_racks_may_fail,
};
use crate::warm::{add_warm_drives, raw_bytes_on, set_policy, warm_after};

const SMALL_FILES: u32 = 3000;
const SMALL_BYTES: usize = 50_000;
const MINUTES: Duration = Duration::from_secs(600);

/// Replaces eight files in turn and reads them back, until it is stopped. It waits while `pause` is locked.
async fn keep_writing(fs: Filesystem, stop: Arc<AtomicBool>, pause: Arc<Mutex<()>>) {
    let (dir, mut pace) = (directory(&fs, b"writer").await, tokio::time::interval(Duration::from_secs(1)));
    for n in (0_u32..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        pace.tick().await;
        let _running = pause.lock().await;
        if let Some(old) = n.checked_sub(8) {
            assert!(read(&fs, dir, &old.to_string()).await == pattern(200_000, old), "the writer's {old}");
            fs.unlink(&Cred::ROOT, dir, old.to_string().as_bytes()).await.unwrap();
        }
        make(&fs, dir, &n.to_string(), pattern(200_000, n)).await;
        fs.sync_all().await.unwrap();
    }
}

#[test]
fn long_a_cluster_fills_churns_loses_a_rack_grows_widens_its_code_and_gets_warm_drives() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan { drives: 4, drive_bytes: 32 << 20, shards: 4, ..Plan::SIX }).await;
        bed.configure(Settings { rebuild_delay_ms: 20_000, ..Settings::default() }).await;
        label(&bed, 3).await;
        let (fs, stop) = (mount_named(&bed, FILESYSTEM).await, Arc::new(AtomicBool::new(false)));
        let pause = Arc::new(Mutex::new(()));
        let writer = tokio::spawn(keep_writing(bed.mount("writer").await, stop.clone(), pause.clone()));
        let dir = directory(&fs, b"small").await;
        for n in 0..SMALL_FILES {
            make(&fs, dir, &n.to_string(), pattern(SMALL_BYTES, n)).await;
        }
        let next = fill(&bed, &fs, 0, 65).await;
        // The last 30% of such small drives is never granted. A write there fails while another session keeps a grant.
        let paused = pause.lock().await;
        let mut large: BTreeSet<u32> = (0..fill(&bed, &fs, next, 85).await).collect();
        drop(paused);
        let full_bytes = raw_bytes(&bed).await;

        for n in (0..SMALL_FILES).filter(|n| n % 3 > 0) {
            fs.unlink(&Cred::ROOT, dir, n.to_string().as_bytes()).await.unwrap();
        }
        for n in large.extract_if(.., |n| n % 5 == 0) {
            fs.unlink(&Cred::ROOT, fs.root(), format!("f{n}").as_bytes()).await.unwrap();
        }
        let snapshot = fs.snapshot(fs.cluster().create_snapshot(fs.id(), "aged").await.unwrap().id);
        wait_for("compaction", 600, async || raw_bytes(&bed).await < full_bytes * 7 / 10).await;

        bed.kill(0);
        std::fs::remove_file(bed.drive(0)).unwrap();
        bed.restart(0).await;
        bed.wait_status("the rebuild", MINUTES, |it| it.map.groups.iter().all(|it| !it.is_held_by(DriveId(1)))).await;
        change(&bed, AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).await;
        change(&bed, AdminRequest::RemoveDrive { drive: DriveId(1), force: false }).await;
        wait_racks_may_fail(&bed, 600).await;

        [1, 4].into_iter().for_each(|n| bed.kill(n));
        for n in &large {
            check_file(&fs, *n).await;
        }
        // The outage outlasts the rebuild delay.
        tokio::time::sleep(Duration::from_secs(30)).await;
        bed.restart(1).await;
        bed.restart(4).await;
        for _ in 0..6 {
            bed.add_host().await;
        }
        label(&bed, 6).await;
        bed.wait_status("twelve hosts", MINUTES, |status| status.drives.len() == 47).await;
        set_code(&bed, "8+2").await;
        wait_converted(&bed, 900).await;
        add_warm_drives(&bed, 128 << 20).await;
        set_policy(&fs, &warm_after(120)).await;
        wait_for("idle data on warm drives", 900, async || raw_bytes_on(&bed, DriveClass::Hot).await < 32 << 20).await;
        wait_racks_may_fail(&bed, 600).await;
        stop.store(true, Ordering::Relaxed);
        writer.await.unwrap();

        let small_bytes = u64::from(SMALL_FILES / 3) * SMALL_BYTES as u64 + 16 * 200_000;
        let ideal_bytes = (large.iter().map(|n| content(*n).len() as u64).sum::<u64>() + small_bytes) * 10 / 8;
        wait_for("the ideal use", 120, async || raw_bytes(&bed).await < ideal_bytes * 115 / 100).await;
        assert_sound(&fs).await;
        [0, 6].into_iter().for_each(|n| bed.kill(n));
        let reader = bed.mount("reader").await;
        for n in large {
            check_file(&reader, n).await;
        }
        for n in (0..SMALL_FILES).step_by(3) {
            assert!(read(&reader, dir, &n.to_string()).await == pattern(SMALL_BYTES, n), "{n}");
            let ino = snapshot.lookup(&Cred::ROOT, dir, n.to_string().as_bytes()).await.unwrap().ino;
            assert!(snapshot.read(ino, 0, 1 << 20).await.unwrap().concat() == pattern(SMALL_BYTES, n), "{n}");
        }
    });
}
