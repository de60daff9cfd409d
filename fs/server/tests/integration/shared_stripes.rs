//! Recall puts small files into shared stripes, and keeps its guarantees for each file.

use std::collections::BTreeSet;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem, SmallFile};
use forebay_net::call_cluster;
use forebay_testbed::directories::{directory, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, InodeId, LifetimeClass, Owner, StripeId, TierId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::frame::Service;
use forebay_wire::stats;
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierError};

const ROOT: Cred = Cred::ROOT;
const BYTES: usize = 100 << 10;
const OWNER: u32 = 1000;

/// A cluster with one imported directory of cold files, named by number.
struct World {
    bed: Testbed,
    fs: Filesystem,
    tier: TierId,
    cold: PathBuf,
    dir: InodeId,
}

fn name(n: u32) -> String {
    format!("f{n:03}")
}

fn content(n: u32) -> Bytes {
    pattern(BYTES, n)
}

impl World {
    async fn new(plan: Plan, files: u32) -> Self {
        let bed = Testbed::start(plan).await;
        let (tier, cold) = bed.attach_cold().await;
        let (fs, cold) = (bed.mount("tester").await, cold.join("set"));
        std::fs::create_dir(&cold).unwrap();
        (0..files).for_each(|n| std::fs::write(cold.join(name(n)), content(n)).unwrap());
        let world = Self { dir: directory(&fs, b"data").await, bed, fs, tier, cold };
        world.run(world.import()).await.unwrap();
        world
    }

    fn import(&self) -> TaskSpec {
        TaskSpec::Import {
            fs: self.fs.id(),
            into: self.dir,
            tier: self.tier,
            prefix: "set/".into(),
            uid: OWNER,
            gid: 100,
            mode: 0o440,
            sealed: false,
            as_user: None,
            include: Vec::new(),
            exclude: Vec::new(),
        }
    }

    fn recall(&self, root: InodeId) -> TaskSpec {
        TaskSpec::Recall { fs: self.fs.id(), root, range: None }
    }

    async fn run(&self, spec: TaskSpec) -> Result<Progress, ClientError> {
        self.fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await
    }

    async fn look(&self, n: u32) -> (Attr, Vec<Extent>) {
        let ino = self.fs.lookup(&ROOT, self.dir, name(n).as_bytes()).await.unwrap().ino;
        self.fs.mover().extents_of(ino, ByteRange::new(0, BYTES as u64)).await.unwrap()
    }

    async fn overwrite(&self, n: u32) {
        let ino = self.look(n).await.0.ino;
        self.fs.open(&ROOT, ino, true, true).await.unwrap();
        self.fs.write(ino, 10, Bytes::from_static(b"changed")).await.unwrap();
        self.fs.fsync(ino).await.unwrap();
        self.fs.release(ino).await.unwrap();
    }

    /// Returns the stripes that these hot files are in, and the number of chunks that they touch.
    async fn placement(&self, files: impl Iterator<Item = u32>) -> (BTreeSet<StripeId>, u32) {
        let (mut stripes, mut chunks) = (BTreeSet::new(), 0);
        for n in files {
            for extent in self.look(n).await.1 {
                let at = extent.location.stripe().expect("the file is hot");
                stripes.insert(at.stripe);
                chunks += (at.offset + extent.range.len as u32 - 1) / at.chunk_bytes - at.offset / at.chunk_bytes + 1;
            }
        }
        (stripes, chunks)
    }

    /// Returns the number of chunk requests that the hosts have received from clients.
    async fn chunk_requests(&self) -> u64 {
        let mut requests = 0;
        for address in self.bed.addresses() {
            let reply = call_cluster(&self.fs.cluster().peer(address), &ClusterRequest::HostStats, TIMEOUT).await;
            let Ok(ClusterReply::HostStats(host)) = reply else { panic!("{reply:?}") };
            requests += host.get(stats::requests(Service::Chunk)[0]);
        }
        requests
    }

    /// Reads and compares files in a scattered order with a new client. Returns its chunk requests.
    async fn read_scattered(&self, files: u32) -> u64 {
        let (reader, before) = (self.bed.mount("reader").await, self.chunk_requests().await);
        for n in (0..files).map(|n| n * 37 % files) {
            assert!(read(&reader, self.dir, &name(n)).await == content(n), "file {n}");
        }
        reader.unmount().await.unwrap();
        self.chunk_requests().await - before
    }
}

fn overwritten(n: u32) -> Bytes {
    [&content(n)[..10], b"changed", &content(n)[17..]].concat().into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recalled_small_file_costs_one_request_and_evicts_cleanly() {
    const FILES: u32 = 76;
    let total = u64::from(FILES) * BYTES as u64;
    let world = World::new(Plan::SIX, FILES).await;
    let done = world.run(world.recall(world.dir)).await.unwrap();
    assert_eq!((done.done_files, done.done_bytes, done.moved_bytes), (FILES.into(), total, total));
    let (stripes, chunks) = world.placement(0..FILES).await;
    assert_eq!((stripes.len() as u32, chunks), (FILES.div_ceil(8), FILES));
    // A busy machine can add hedged reads to a pass, but cannot save a request.
    let few_requests = async || world.read_scattered(FILES).await * 10 <= u64::from(FILES) * 12;
    until("a pass takes at most 1.2 requests per file", TIMEOUT, few_requests).await;
    assert_eq!(world.fs.quota().usage(&[Owner::User(OWNER)]).await.unwrap()[0].0.bytes, total);
    assert_eq!(world.run(world.recall(world.dir)).await.unwrap().moved_bytes, 0);
    world.run(world.import()).await.expect("each file is still known as its object's");

    let evict = |root| TaskSpec::Evict { fs: world.fs.id(), root, range: None, tier: world.tier };
    let first = world.look(0).await.0.ino;
    assert_eq!(world.run(evict(first)).await.unwrap().moved_bytes, 0, "its object still has the data");
    world.run(world.recall(first)).await.unwrap();
    assert_eq!(world.placement(0..1).await.1, 4, "a file that is recalled alone has a stripe of its own");
    world.read_scattered(8).await;
    world.bed.assert_sound().await;
    assert_eq!(world.run(evict(world.dir)).await.unwrap().moved_bytes, 0);
    assert_eq!(world.fs.quota().usage(&[Owner::User(OWNER)]).await.unwrap()[0].0.bytes, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_objects_do_not_block_the_rest_of_a_batch() {
    const FILES: u32 = 12;
    let world = World::new(Plan::THREE, FILES).await;
    let (changed, missing, unreachable) = (1, 5, 8);
    let (object, aside) = (world.cold.join(name(unreachable)), world.cold.with_file_name("aside"));
    std::fs::write(world.cold.join(name(changed)), pattern(BYTES + 1, 99)).unwrap();
    std::fs::remove_file(world.cold.join(name(missing))).unwrap();
    std::fs::rename(&object, &aside).unwrap();
    // Opening a socket fails with an error that the tier treats as transient.
    drop(UnixListener::bind(&object).unwrap());

    let (id, cluster) = (Cluster::new_task_id().unwrap(), world.fs.cluster());
    let mut progress = cluster.start_task(id, world.recall(world.dir)).await.unwrap();
    while progress.done_files < u64::from(FILES) - 3 || !matches!(progress.state, TaskState::Retrying(_)) {
        assert!(matches!(progress.state, TaskState::Running | TaskState::Retrying(_)), "{progress:?}");
        progress = cluster.poll_task(id, progress.version).await.unwrap();
    }
    progress = cluster.cancel_task(id).await.unwrap();
    while progress.state != TaskState::Cancelled {
        progress = cluster.poll_task(id, progress.version).await.unwrap();
    }
    assert_eq!(progress.moved_bytes, u64::from(FILES - 3) * BYTES as u64);

    std::fs::rename(&aside, &object).unwrap();
    let error = world.run(world.recall(world.dir)).await.unwrap_err();
    assert!(matches!(error, ClientError::Tier(TierError::Changed { .. } | TierError::Missing { .. })), "{error}");
    for n in 0..FILES {
        let stays_cold = n == changed || n == missing;
        assert_eq!(world.look(n).await.0.cold_bytes, if stays_cold { BYTES as u64 } else { 0 }, "file {n}");
        assert!(stays_cold || read(&world.fs, world.dir, &name(n)).await == content(n), "file {n}");
    }
    world.bed.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_during_a_recall_are_not_lost() {
    const FILES: u32 = 24;
    let world = World::new(Plan::THREE, FILES).await;
    world.fs.link(&ROOT, world.look(FILES - 1).await.0.ino, world.dir, b"second-name").await.unwrap();
    let (is_written, removed) = (|n: &u32| n.is_multiple_of(5), 7);
    let change = async {
        world.fs.unlink(&ROOT, world.dir, name(removed).as_bytes()).await.unwrap();
        for n in (0..FILES).filter(is_written) {
            world.overwrite(n).await;
        }
    };
    let (recalled, ()) = tokio::join!(world.run(world.recall(world.dir)), change);
    recalled.unwrap();
    let reader = world.bed.mount("reader").await;
    for n in (0..FILES).filter(|n| *n != removed) {
        assert_eq!(world.look(n).await.0.cold_bytes, 0, "file {n}");
        let expected = if is_written(&n) { overwritten(n) } else { content(n) };
        assert!(read(&reader, world.dir, &name(n)).await == expected, "file {n}");
    }
    world.bed.assert_sound().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exchange_all_is_atomic_and_may_span_stripes() {
    const FILES: u32 = 9;
    let mut world = World::new(Plan::THREE, FILES).await;
    let mut files = Vec::new();
    for n in 0..FILES {
        let (attr, expect) = world.look(n).await;
        files.push(SmallFile { ino: attr.ino, expect, data: content(n), xattr: None });
    }
    world.overwrite(FILES - 1).await;
    let refused = world.fs.mover().exchange_all(LifetimeClass::Dataset, &files).await;
    assert!(matches!(refused, Err(ClientError::Posix(Errno::Again))), "{refused:?}");
    assert_eq!(world.look(0).await.0.cold_bytes, BYTES as u64);

    files.pop();
    world.fs.mover().exchange_all(LifetimeClass::Dataset, &files).await.unwrap();
    assert_eq!(world.placement(0..FILES - 1).await.0.len(), 2);
    world.bed.assert_sound().await;
    world.bed.kill(0);
    let reader = world.bed.mount("reader").await;
    for n in 0..FILES - 1 {
        assert!(read(&reader, world.dir, &name(n)).await == content(n), "file {n} without a host");
    }
}
