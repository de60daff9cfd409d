//! A drive returns without chunks that it has confirmed.

use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::UNCHECKED_DRIVES;
use forebay_net::call_chunk;
use forebay_testbed::directories::leader;
use forebay_testbed::files::{content, write_files};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, DriveId, Epoch, Errno, Geometry};
use forebay_wire::chunk::{ChunkReply, ChunkRequest, PutChunk};
use forebay_wire::cluster::{AdminRequest, ClusterStatus};
use tokio::time::sleep;

use crate::counted;

const MINUTE: Duration = Duration::from_secs(60);

async fn restart(world: &mut Testbed, n: usize) {
    world.kill(n);
    // Long enough for an election.
    sleep(Duration::from_secs(3)).await;
    world.restart(n).await;
}

async fn restart_empty(world: &mut Testbed, n: usize) {
    let request = ChunkRequest::Delete { drive: DriveId(n as u32 + 1), chunks: world.chunks(n).await };
    let reply = call_chunk(&world.cluster("eraser").peer(&world.addresses()[n]), &request, Bytes::new(), TIMEOUT).await;
    assert_eq!(reply.unwrap().0, ChunkReply::Deleted);
    restart(world, n).await;
}

async fn commit_late(parity: u8, changes_leader: bool) -> Result<(), Errno> {
    let mut world = Testbed::start(Plan {
        hosts: 1 + 2 * usize::from(parity),
        geometry: Geometry { data: 1 + parity, parity },
        ..Plan::THREE
    })
    .await;
    let fs = world.mount("one").await;
    write_files(&fs, 1).await;
    let attr = fs.lookup(&Cred::ROOT, fs.root(), b"f0").await.unwrap();
    let (first_leader, _) = leader(&fs, attr.ino.shard()).await;
    let n = (first_leader + 1) % 3;
    let committed = world.chunks(n).await;
    let (_, extents) = fs.mover().extents_of(attr.ino, ByteRange::new(0, attr.size)).await.unwrap();
    let class = fs.mover().lifetime_class(attr.ino).await.unwrap();
    let written = fs.mover().write_stripes(attr.ino, class, 0, content(0)).await.unwrap();
    let late = world.chunks(n).await.into_iter().find(|chunk| !committed.contains(chunk)).unwrap();
    restart_empty(&mut world, n).await;
    until("the drive is checked", MINUTE, async || counted(&world, UNCHECKED_DRIVES).await == 0).await;
    assert_eq!(world.chunks(n).await, committed);
    if changes_leader {
        world.kill(first_leader);
    }
    fs.mover().exchange(attr.ino, extents, written, None).await.map_err(|error| error.errno())?;
    until("the late chunk is rebuilt", Duration::from_secs(5), async || world.chunks(n).await.contains(&late)).await;
    Ok(())
}

#[test]
fn a_lost_chunk_that_is_committed_after_the_search_is_rebuilt() {
    crate::simulate(async || assert_eq!(commit_late(2, false).await, Ok(())));
}

#[test]
fn a_leader_that_has_not_seen_the_search_refuses_a_stripe_below_its_quorum() {
    crate::simulate(async || assert_eq!(commit_late(1, true).await, Err(Errno::Again)));
}

async fn degraded_stripes(world: &Testbed) -> u64 {
    let status = forebay_admin::status::collect_hosts(&world.cluster("asker")).await;
    status.redundancy.map_or(0, |redundancy| redundancy.degraded_stripes)
}

#[test]
fn a_drive_is_searched_while_its_slots_move() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan { hosts: 4, ..Plan::THREE }).await;
        write_files(&world.mount("one").await, 24).await;
        world.restore(10 * MINUTE, 16 << 10).await;
        world.cluster("admin").administer(AdminRequest::DrainDrive { drive: DriveId(4), drain: true }).await.unwrap();
        let is_moving = |status: &ClusterStatus| status.map.groups.iter().any(|group| !group.moves.is_empty());
        world.wait_status("slots move", MINUTE, is_moving).await;
        for loses_chunks in [false, true] {
            if loses_chunks {
                restart_empty(&mut world, 3).await
            } else {
                restart(&mut world, 3).await
            }
            until("the drive is checked", MINUTE, async || counted(&world, UNCHECKED_DRIVES).await == 0).await;
            assert!(is_moving(&world.status().await));
            assert_eq!(degraded_stripes(&world).await > 0, loses_chunks);
        }
        world.restore(10 * MINUTE, 1 << 30).await;
        world.wait_redundant(10 * MINUTE).await;
        world.kill(0);
        world.check_files(24).await;
    });
}

#[test]
fn a_receipt_of_a_drive_that_was_drained_since_does_not_count() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { hosts: 4, ..Plan::THREE }).await;
        let fs = world.mount("one").await;
        write_files(&fs, 1).await;
        let attr = fs.lookup(&Cred::ROOT, fs.root(), b"f0").await.unwrap();
        let (_, extents) = fs.mover().extents_of(attr.ino, ByteRange::new(0, attr.size)).await.unwrap();
        let (class, before) = (fs.mover().lifetime_class(attr.ino).await.unwrap(), world.chunks(0).await);
        let written = fs.mover().write_stripes(attr.ino, class, 0, content(0)).await.unwrap();
        let n = usize::from(world.chunks(0).await == before);
        world
            .cluster("admin")
            .administer(AdminRequest::DrainDrive { drive: DriveId(n as u32 + 1), drain: true })
            .await
            .unwrap();
        until("the drive is empty", 10 * MINUTE, async || world.chunks(n).await.is_empty()).await;
        assert_eq!(fs.mover().exchange(attr.ino, extents, written, None).await.unwrap_err().errno(), Errno::Again);
    });
}

#[test]
fn a_host_erases_no_chunk_by_a_map_that_is_older_than_its_writers() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { hosts: 4, ..Plan::THREE }).await;
        write_files(&world.mount("one").await, 12).await;
        let (cluster, epoch, mut strays) = (world.cluster("writer"), world.status().await.map.epoch, Vec::new());
        // Each host gets a chunk of another drive's slot. Only the second will learn of the writer's map.
        for (n, ahead) in [(0, 1000), (1, 1)] {
            let ((stripe, own), payload) = (world.chunks(n).await[0], Bytes::from(vec![7; 4096]));
            let put = PutChunk {
                drive: DriveId(n as u32 + 1),
                stripe,
                index: (own + 1) % 3,
                geometry: Plan::THREE.geometry,
                epoch: Epoch(epoch.0 + ahead),
                crcs: forebay_erasure::crc::block_crcs(&payload),
            };
            strays.push((stripe, put.index));
            let reply =
                call_chunk(&cluster.peer(&world.addresses()[n]), &ChunkRequest::Put(put), payload, TIMEOUT).await;
            assert!(matches!(reply, Ok((ChunkReply::Put(_), _))), "{reply:?}");
        }
        cluster.administer(AdminRequest::DrainDrive { drive: DriveId(4), drain: true }).await.unwrap();
        until("the stray chunk is erased", MINUTE, async || !world.chunks(1).await.contains(&strays[1])).await;
        // The other host has had as many chances.
        sleep(TIMEOUT).await;
        assert!(world.chunks(0).await.contains(&strays[0]));
    });
}
