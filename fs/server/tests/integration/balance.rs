//! Balancing: empty drives receive their share of existing data while files are written and read.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_testbed::files::{Writer, write_files};
use forebay_testbed::{Plan, Testbed};
use forebay_types::DriveId;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterStatus};
use forebay_wire::map::Settings;

/// Timeout for moving this small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(180);
const FILES: u32 = 48;
/// The balancing threshold, in percent of a drive's size. It is low because the test writes little.
const ABOVE_PERCENT: u8 = 2;

async fn ask(world: &Testbed, request: AdminRequest) {
    let reply = world.cluster("admin").administer(request).await;
    assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "{reply:?}");
}

async fn drain(world: &Testbed, name: &str, drain: bool) {
    ask(world, AdminRequest::DrainHost { name: name.into(), drain }).await;
}

/// Returns each drive's utilization, in units of 0.01%.
fn fills(status: &ClusterStatus) -> BTreeMap<DriveId, u64> {
    status.drives.iter().map(|stats| (stats.drive, stats.live_bytes * 10_000 / stats.capacity_bytes.max(1))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_undrained_hosts_receive_chunks_of_old_files() {
    let mut world = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::EIGHT }).await;
    let settings = Settings { balance_above_percent: 0, rebuild_bytes_per_sec: 1 << 30, ..Settings::default() };
    ask(&world, AdminRequest::Configure(settings)).await;
    drain(&world, "h6", true).await;
    drain(&world, "h7", true).await;
    world.wait_redundant(SOON).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    let is_new = |drive: &DriveId| [7, 8].contains(&drive.0);
    let told = |status: &ClusterStatus| fills(status).iter().all(|(drive, fill)| is_new(drive) == (*fill == 0));
    world.wait_status("two drives are empty", SOON, told).await;
    drain(&world, "h6", false).await;
    drain(&world, "h7", false).await;
    ask(&world, AdminRequest::Configure(Settings { balance_above_percent: ABOVE_PERCENT, ..settings })).await;
    let writer = Writer::start(&fs, FILES);
    let moving = |status: &ClusterStatus| status.map.groups.iter().any(|group| !group.moves.is_empty());
    world.wait_status("chunks are being moved", SOON, moving).await;
    let files = writer.end().await;
    let even = |status: &ClusterStatus| {
        let fills = fills(status);
        let (least, most) = (fills.values().min(), fills.values().max());
        // Moved chunks are erased from their source shortly afterwards. Slots are large relative to these drives, so
        // the result is only roughly even.
        !moving(status) && most.zip(least).is_some_and(|(most, least)| least * 2 >= *most)
    };
    world.wait_status("no drive has twice as much as another", SOON, even).await;
    world.wait_redundant(SOON).await;
    world.kill(0);
    world.kill(7);
    world.check_files(files).await;
    fs.unmount().await.unwrap();
}
