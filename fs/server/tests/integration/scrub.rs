//! Reads and scrubs detect corrupt and missing chunks, which are then rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_env::{Batch, Durability, Kv};
use forebay_net::{call_chunk, call_cluster};
use forebay_testbed::directories::leader;
use forebay_testbed::files::write_files;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, DriveId, Epoch, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest, GetChunk};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::map::{ClusterMap, HostState, Settings};
use forebay_wire::meta::XattrWhen;
use forebay_wire::scrub::DamageKind;

/// Timeout for rebuilding this small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);
const BLOCK: usize = 4096;
/// Size of the area at the start of a drive that holds its identity.
const HEAD: u64 = 1 << 20;
const FILES: u32 = 12;

type Chunk = (StripeId, u8);

/// Starts six hosts and writes files, all of which are then closed.
async fn with_files() -> Testbed {
    let world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    fs.unmount().await.unwrap();
    world
}

async fn first_block(world: &Testbed, n: usize, (stripe, index): Chunk) -> Bytes {
    let get = GetChunk { drive: DriveId(n as u32 + 1), stripe, index, first_block: 0, blocks: 1 };
    let peer = world.cluster("getter").peer(&world.addresses()[n]);
    match call_chunk(&peer, &ChunkRequest::Get(get), Bytes::new(), TIMEOUT).await {
        Ok((ChunkReply::Got { .. }, block)) => block,
        other => panic!("{other:?}"),
    }
}

/// Flips a bit in the first block of each of these chunks, which it finds by searching the host's drive.
async fn damage(world: &Testbed, n: usize, chunks: &[Chunk]) {
    let mut wanted = BTreeSet::new();
    for chunk in chunks {
        wanted.insert(first_block(world, n, *chunk).await.to_vec());
    }
    let file = File::options().read(true).write(true).open(world.drive(n)).unwrap();
    let size = file.metadata().unwrap().len();
    let mut block = vec![0; BLOCK];
    for at in (0..size).step_by(BLOCK) {
        file.read_exact_at(&mut block, at).unwrap();
        if wanted.remove(&block) {
            file.write_all_at(&[block[100] ^ 1], at + 100).unwrap();
        }
    }
    file.sync_all().unwrap();
    assert!(wanted.is_empty(), "{} chunks are not on the drive", wanted.len());
}

/// Returns the chunks whose first block is unique and not all zeros like unwritten space. `damage` finds blocks by
/// their contents, and could otherwise corrupt the wrong one.
async fn distinct(world: &Testbed, n: usize, chunks: &[Chunk]) -> Vec<Chunk> {
    let mut by_block: BTreeMap<Vec<u8>, Vec<Chunk>> = BTreeMap::new();
    for chunk in chunks {
        by_block.entry(first_block(world, n, *chunk).await.to_vec()).or_default().push(*chunk);
    }
    by_block.retain(|block, same| same.len() == 1 && block.iter().any(|byte| *byte != 0));
    by_block.into_values().flatten().collect()
}

/// Waits until a host's drive lists all of these chunks as intact.
async fn wait_chunks(world: &Testbed, n: usize, wanted: &[Chunk]) {
    let until = Instant::now() + SOON;
    loop {
        let there: BTreeSet<Chunk> = world.chunks(n).await.into_iter().collect();
        let left: Vec<&Chunk> = wanted.iter().filter(|chunk| !there.contains(chunk)).collect();
        if left.is_empty() {
            return;
        }
        assert!(Instant::now() < until, "not restored: {left:?}");
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_repairs_corrupt_and_missing_chunks() {
    let mut world = with_files().await;
    for n in 0..6 {
        let report = world.scrub(n).await;
        assert!(report.bytes > 0, "nothing was read: {report:?}");
        assert_eq!(report.chunks as usize, world.chunks(n).await.len(), "all that is there is in use");
        assert_eq!((report.damaged, report.absent), (0, 0));
    }
    let all = [world.chunks(4).await, world.chunks(5).await];
    let damaged = distinct(&world, 4, &all[0]).await;
    damage(&world, 4, &damaged[..3]).await;
    let missing = &all[1][..2];
    let delete = ChunkRequest::Delete { drive: DriveId(6), chunks: missing.to_vec() };
    let peer = world.cluster("vandal").peer(&world.addresses()[5]);
    let reply = call_chunk(&peer, &delete, Bytes::new(), TIMEOUT).await;
    assert!(matches!(reply, Ok((ChunkReply::Deleted, _))), "{reply:?}");
    let (fourth, fifth) = (world.scrub(4).await, world.scrub(5).await);
    assert_eq!((fourth.damaged, fourth.absent), (3, 0));
    assert_eq!((fifth.damaged, fifth.absent), (0, 2));
    wait_chunks(&world, 4, &all[0]).await;
    wait_chunks(&world, 5, &all[1]).await;
    world.wait_redundant(SOON).await;
    for n in [4, 5] {
        let report = world.scrub(n).await;
        assert_eq!((report.damaged, report.absent), (0, 0), "host {n}");
    }
    // Force reads of the rebuilt chunks, to check their contents.
    world.kill(0);
    world.kill(1);
    world.check_files(FILES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_trigger_repair_without_a_scrub() {
    let mut world = with_files().await;
    let all = [world.chunks(4).await, world.chunks(5).await];
    // Corrupt every distinguishable chunk, so that the reader is sure to hit some.
    damage(&world, 4, &distinct(&world, 4, &all[0]).await).await;
    let delete = ChunkRequest::Delete { drive: DriveId(6), chunks: all[1].clone() };
    let peer = world.cluster("vandal").peer(&world.addresses()[5]);
    let reply = call_chunk(&peer, &delete, Bytes::new(), TIMEOUT).await;
    assert!(matches!(reply, Ok((ChunkReply::Deleted, _))), "{reply:?}");
    world.check_files(FILES).await;
    let status = world.wait_status("damage is reported", SOON, |status| {
        status.drives.iter().any(|drive| drive.drive == DriveId(5) && drive.corrupt_chunks > 0)
    });
    status.await;
    until("something that is missing is restored", SOON, async || !world.chunks(5).await.is_empty()).await;
    world.wait_redundant(SOON).await;
    // Chunks that were not read may still be damaged, and a scrub finds them.
    let (fourth, fifth) = (world.scrub(4).await, world.scrub(5).await);
    assert!((fourth.damaged as usize) < all[0].len() && (fifth.absent as usize) < all[1].len());
    wait_chunks(&world, 4, &all[0]).await;
    wait_chunks(&world, 5, &all[1]).await;
    world.wait_redundant(SOON).await;
    world.kill(0);
    world.kill(1);
    world.check_files(FILES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_with_two_corrupt_reads_is_unchecked_until_all_of_it_is_read() {
    let world = with_files().await;
    let (all, peer) = (world.chunks(4).await, world.cluster("reader").peer(&world.addresses()[4]));
    let damaged = distinct(&world, 4, &all).await;
    assert!(damaged.len() > 2);
    damage(&world, 4, &damaged).await;
    let unchecked = async || match call_cluster(&peer, &ClusterRequest::HostStats, TIMEOUT).await {
        Ok(ClusterReply::HostStats(stats)) => stats.get(forebay_cluster::UNCHECKED_DRIVES),
        other => panic!("{other:?}"),
    };
    for (&(stripe, index), expected) in damaged.iter().zip([0, 1]) {
        let get = ChunkRequest::GetChecked(GetChunk { drive: DriveId(5), stripe, index, first_block: 0, blocks: 1 });
        let (reply, _) = call_chunk(&peer, &get, Bytes::new(), TIMEOUT).await.unwrap();
        assert!(matches!(reply, ChunkReply::Error(_)), "{reply:?}");
        assert_eq!(unchecked().await, expected);
    }
    until("the drive is checked", SOON, async || unchecked().await == 0).await;
    wait_chunks(&world, 4, &all).await;
    world.wait_redundant(SOON).await;
    assert!(world.scrub_status(4, false).await.last.is_none());
    assert_eq!(world.scrub(4).await.damaged, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_that_is_rolled_back_under_its_host_is_repaired_without_a_read() {
    let mut world = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
    let (fs, old) = (world.mount("one").await, std::fs::read(world.drive(2)).unwrap());
    write_files(&fs, FILES).await;
    let all = world.chunks(2).await;
    File::options().write(true).open(world.drive(2)).unwrap().write_all_at(&old, 0).unwrap();
    let is_noticed =
        |status: &forebay_wire::cluster::ClusterStatus| status.drives.iter().any(|it| it.corrupt_chunks > 0);
    world.wait_status("the host has read the drive", SOON, is_noticed).await;
    let peer = world.cluster("reader").peer(&world.addresses()[2]);
    let is_checked = async || {
        let reply = call_cluster(&peer, &ClusterRequest::HostStats, TIMEOUT).await;
        matches!(reply, Ok(ClusterReply::HostStats(stats)) if stats.get(forebay_cluster::UNCHECKED_DRIVES) == 0)
    };
    until("the drive is checked", SOON, is_checked).await;
    wait_chunks(&world, 2, &all).await;
    world.kill(0);
    world.check_files(FILES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chunk_that_only_its_host_has_failed_to_read_is_repaired() {
    let world = Testbed::start(Plan { drive_bytes: 64 << 20, ..Plan::THREE }).await;
    write_files(&world.mount("one").await, FILES).await;
    let (all, whole) = (world.chunks(2).await, std::fs::read(world.drive(2)).unwrap());
    let file = File::options().write(true).open(world.drive(2)).unwrap();
    file.set_len(0).unwrap();
    let is_noticed = |status: &ClusterStatus| status.drives.iter().any(|it| it.damaged_chunks > 0);
    world.wait_status("the host has read the drive", SOON, is_noticed).await;
    // The superblock returns last, because repairs begin with it.
    file.write_all_at(&whole[HEAD as usize..], HEAD).unwrap();
    file.write_all_at(&whole[..HEAD as usize], 0).unwrap();
    world.wait_status("the chunk is repaired", SOON, |status| !is_noticed(status)).await;
    wait_chunks(&world, 2, &all).await;
}

/// Zeroes the second half of the data on a drive, as an interrupted copy would.
fn cut(drive: &Path) {
    let file = File::options().read(true).write(true).open(drive).unwrap();
    let size = file.metadata().unwrap().len();
    let mut block = vec![0; BLOCK];
    let mut written = Vec::new();
    for at in (HEAD..size).step_by(BLOCK) {
        file.read_exact_at(&mut block, at).unwrap();
        written.extend(block.iter().any(|byte| *byte != 0).then_some(at));
    }
    file.set_len(written[written.len() / 2]).unwrap();
    file.set_len(size).unwrap();
    file.sync_all().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_that_lost_data_is_scrubbed_on_open() {
    let mut world = with_files().await;
    let before = world.chunks(5).await;
    world.kill(5);
    cut(&world.drive(5));
    world.restart(5).await;
    until("lost chunks have been looked for", SOON, async || world.scrub_status(5, false).await.last.is_some()).await;
    let found = world.scrub_status(5, false).await.last.expect("one has ended");
    assert!(found.absent + found.damaged > 0, "{found:?}");
    wait_chunks(&world, 5, &before).await;
    world.assert_sound().await;
    world.check_files(FILES).await;
}

/// Returns a host's copy of the cluster map.
async fn map_of(world: &Testbed, n: usize) -> ClusterMap {
    let peer = world.cluster("reader").peer(&world.addresses()[n]);
    match call_cluster(&peer, &ClusterRequest::GetMap { newer_than: Epoch(0) }, TIMEOUT).await {
        Ok(ClusterReply::Map(Some(map))) => *map,
        other => panic!("{other:?}"),
    }
}

/// The scrub begins while a host is down, and that host then becomes a leader again. With the map from its start, the
/// scrub would skip that host's shards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_finds_leaders_that_returned_after_it_began() {
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    write_files(&fs, FILES).await;
    let whole = world.scrub(5).await;
    world.kill(0);
    let state_is = |state: HostState| move |status: &ClusterStatus| status.map.hosts[0].state == state;
    world.wait_status("the host is down", SOON, state_is(HostState::Down)).await;
    // Slow the scrub down enough for the host to return and become a leader.
    let slow = whole.bytes / 60 + 1;
    world.configure(Settings { scrub_bytes_per_sec: slow, ..Settings::default() }).await;
    until("the scrubbing host has been notified", SOON, async || {
        map_of(&world, 5).await.settings.scrub_bytes_per_sec == slow
    })
    .await;
    assert!(world.scrub_status(5, true).await.current.is_some(), "none has begun");
    world.restart(0).await;
    world.wait_status("the host is up", SOON, state_is(HostState::Up)).await;
    let map = world.status().await.map;
    let its = map.shards.iter().filter(|shard| shard.replicas.first() == Some(&map.hosts[0].id));
    let its: Vec<ShardId> = its.map(|shard| shard.id).collect();
    assert!(its.len() > 1, "all hosts know the leader of the cluster's shard");
    for shard in its {
        until("the shard is led by its first replica again", SOON, async || leader(&fs, shard).await.0 == 0).await;
    }
    fs.unmount().await.unwrap();
    assert!(world.scrub_status(5, false).await.current.is_some(), "it has ended before the host led again");
    world.configure(Settings::default()).await;
    let report = world.scrub(5).await;
    assert_eq!((report.damaged, report.absent), (0, 0));
}

/// The scrub waits for a leaderless shard once, not for every placement group, and reports what it skipped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_skips_and_reports_a_leaderless_shard() {
    let mut world = Testbed::start(Plan { shards: 1, ..Plan::THREE }).await;
    world.kill(0);
    world.kill(1);
    assert!(world.scrub_status(2, true).await.current.is_some(), "none has begun");
    until("the scrub has ended", SOON, async || world.scrub_status(2, false).await.last.is_some()).await;
    let left_out = world.scrub_status(2, false).await.last.expect("one has ended").left_out;
    assert!(left_out.len() == 1 && left_out[0].contains("did not report which stripes are in use"), "{left_out:?}");
}

/// A stripe loses more chunks than parity covers. No read returns wrong data, and other stripes stay readable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_stripe_is_reported_and_others_stay_readable() {
    let world = with_files().await;
    let mut all = Vec::new();
    for n in 3..6 {
        let chunks = world.chunks(n).await;
        all.push(distinct(&world, n, &chunks).await);
    }
    let of = |chunks: &[Chunk]| chunks.iter().map(|(stripe, _)| *stripe).collect::<BTreeSet<StripeId>>();
    let stripe = *of(&all[0]).intersection(&of(&all[1])).find(|stripe| of(&all[2]).contains(stripe)).unwrap();
    for (n, chunks) in (3..6).zip(&all) {
        let chunks: Vec<Chunk> = chunks.iter().copied().filter(|(of, _)| *of == stripe).collect();
        damage(&world, n, &chunks).await;
    }
    assert_eq!(world.scrub(3).await.damaged, 1);
    // The rebuild of that chunk reads the others, and may find them corrupt before their own scrubs do.
    for n in 4..6 {
        assert!(world.scrub(n).await.damaged <= 1);
    }
    let status = world.wait_status("the stripe is listed, and the damage of each drive", SOON, |status| {
        let damaged = status.drives.iter().filter(|drive| drive.corrupt_chunks > 0).map(|drive| drive.drive);
        damaged.collect::<BTreeSet<_>>() == BTreeSet::from([DriveId(4), DriveId(5), DriveId(6)])
            && status.rebuild.lacking.iter().map(|(_, stripes)| stripes).sum::<u64>() > 0
    });
    let lacking: u64 = status.await.rebuild.lacking.iter().map(|(_, stripes)| stripes).sum();
    assert_eq!(lacking, 1);
    let reader = world.mount_within("reader", Duration::from_secs(2)).await;
    let (mut read, mut refused) = (0, 0);
    for number in 0..FILES {
        let name = format!("f{number}");
        let attr = reader.lookup(&forebay_types::Cred::ROOT, reader.root(), name.as_bytes()).await.unwrap();
        reader.open(&forebay_types::Cred::ROOT, attr.ino, true, false).await.unwrap();
        match reader.read_all(attr.ino, 4 << 20).await {
            Ok(bytes) => {
                assert!(bytes == forebay_testbed::files::content(number), "{name} is not what was written");
                read += 1;
            }
            Err(_) => refused += 1,
        }
        reader.release(attr.ino).await.unwrap();
    }
    assert!(refused > 0 && read > 0, "{read} read, {refused} refused");
    reader.unmount().await.unwrap();
}

/// Changes the value of a file's extended attribute in a killed host's replica of the root's shard.
async fn alter_attribute(world: &Testbed, n: usize) {
    let kv = crate::fsck::store(&world.store(n)).await;
    let rows = [b"m\0\0X", b"n\0\0X"].map(|start| kv.scan(start, &[start[0], 0, 0, b'Y'], 100).unwrap()).concat();
    let (key, value) = rows.into_iter().find(|(key, _)| key.ends_with(b"user.colour")).expect("the row is applied");
    let mut value = value.to_vec();
    *value.last_mut().unwrap() ^= 1;
    let mut batch = Batch::default();
    batch.put(key, value);
    kv.write(batch, Durability::Flushed).unwrap();
}

/// Scrubs every host, and returns the kinds of damage that they have found.
async fn scrub_all(world: &Testbed) -> Vec<DamageKind> {
    let mut found = Vec::new();
    for (n, address) in world.addresses().iter().enumerate() {
        world.scrub(n).await;
        let reply = call_cluster(&world.cluster("admin").peer(address), &ClusterRequest::HostReport, TIMEOUT).await;
        let Ok(ClusterReply::HostReport(report)) = reply else { panic!("{reply:?}") };
        found.extend(report.findings.damage.iter().map(|damage| damage.kind));
    }
    found
}

/// Each host is wrong in turn, so one of them leads the shard.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_replaces_a_replica_that_the_majority_contradicts() {
    let mut world = Testbed::start(Plan::THREE).await;
    let fs = world.mount("one").await;
    fs.setxattr(&Cred::ROOT, fs.root(), b"user.colour", b"red", XattrWhen::Always).await.unwrap();
    for n in 0..3 {
        assert_eq!(scrub_all(&world).await, []);
        world.kill(n);
        alter_attribute(&world, n).await;
        world.restart(n).await;
        world.wait_redundant(SOON).await;
        // A shard whose leader changes between two hosts' scrubs can be missed by both.
        until("the replica is replaced", SOON, async || scrub_all(&world).await == [DamageKind::ReplicaReplaced]).await;
        assert_eq!(fs.getxattr(&Cred::ROOT, fs.root(), b"user.colour").await.unwrap(), "red");
    }
    assert_eq!(scrub_all(&world).await, []);
}
