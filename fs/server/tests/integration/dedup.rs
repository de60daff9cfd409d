//! Deduplication where it meets recalls, compaction, degraded stripes, overwrites and its own switch.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{Author, Cluster, Filesystem, Writer};
use forebay_net::call_cluster;
use forebay_testbed::directories::{directory_of, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, InodeId, ShardId, StripeId};
use forebay_wire::access::AccessChange;
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::map::HostState;
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::stats;
use forebay_wire::tier::TaskSpec;

const ROOT: Cred = Cred::ROOT;
const MIB: usize = 1 << 20;
const SOON: Duration = Duration::from_secs(120);

async fn set_mode(bed: &Testbed, mode: DedupMode) {
    let change = AccessChange::SetDedup { fs: FILESYSTEM.into(), mode };
    bed.cluster("admin").administer(AdminRequest::Access(change)).await.unwrap();
}

async fn start(plan: Plan, mode: DedupMode) -> (Testbed, Filesystem) {
    let bed = Testbed::start(plan).await;
    set_mode(&bed, mode).await;
    let fs = bed.mount("writer").await;
    (bed, fs)
}

/// Writes a new file. Each piece has its author's uid, if it has one.
async fn write(fs: &Filesystem, dir: InodeId, name: &str, pieces: &[(Option<u32>, &Bytes)]) -> InodeId {
    let (ino, mut offset) =
        (fs.create_open(&ROOT, dir, name.as_bytes(), 0o666.into(), true).await.unwrap().attr.ino, 0);
    for (uid, data) in pieces {
        let writer = Writer { author: uid.map(|uid| Author::new(uid, 0)), ..ino.into() };
        fs.write(writer, offset, (*data).clone()).await.unwrap();
        offset += data.len() as u64;
    }
    fs.close(ino).await.unwrap();
    fs.release(ino).await.unwrap();
    ino
}

/// [`write`] that also waits for the file's hints.
async fn publish(fs: &Filesystem, dir: InodeId, name: &str, pieces: &[(Option<u32>, &Bytes)]) -> Vec<StripeId> {
    let ino = write(fs, dir, name, pieces).await;
    fs.sync_all().await.unwrap();
    stripes(fs, ino).await
}

async fn stripes(fs: &Filesystem, ino: InodeId) -> Vec<StripeId> {
    let (_, extents) = fs.mover().extents_of(ino, ByteRange::new(0, 64 << 20)).await.unwrap();
    let mut all: Vec<_> = extents.iter().map(|extent| extent.location.stripe().unwrap().stripe).collect();
    all.dedup();
    all
}

async fn total(bed: &Testbed, counter: &str) -> u64 {
    let (cluster, mut sum) = (bed.cluster("counter"), 0);
    for address in bed.addresses() {
        let reply = call_cluster(&cluster.peer(address), &ClusterRequest::HostStats, TIMEOUT).await;
        let Ok(ClusterReply::HostStats(host)) = reply else { panic!("{reply:?}") };
        sum += host.get(counter);
    }
    sum
}

async fn hints(fs: &Filesystem) -> u64 {
    fs.cluster().dedup_totals(fs.id()).await.unwrap().hints
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_users_own_writes_share_blocks() {
    let (_bed, fs) = start(Plan::THREE, DedupMode::User).await;
    let (data, dir) = (pattern(MIB, 1), fs.root());
    let (head, tail) = (data.slice(..MIB - 1), data.slice(MIB - 1..));
    let first = publish(&fs, dir, "first", &[(Some(1000), &data)]).await;
    for (name, pieces) in [
        ("other", &[(Some(1001), &data)][..]),
        ("root", &[(Some(0), &data)]),
        ("unknown", &[(None, &data)]),
        ("unknown again", &[(None, &data)]),
        ("guess", &[(Some(1000), &head), (Some(1001), &tail)]),
        ("guess first", &[(Some(1001), &head), (Some(1000), &tail)]),
    ] {
        assert_ne!(publish(&fs, dir, name, pieces).await, first, "{name}");
    }
    assert_eq!(publish(&fs, dir, "again", &[(Some(1000), &head), (Some(1000), &tail)]).await, first);
    let totals = fs.cluster().dedup_totals(fs.id()).await.unwrap();
    assert_eq!((totals.saved_bytes, totals.hints), (MIB as u64, 3));
    assert_eq!(fs.take_deduplicated(), [(Author::new(1000, 0), MIB as u64)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_one_copy_leaves_the_other_and_a_stale_hint_is_a_miss() {
    let (bed, fs) = start(Plan::THREE, DedupMode::Filesystem).await;
    let (one, two) = (directory_of(&fs, ShardId(1)).await, directory_of(&fs, ShardId(2)).await);
    // Data that is stored compressed.
    let data = Bytes::from_iter(pattern(MIB / 16, 2).iter().flat_map(|byte| [*byte; 16]));
    let first = publish(&fs, one, "f", &[(None, &data)]).await;
    assert_eq!(publish(&fs, two, "f", &[(None, &data)]).await, first);
    let ino = fs.lookup(&ROOT, one, b"f").await.unwrap().ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    fs.write(ino, 1000, pattern(50_000, 3)).await.unwrap();
    fs.release(ino).await.unwrap();
    let reader = bed.mount("reader").await;
    assert!(read(&reader, two, "f").await == data && read(&reader, one, "f").await != data);
    reader.unmount().await.unwrap();
    for dir in [one, two] {
        fs.unlink(&ROOT, dir, b"f").await.unwrap();
    }
    until("the hint of the dead stripe is swept", SOON, async || hints(&fs).await == 0).await;
    let second = publish(&fs, one, "f", &[(None, &data)]).await;
    fs.unlink(&ROOT, one, b"f").await.unwrap();
    let third = publish(&fs, two, "f", &[(None, &data)]).await;
    assert!(read(&fs, two, "f").await == data && second != first && third != first);
    bed.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stripe_on_a_dead_host_is_not_shared() {
    let (mut bed, fs) = start(Plan::SIX, DedupMode::Filesystem).await;
    let data = pattern(MIB, 4);
    let first = publish(&fs, fs.root(), "first", &[(None, &data)]).await;
    bed.kill(5);
    let is_down = async || fs.cluster().current_map().await.unwrap().hosts[5].state == HostState::Down;
    until("the host is down", SOON, is_down).await;
    assert_ne!(publish(&fs, fs.root(), "second", &[(None, &data)]).await, first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mounted_client_follows_the_switch_and_off_empties_the_index() {
    let (bed, fs) = start(Plan::THREE, DedupMode::Off).await;
    let data = pattern(MIB, 5);
    let before = publish(&fs, fs.root(), "before", &[(None, &data)]).await;
    assert_eq!(hints(&fs).await, 0);
    set_mode(&bed, DedupMode::Filesystem).await;
    until("the client deduplicates", SOON, async || fs.dedup_mode() == DedupMode::Filesystem).await;
    let first = publish(&fs, fs.root(), "first", &[(None, &data)]).await;
    assert!(first != before && publish(&fs, fs.root(), "second", &[(None, &data)]).await == first);
    set_mode(&bed, DedupMode::Off).await;
    until("the index is empty", SOON, async || fs.dedup_mode() == DedupMode::Off && hints(&fs).await == 0).await;
    assert_ne!(publish(&fs, fs.root(), "third", &[(None, &data)]).await, first);
    assert!(read(&fs, fs.root(), "second").await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recalls_share_blocks_and_evicting_one_copy_keeps_the_other() {
    let sent = recall_twice(DedupMode::Filesystem).await;
    assert!(sent[0] > 3 * MIB as u64 && sent[1] == 0, "{sent:?}");
}

/// Another user may have written a guess into the owner's file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recalls_share_nothing_if_the_scope_is_the_user() {
    let sent = recall_twice(DedupMode::User).await;
    assert!(sent.iter().all(|bytes| *bytes > 3 * MIB as u64), "{sent:?}");
}

/// Recalls the same objects into two directories of one user, and returns the bytes that each recall sends.
async fn recall_twice(mode: DedupMode) -> Vec<u64> {
    let (bed, fs) = start(Plan::THREE, mode).await;
    let (tier, cold) = bed.attach_cold().await;
    let files: Vec<_> = (0..12).map(|n| (format!("f{n}"), pattern(if n < 2 { MIB } else { 100 << 10 }, n))).collect();
    std::fs::create_dir(cold.join("set")).unwrap();
    files.iter().for_each(|(name, data)| std::fs::write(cold.join("set").join(name), data).unwrap());
    let run = async |spec| fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await.unwrap();
    let (mut dirs, mut sent) = (Vec::new(), Vec::new());
    let (uid, expected_hints) = (1000, if mode == DedupMode::User { 0 } else { files.len() as u64 });
    for shard in 0..2 {
        let (into, before) = (directory_of(&fs, ShardId(shard)).await, total(&bed, stats::CHUNK_WRITTEN_BYTES).await);
        let (prefix, include, exclude) = ("set/".into(), Vec::new(), Vec::new());
        let (gid, mode, sealed, as_user) = (100, 0o440, false, None);
        run(TaskSpec::Import { fs: fs.id(), into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude })
            .await;
        run(TaskSpec::Recall { fs: fs.id(), root: into, range: None }).await;
        until("the hints are published", SOON, async || hints(&fs).await == expected_hints).await;
        sent.push(total(&bed, stats::CHUNK_WRITTEN_BYTES).await - before);
        dirs.push(into);
    }
    run(TaskSpec::Evict { fs: fs.id(), root: dirs[0], tier, range: None }).await;
    std::fs::remove_dir_all(cold.join("set")).unwrap();
    for (name, data) in &files {
        assert!(read(&fs, dirs[1], name).await == data, "{name}");
    }
    assert!(mode != DedupMode::User || hints(&fs).await == 0);
    bed.assert_sound().await;
    sent
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_keeps_the_sharing_of_two_borrowers() {
    const FILES: u32 = 60;
    let bed = Testbed::start(Plan::THREE).await;
    set_mode(&bed, DedupMode::Filesystem).await;
    let fs = bed.mount_delegating("writer").await;
    let mut dirs = Vec::new();
    for shard in 1..=3 {
        dirs.push(directory_of(&fs, ShardId(shard)).await);
    }
    let content = |n| pattern(40 << 10, n);
    // Each copy has every sixth file, so it uses little of each stripe.
    for (dir, step) in dirs.iter().zip([1, 6, 6]) {
        for n in (0..FILES).step_by(step) {
            write(&fs, *dir, &n.to_string(), &[(None, &content(n))]).await;
        }
        fs.sync_all().await.unwrap();
    }
    assert_eq!(fs.cluster().dedup_totals(fs.id()).await.unwrap().saved_bytes, 20 * (40 << 10));
    for n in 0..FILES {
        fs.unlink(&ROOT, dirs[0], n.to_string().as_bytes()).await.unwrap();
    }
    fs.sync_all().await.unwrap();
    until("the shared files are compacted", SOON, async || total(&bed, stats::MOVED_BYTES).await > 0).await;
    for name in (0..FILES).step_by(6).map(|n| n.to_string()) {
        let mut places = Vec::new();
        for dir in &dirs[1..] {
            assert!(read(&fs, *dir, &name).await == content(name.parse().unwrap()), "file {name}");
            let ino = fs.lookup(&ROOT, *dir, name.as_bytes()).await.unwrap().ino;
            places.push(fs.mover().extents_of(ino, forebay_types::ByteRange::new(0, 1)).await.unwrap().1);
        }
        assert_eq!(places[0], places[1], "file {name}");
    }
}
