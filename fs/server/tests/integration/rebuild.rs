//! Rebuild: the chunks of lost drives are restored on other drives while files are written and read.

use std::time::Duration;

use bytes::Bytes;
use forebay_net::call_chunk;
use forebay_testbed::files::{Writer, check_file, write_file, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, DriveId, Epoch, StripeId};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk, PutChunk};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterStatus, WaitsFor};

/// Timeout for rebuilding this small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(120);
const FAST: u64 = 1 << 30;
const DELAY: Duration = Duration::from_millis(500);
const ROOT: Cred = Cred::ROOT;

async fn drain(world: &Testbed, n: usize) {
    let reply = world.cluster("admin").administer(AdminRequest::DrainHost { name: format!("h{n}"), drain: true }).await;
    assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_more_hosts_may_die_after_a_rebuild() {
    let mut world = Testbed::start(Plan::EIGHT).await;
    world.restore(DELAY, FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 24).await;
    let writer = Writer::start(&fs, 24);
    world.kill(6);
    world.kill(7);
    let on_dead = |drive: &DriveId| [7, 8].contains(&drive.0);
    let given_away = |status: &ClusterStatus| {
        status.map.groups.iter().filter(|g| g.geometry == Plan::EIGHT.geometry).all(|g| !g.drives.iter().any(on_dead))
    };
    world.wait_status("their slots are reassigned", SOON, given_away).await;
    world.wait_redundant(SOON).await;
    world.kill(0);
    world.kill(1);
    let files = writer.end().await;
    world.check_files(files).await;
    fs.unmount().await.unwrap();
    for n in [0, 1, 6, 7] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_hosts_die_during_a_rebuild() {
    let mut world = Testbed::start(Plan::EIGHT).await;
    // Slow enough that the rebuild never finishes before the next host dies.
    world.restore(DELAY, 256 << 10).await;
    let fs = world.mount("one").await;
    write_files(&fs, 40).await;
    let writer = Writer::start(&fs, 40);
    world.kill(7);
    world
        .wait_status("it is being rebuilt", SOON, |status| status.rebuild.slots.iter().any(|slot| slot.done_bytes > 0))
        .await;
    world.kill(0);
    world
        .wait_status("also what the second one had", SOON, |status| {
            let moves = status.map.groups.iter().flat_map(|group| &group.moves);
            moves.flat_map(|slot| &slot.from).any(|drive| drive.0 == 1)
        })
        .await;
    world.check_files(40).await;
    world.restore(DELAY, FAST).await;
    world.wait_redundant(SOON).await;
    world.kill(1);
    world.kill(2);
    let files = writer.end().await;
    world.check_files(files).await;
    fs.unmount().await.unwrap();
    for n in [0, 1, 2, 7] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_host_is_empty_and_can_be_removed() {
    let mut world = Testbed::start(Plan { hosts: 7, ..Plan::SIX }).await;
    world.restore(Duration::from_secs(600), FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 16).await;
    let writer = Writer::start(&fs, 16);
    drain(&world, 2).await;
    let remove = || AdminRequest::RemoveHost { name: "h2".into(), force: false };
    let status = world.wait_redundant(SOON).await;
    assert!(status.map.groups.iter().all(|group| !group.is_held_by(DriveId(3))));
    let empty =
        |status: &ClusterStatus| status.drives.iter().any(|stats| stats.drive == DriveId(3) && stats.chunks == 0);
    world.wait_status("its drive is empty", SOON, empty).await;
    let admin = world.cluster("admin");
    let until = tokio::time::Instant::now() + SOON;
    // Its metadata replicas are still being erased.
    while let Err(error) = admin.administer(remove()).await {
        assert!(tokio::time::Instant::now() < until, "{error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    world.kill(2);
    world.kill(3);
    let files = writer.end().await;
    world.check_files(files).await;
    fs.unmount().await.unwrap();
    world.restart(3).await;
    world.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_rebuild_without_a_spare_waits_for_the_host_to_return() {
    let mut world = Testbed::start(Plan::SIX).await;
    world.restore(DELAY, FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 8).await;
    world.kill(5);
    let status = world
        .wait_status("there is no spare host", SOON, |status| {
            status.rebuild.waiting.iter().any(|waiting| waiting.drive == DriveId(6) && waiting.what == WaitsFor::Spare)
        })
        .await;
    assert!(status.map.groups.iter().all(|group| group.moves.is_empty()));
    let writer = Writer::start(&fs, 8);
    world.check_files(8).await;
    world.restart(5).await;
    world.wait_redundant(SOON).await;
    let files = writer.end().await;
    world.kill(0);
    world.kill(1);
    world.check_files(files).await;
    fs.unmount().await.unwrap();
    for n in [0, 1] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}

/// A stripe is committed with five of six chunks while a host's failure is still undetected. The sixth chunk is rebuilt
/// when the host returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn degraded_stripes_are_repaired() {
    let mut world = Testbed::start(Plan::SIX).await;
    world.restore(Duration::from_secs(600), FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 4).await;
    world.kill(5);
    // Write at once, before the failure is detected.
    write_file(&fs, 4).await;
    write_file(&fs, 6).await;
    let lacking = world
        .wait_status("stripes are degraded", SOON, |status| status.rebuild.lacking.iter().any(|(_, n)| *n > 0))
        .await;
    assert!(lacking.map.host(forebay_types::HostId(6)).is_some());
    world.restart(5).await;
    world.wait_redundant(SOON).await;
    // Kill two other hosts, so that reading the degraded stripes needs the rebuilt chunk.
    world.kill(0);
    world.kill(1);
    let reader = world.mount("reader").await;
    for number in [0, 1, 2, 3, 4, 6] {
        check_file(&reader, number).await;
    }
    reader.unmount().await.unwrap();
    fs.unmount().await.unwrap();
    for n in [0, 1] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}

/// Reads the first block of a chunk directly from a host's drive, without using the map.
async fn get(world: &Testbed, n: usize, (stripe, index): (StripeId, u8)) -> Result<(), ChunkError> {
    let peer = world.cluster("getter").peer(&world.addresses()[n]);
    let get = GetChunk { drive: DriveId(n as u32 + 1), stripe, index, first_block: 0, blocks: 1 };
    match call_chunk(&peer, &ChunkRequest::Get(get), Bytes::new(), TIMEOUT).await {
        Ok((ChunkReply::Got { .. }, _)) => Ok(()),
        Ok((ChunkReply::Error(error), _)) => Err(error),
        other => panic!("{other:?}"),
    }
}

/// While the drive was down, its slots moved elsewhere and some of its stripes were deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_drives_stale_chunks_are_erased_and_not_served() {
    let mut world = Testbed::start(Plan::EIGHT).await;
    world.restore(DELAY, FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 32).await;
    let before = world.chunks(7).await;
    assert!(before.len() > 20, "{}", before.len());
    for chunk in &before {
        get(&world, 7, *chunk).await.unwrap();
    }
    world.kill(7);
    let given_away = |status: &ClusterStatus| status.map.groups.iter().all(|group| !group.is_held_by(DriveId(8)));
    world.wait_status("its slots are reassigned", SOON, given_away).await;
    world.wait_redundant(SOON).await;
    for number in [0, 4, 8] {
        fs.unlink(&ROOT, fs.root(), format!("f{number}").as_bytes()).await.unwrap();
    }
    world.restart(7).await;
    let until = tokio::time::Instant::now() + SOON;
    loop {
        // Under its old map the drive may serve these chunks, since a chunk never changes. Under the new map it must
        // not.
        let left = world.chunks(7).await;
        if !before.iter().any(|chunk| left.contains(chunk)) {
            break;
        }
        assert!(tokio::time::Instant::now() < until, "{} chunks are left", left.len());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for chunk in &before {
        assert!(matches!(get(&world, 7, *chunk).await, Err(ChunkError::NotFound { .. })));
    }
    world.wait_redundant(SOON).await;
    // The drive takes new writes again, and keeps them.
    write_file(&fs, 32).await;
    write_file(&fs, 36).await;
    world.kill(0);
    world.kill(1);
    let reader = world.mount("reader").await;
    for number in (1..32).filter(|number| ![4, 8].contains(number)).chain([32, 36]) {
        check_file(&reader, number).await;
    }
    reader.unmount().await.unwrap();
    fs.unmount().await.unwrap();
    for n in [0, 1] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}

/// A very slow drive can store a chunk after its stripe was erased. No extent references it, and garbage collection
/// will not erase it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_of_deleted_stripes_are_erased_at_startup() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_file(&fs, 0).await;
    let mine = world.chunks(3).await;
    write_file(&fs, 1).await;
    write_file(&fs, 4).await;
    fs.unlink(&ROOT, fs.root(), b"f0").await.unwrap();
    let until = tokio::time::Instant::now() + SOON;
    let gone = loop {
        let left = world.chunks(3).await;
        if let Some(gone) = mine.iter().find(|chunk| !left.contains(chunk)) {
            break *gone;
        }
        assert!(tokio::time::Instant::now() < until, "nothing is erased");
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    let mut kept = world.chunks(3).await;
    kept.retain(|chunk| !mine.contains(chunk));
    let payload = Bytes::from(vec![7; 4096]);
    let crcs = forebay_erasure::crc::block_crcs(&payload);
    let put = PutChunk {
        drive: DriveId(4),
        stripe: gone.0,
        index: gone.1,
        geometry: Plan::SIX.geometry,
        epoch: Epoch(1),
        crcs,
    };
    let peer = world.cluster("late").peer(&world.addresses()[3]);
    let reply = call_chunk(&peer, &ChunkRequest::Put(put), payload, TIMEOUT).await;
    assert!(matches!(reply, Ok((ChunkReply::Put(_), _))), "{reply:?}");
    assert!(world.chunks(3).await.contains(&gone));
    world.kill(3);
    world.restart(3).await;
    loop {
        let left = world.chunks(3).await;
        if !left.contains(&gone) {
            assert!(kept.iter().all(|chunk| left.contains(chunk)), "what is alive stays");
            break;
        }
        assert!(tokio::time::Instant::now() < until + SOON, "the late chunk stays");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    check_file(&fs, 1).await;
    fs.unmount().await.unwrap();
    world.assert_sound().await;
}

/// Every shard changes leader during a rebuild, and the new leaders continue it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_a_rebuild_goes_on_when_leaders_change() {
    let mut world = Testbed::start(Plan::EIGHT).await;
    world.restore(DELAY, 256 << 10).await;
    let fs = world.mount("one").await;
    write_files(&fs, 24).await;
    world.kill(7);
    let begun = |status: &ClusterStatus| {
        let slots = status.map.groups.iter().map(|group| group.moves.len()).sum::<usize>();
        slots > 0 && status.rebuild.slots.iter().any(|slot| slot.done_bytes > 0)
    };
    world.wait_status("it has begun", SOON, begun).await;
    for n in 0..7 {
        world.kill(n);
        world.restart(n).await;
        world
            .wait_status("all are up but one", TIMEOUT, |status| {
                status.map.hosts.iter().filter(|host| host.state == forebay_wire::map::HostState::Up).count() == 7
            })
            .await;
    }
    world.restore(DELAY, FAST).await;
    world.wait_redundant(SOON).await;
    world.kill(0);
    world.kill(1);
    world.check_files(24).await;
    fs.unmount().await.unwrap();
    for n in [0, 1, 7] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}
