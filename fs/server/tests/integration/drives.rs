//! Drives are added and removed while files are in use, and a foreign drive at a known path is not used.

use std::path::Path;
use std::time::Duration;

use forebay_net::call_cluster;
use forebay_testbed::files::{Writer, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{DriveId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::map::DriveState;

/// Timeout for moving this small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(120);
const FILES: u32 = 12;

async fn offered(world: &Testbed, n: usize) -> Vec<(Uuid, u64)> {
    let peer = world.cluster("asker").peer(&world.addresses()[n]);
    match call_cluster(&peer, &ClusterRequest::Identify, TIMEOUT).await {
        Ok(ClusterReply::Identity(identity)) => identity.drives,
        other => panic!("{other:?}"),
    }
}

/// Asks again, as the command does, while a host's report is pending.
async fn ask(world: &Testbed, request: AdminRequest) -> Result<(), String> {
    let until = tokio::time::Instant::now() + SOON;
    loop {
        match world.cluster("admin").administer(request.clone()).await.map_err(|error| error.to_string()) {
            Ok(ClusterReply::Done { .. }) => return Ok(()),
            Ok(other) => panic!("{other:?}"),
            Err(reason) if reason.contains(forebay_cluster::REPORT_PENDING) && tokio::time::Instant::now() < until => {
                // The report comes with a heartbeat, which nothing announces.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(reason) => return Err(reason),
        }
    }
}

fn is_written_to(status: &ClusterStatus, drive: u32) -> bool {
    status.map.groups.iter().any(|group| group.writable && group.drives.contains(&DriveId(drive)))
}

/// Starts a cluster whose first host has a second drive, with id 7.
async fn with_two_drives() -> Testbed {
    let mut world = Testbed::start(Plan::SIX).await;
    world.equip(0).await;
    let drives = offered(&world, 0).await;
    assert_eq!(drives.len(), 2);
    ask(&world, AdminRequest::AddDrives { host: "h0".into(), drives }).await.unwrap();
    world.wait_status("the drive takes part", SOON, |status| is_written_to(status, 7)).await;
    world
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drives_are_added_drained_and_removed_under_writes() {
    let mut world = with_two_drives().await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    let writer = Writer::start(&fs, FILES);
    ask(&world, AdminRequest::DrainDrive { drive: DriveId(1), drain: true }).await.unwrap();
    let reason = ask(&world, AdminRequest::RemoveDrive { drive: DriveId(1), force: false }).await.unwrap_err();
    assert!(reason.contains("on it"), "{reason}");
    let empty = |status: &ClusterStatus| {
        let moved = !status.map.groups.iter().any(|group| group.is_held_by(DriveId(1)));
        moved && status.drives.iter().any(|drive| drive.drive == DriveId(1) && drive.chunks == 0)
    };
    world.wait_status("the drive is empty", SOON, empty).await;
    ask(&world, AdminRequest::RemoveDrive { drive: DriveId(1), force: false }).await.unwrap();
    let gone = |status: &ClusterStatus| !status.drives.iter().any(|drive| drive.drive == DriveId(1));
    world.wait_status("its host has closed it", SOON, gone).await;
    let files = writer.end().await;
    world.check_files(files).await;
    // The host now treats the removed drive as foreign, and no longer offers it.
    assert_eq!(offered(&world, 0).await.len(), 1);
    world.kill(0);
    world.restart(0).await;
    world.wait_redundant(SOON).await;
    world.kill(1);
    world.kill(2);
    world.check_files(files).await;
}

/// Exchanges two files.
fn swap(one: &Path, two: &Path) {
    let aside = one.with_file_name("aside");
    std::fs::rename(one, &aside).unwrap();
    std::fs::rename(two, one).unwrap();
    std::fs::rename(&aside, two).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swapped_drives_are_found() {
    let mut world = with_two_drives().await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    fs.unmount().await.unwrap();
    world.kill(0);
    swap(&world.drive(0), &world.drive(0).with_file_name("drive-2"));
    world.restart(0).await;
    world.wait_redundant(SOON).await;
    world.kill(1);
    world.kill(2);
    world.check_files(FILES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_that_appears_after_its_host_has_started_is_used() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    fs.unmount().await.unwrap();
    world.kill(0);
    let (path, aside) = (world.drive(0), world.drive(0).with_file_name("aside"));
    std::fs::rename(&path, &aside).unwrap();
    world.restart(0).await;
    let has_failed = |status: &ClusterStatus| status.map.drives.iter().any(|drive| drive.state == DriveState::Failed);
    world.wait_status("the drive has failed", SOON, has_failed).await;
    std::fs::rename(&aside, &path).unwrap();
    world.wait_status("the drive is back", SOON, |status| !has_failed(status)).await;
    world.wait_redundant(SOON).await;
    world.kill(1);
    world.kill(2);
    world.check_files(FILES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_of_another_host_is_not_used() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    fs.unmount().await.unwrap();
    for time in ["there", "and back"] {
        world.kill(0);
        world.kill(1);
        swap(&world.drive(0), &world.drive(1));
        world.restart(0).await;
        world.restart(1).await;
        if time == "there" {
            let told = |status: &ClusterStatus| {
                let of = |drive: u32| status.drives.iter().find(|stats| stats.drive == DriveId(drive));
                [1, 2].iter().all(|drive| of(*drive).is_some_and(|stats| stats.failure.contains("holds drive")))
            };
            let status = world.wait_status("both are refused", SOON, told).await;
            let entry = |drive: u32| status.map.drive(DriveId(drive)).expect("it is in the map");
            assert!([1, 2].iter().all(|drive| entry(*drive).state == DriveState::Failed));
            world.check_files(FILES).await;
        }
    }
    world.wait_redundant(SOON).await;
    world.kill(2);
    world.kill(3);
    world.check_files(FILES).await;
}
