//! Redundancy comes back: what lost drives had is put onto others, while files are written and read.

use std::time::Duration;

use bytes::Bytes;
use forebay_net::call_chunk;
use forebay_testbed::files::{Writer, check_file, write_file, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, DriveId, Epoch, StripeId};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk, PutChunk};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterStatus, WaitsFor};

/// How long restoring the little that there is may take, on a machine that does much else.
const SOON: Duration = Duration::from_secs(120);
const FAST: u64 = 1 << 30;
const DELAY: Duration = Duration::from_millis(500);
const ROOT: Cred = Cred::ROOT;

async fn drain(world: &Testbed, n: usize) {
    let reply = world.cluster("admin").administer(AdminRequest::DrainHost { name: format!("h{n}"), drain: true }).await;
    assert!(matches!(reply, Ok(ClusterReply::Done { .. })), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hosts_die_under_writes_then_two_others_when_it_is_whole() {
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
    world.wait_status("their slots are given away", SOON, given_away).await;
    world.wait_whole(SOON).await;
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
async fn long_hosts_die_at_any_time_also_while_it_is_rebuilt() {
    let mut world = Testbed::start(Plan::EIGHT).await;
    // Slow enough that it is never done before the next one dies.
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
    world.wait_whole(SOON).await;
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
    let status = world.wait_whole(SOON).await;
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
async fn without_a_spare_host_it_is_said_and_a_host_that_comes_back_makes_it_whole() {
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
    world.wait_whole(SOON).await;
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

/// A stripe is committed with five of six chunks while a host is gone that nobody knows is gone yet; when the host is back
/// the sixth is put there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stripes_written_with_fewer_chunks_become_whole() {
    let mut world = Testbed::start(Plan::SIX).await;
    world.restore(Duration::from_secs(600), FAST).await;
    let fs = world.mount("one").await;
    write_files(&fs, 4).await;
    world.kill(5);
    // At once, before anybody has noticed.
    write_file(&fs, 4).await;
    write_file(&fs, 6).await;
    let lacking = world
        .wait_status("stripes lack chunks", SOON, |status| status.rebuild.lacking.iter().any(|(_, n)| *n > 0))
        .await;
    assert!(lacking.map.host(forebay_types::HostId(6)).is_some());
    world.restart(5).await;
    world.wait_whole(SOON).await;
    // Two others die: what was written without the sixth chunk needs it now.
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

/// All chunks that a drive lists, asked by somebody who knows no map.
async fn get(world: &Testbed, n: usize, (stripe, index): (StripeId, u8)) -> Result<(), ChunkError> {
    let peer = world.cluster("getter").peer(&world.addresses()[n]);
    let get = GetChunk { drive: DriveId(n as u32 + 1), stripe, index, first_block: 0, blocks: 1 };
    match call_chunk(&peer, &ChunkRequest::Get(get), Bytes::new(), TIMEOUT).await {
        Ok((ChunkReply::Got { .. }, _)) => Ok(()),
        Ok((ChunkReply::Error(error), _)) => Err(error),
        other => panic!("{other:?}"),
    }
}

/// Its slots were given away while it was gone, and some of its stripes were erased meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_returning_drive_has_of_before_is_not_served_and_erased() {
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
    world.wait_status("its slots are given away", SOON, given_away).await;
    world.wait_whole(SOON).await;
    for number in [0, 4, 8] {
        fs.unlink(&ROOT, fs.root(), format!("f{number}").as_bytes()).await.unwrap();
    }
    world.restart(7).await;
    let until = tokio::time::Instant::now() + SOON;
    loop {
        // By the map it had it may serve what it has: the bytes of a chunk never change. By the next it does not.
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
    world.wait_whole(SOON).await;
    // It is written to again, and what it is given stays.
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

/// A chunk was put after its stripe had been erased, as by a drive that was very slow: nothing names it, and nobody will
/// erase it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_of_stripes_that_are_no_more_are_erased_when_the_host_starts() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_files(&fs, 2).await;
    let mine = world.chunks(3).await;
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
    let kept: Vec<_> = world.chunks(3).await;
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

/// The leaders of all shards change while it is rebuilt: the next ones go on.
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
    world.wait_whole(SOON).await;
    world.kill(0);
    world.kill(1);
    world.check_files(24).await;
    fs.unmount().await.unwrap();
    for n in [0, 1, 7] {
        world.restart(n).await;
    }
    world.assert_sound().await;
}
