//! Evicted objects: their checksums, packing and collection, and the policy's choice of files.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_testbed::{Corruption, Disk, Plan, Testbed, until};
use forebay_tier::evict::key;
use forebay_tier::evict::policy::{self, Policy};
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, Location, ObjectRef, SessionId, TierId, Uuid};
use forebay_wire::meta::{NewContent, NewNode, XattrWhen};
use forebay_wire::tier::{Progress, TaskSpec, TierError};

const ROOT: Cred = Cred::ROOT;
const MIB: usize = 1 << 20;
const SOON: Duration = Duration::from_secs(60);

struct World {
    bed: Testbed,
    cold: PathBuf,
    fs: Filesystem,
    tier: TierId,
}

/// Bytes that do not compress.
fn noise(len: usize, seed: u64) -> Bytes {
    let mut state = seed * 2 + 1;
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()[0]
    };
    (0..len).map(next).collect::<Vec<u8>>().into()
}

/// The objects below a directory, without the tier's identity.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_none_or(|extension| extension != "id"));
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

impl World {
    async fn new() -> Self {
        let bed = Testbed::start(Plan::THREE).await;
        let (tier, cold) = bed.attach_cold().await;
        let fs = bed.mount("tester").await;
        Self { bed, cold, fs, tier }
    }

    async fn run(&self, spec: TaskSpec) -> Result<Progress, TierError> {
        match self.fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await {
            Err(ClientError::Tier(error)) => Err(error),
            ended => Ok(ended.unwrap()),
        }
    }

    async fn evict(&self, root: InodeId) -> Result<Progress, TierError> {
        self.run(TaskSpec::Evict { fs: self.fs.id(), root, range: None, tier: self.tier }).await
    }

    async fn recall(&self, root: InodeId, range: Option<ByteRange>) -> Result<Progress, TierError> {
        self.run(TaskSpec::Recall { fs: self.fs.id(), root, range }).await
    }

    /// Returns the number of objects deleted.
    async fn collect(&self, dry_run: bool, legacy: bool) -> u64 {
        self.run(TaskSpec::Collect { fs: self.fs.id(), dry_run, legacy }).await.unwrap().done_files
    }

    async fn directory(&self, path: &str) -> InodeId {
        self.fs.make_dirs(&ROOT, path, 0o755).await.unwrap().ino
    }

    async fn write(&self, dir: InodeId, name: &str, data: &Bytes) -> InodeId {
        let ino = self.fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o600, false).await.unwrap().attr.ino;
        self.fs.open(&ROOT, ino, true, true).await.unwrap();
        self.fs.write(ino, 0, data.clone()).await.unwrap();
        self.fs.fsync(ino).await.unwrap();
        self.fs.release(ino).await.unwrap();
        ino
    }

    async fn read(&self, ino: InodeId) -> Bytes {
        self.fs.open(&ROOT, ino, true, true).await.unwrap();
        let data = self.fs.read_all(ino, 64 << 20).await.unwrap();
        self.fs.release(ino).await.unwrap();
        data
    }

    async fn is_cold(&self, ino: InodeId) -> bool {
        self.fs.getattr(ino).await.unwrap().cold_bytes > 0
    }

    fn objects(&self) -> Vec<PathBuf> {
        files_below(&self.cold)
    }

    fn put(&self, key: &str, data: &[u8]) -> PathBuf {
        let path = self.cold.join(key);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, data).unwrap();
        path
    }

    async fn set_policy(&self, move_after_s: Option<u64>) {
        let policy = Policy {
            tier: Some(self.tier),
            warm_after_s: None,
            move_after_s,
            min_size_bytes: 10,
            watermarks: None,
            paths: Vec::new(),
        };
        let value = serde_json::to_vec(&policy).unwrap();
        self.fs.setxattr(&ROOT, self.fs.root(), policy::XATTR.as_bytes(), &value, XattrWhen::Always).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_files_share_a_private_object_whose_damage_fails_only_what_it_hits() {
    let world = World::new().await;
    let mut files = Vec::new();
    for (n, size) in [1, 5000, 16 << 10, 100_000, 300_000, 3 * MIB].into_iter().cycle().take(11).enumerate() {
        let data = noise(size, n as u64);
        files.push((world.write(world.directory(&format!("d/{}", n % 4)).await, &n.to_string(), &data).await, data));
    }
    let (dir, large) = (world.directory("d").await, files[5].0);
    world.fs.link(&ROOT, files[3].0, dir, b"second name").await.unwrap();
    let total: u64 = files.iter().map(|(_, data)| data.len() as u64).sum();
    assert_eq!(world.evict(dir).await.unwrap().moved_bytes, total);
    let [pack] = &world.objects()[..] else { panic!("{:?}", world.objects()) };
    for path in pack.ancestors().take(4) {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }

    // Damage the middle of the largest file. The new ETag must neither hide it nor fail the rest.
    let needle = &files[5].1[2 * MIB..];
    let stored = std::fs::read(pack).unwrap();
    let find = |skip: usize| stored.windows(8).position(|window| window == &needle[skip..skip + 8]);
    let at = find(0).or_else(|| find(8)).unwrap();
    std::fs::File::options().write(true).open(pack).unwrap().write_all_at(&[!stored[at]], at as u64).unwrap();
    world.recall(large, Some(ByteRange::new(12_345, 100_000))).await.unwrap();
    for range in [Some(ByteRange::new(2 * MIB as u64 - 9, 20)), None] {
        let error = world.recall(large, range).await.unwrap_err();
        assert!(matches!(&error, TierError::Verify { url, .. } if url.ends_with(pack.to_str().unwrap())), "{error}");
    }
    assert!(matches!(world.recall(dir, None).await, Err(TierError::Verify { .. })));
    for (ino, _) in &files {
        assert_eq!(world.is_cold(*ino).await, *ino == large);
    }
    std::fs::write(pack, stored).unwrap();
    for (ino, data) in &files {
        assert!(world.read(*ino).await == *data, "{ino}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_stays_hot_if_the_tier_corrupts_it() {
    let (disk, bed) = (Disk::mount(), Testbed::start(Plan::THREE).await);
    let tier = bed.attach_cold_at(disk.path()).await;
    let fs = bed.mount("tester").await;
    let world = World { bed, cold: disk.path().to_owned(), fs, tier };
    let ino = world.write(world.fs.root(), "f", &[b"rots", &noise(50_000, 1)[..]].concat().into()).await;
    for how in [Corruption::Flip, Corruption::Cut] {
        disk.spoil(b"rots", how);
        let error = world.evict(ino).await.unwrap_err();
        assert!(matches!(error, TierError::Verify { .. }) && !world.is_cold(ino).await, "{how:?}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collector_keeps_what_copies_and_unlinked_open_files_reference() {
    let world = World::new().await;
    let (root, data) = (world.fs.root(), noise(2 * MIB, 1));
    let mut inodes = Vec::new();
    for name in ["removed", "recalled", "copied", "open"] {
        inodes.push(world.write(root, name, &data).await);
        world.evict(inodes[inodes.len() - 1]).await.unwrap();
    }
    let [_, recalled, copied, open] = inodes[..] else { unreachable!() };
    let whole = ByteRange::new(0, data.len() as u64);
    let copy = world.write(root, "copy", &Bytes::new()).await;
    assert_eq!(world.fs.copy_range(copied, whole, (copy, 0), false).await.unwrap(), whole.len);
    let mut elsewhere = root;
    for n in 0.. {
        elsewhere = world.directory(&format!("d{n}")).await;
        if elsewhere.shard() != root.shard() {
            break;
        }
    }
    let far = world.write(elsewhere, "copy", &Bytes::new()).await;
    let refused = world.fs.copy_range(copied, whole, (far, 0), false).await;
    assert!(matches!(refused, Err(ClientError::Posix(Errno::CrossDevice))), "{refused:?}");
    assert_eq!((world.collect(false, false).await, world.objects().len()), (0, 4));

    // A recalled file must not go back to its old object, which a collector may be about to delete.
    world.recall(recalled, None).await.unwrap();
    assert_eq!(world.evict(recalled).await.unwrap().moved_bytes, whole.len);
    world.fs.open(&ROOT, open, true, true).await.unwrap();
    for name in ["removed", "copied", "open"] {
        world.fs.unlink(&ROOT, root, name.as_bytes()).await.unwrap();
    }
    // A new leader keeps removed files until all sessions have had time to report their open ones.
    until("two objects are garbage", 2 * SOON, async || world.collect(true, false).await == 2).await;
    assert_eq!(world.objects().len(), 5);
    assert_eq!((world.collect(false, false).await, world.objects().len()), (2, 3));
    assert!(world.fs.read_all(open, 64 << 20).await.unwrap() == data);
    assert!(world.read(copy).await == data && world.read(recalled).await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collector_keeps_objects_in_flight_and_those_of_others() {
    let world = World::new().await;
    let (id, cluster) = (world.fs.id(), world.fs.cluster().map().await.unwrap().cluster);
    let (ours, writer) = (key::directory(cluster, id), world.bed.mount("an eviction").await);
    let object = |directory: &str, session| world.put(&key::new(directory, session, Uuid([7; 16])), b"data");
    let in_flight = object(&ours, writer.session());
    let legacy = |n: u32| format!("{}/9/1-0-{n:016x}", key::legacy_directory(id));
    let others = [
        object(&key::directory(Uuid([1; 16]), id), writer.session()),
        object(&format!("{ours}0"), writer.session()),
        object(&ours, SessionId(1 << 40)),
        world.put(&format!("{ours}/07/notes"), b"data"),
        world.put(&legacy(1), b"plain data"),
    ];
    let unreferenced_legacy = world.put(&legacy(2), b"data");
    let url = format!("file://{}", world.cold.display());
    let store = forebay_object::Tier::open(&url, "", "", &Default::default()).unwrap();
    let etag = store.head(&legacy(1)).await.unwrap().etag;
    let location = Location::Object(ObjectRef { tier: world.tier, key: legacy(1), etag, object_bytes: 10, offset: 0 });
    let (extents, mtime) = (vec![Extent { range: ByteRange::new(0, 10), location }], Default::default());
    let content = NewContent { uid: 0, gid: 0, mtime, size: 10, sealed: false, extents };
    let old = world.fs.mover().import(world.fs.root(), b"old", 0o644, content).await.unwrap().attr.ino;

    assert_eq!(world.collect(false, false).await, 0);
    writer.abandon().await;
    assert_eq!(world.collect(false, false).await, 1);
    assert!(!in_flight.exists() && unreferenced_legacy.exists());
    assert_eq!(world.collect(false, true).await, 1);
    assert!(!unreferenced_legacy.exists() && others.iter().all(|path| path.exists()));
    assert_eq!(world.read(old).await, "plain data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_spares_held_open_and_recently_used_files() {
    let world = World::new().await;
    let (dir, data) = (world.directory("data").await, noise(100_000, 1));
    let mut spared = vec![world.write(dir, "tiny", &noise(9, 1)).await];
    for path in ["job/7", ".forebay/datasets/x", "held/below"] {
        let ino = world.write(world.directory(path).await, "f", &data).await;
        world.fs.link(&ROOT, ino, dir, ino.to_string().as_bytes()).await.unwrap();
        spared.extend([ino, world.write(world.directory(path).await, "g", &data).await]);
    }
    spared.extend([world.write(dir, "held", &data).await, world.write(dir, "open", &data).await]);
    for held in [world.directory("held").await, spared[7]] {
        world.fs.setxattr(&ROOT, held, b"trusted.forebay.hold.7", b"1", XattrWhen::Always).await.unwrap();
    }
    world.fs.open(&ROOT, spared[8], true, false).await.unwrap();
    // The spared files are the coldest.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let fetched = world.directory("fetched").await;
    let mut by_age = vec![world.write(fetched, "f", &data).await];
    for name in ["read", "oldest", "newer"] {
        by_age.push(world.write(dir, name, &data).await);
        let ino = by_age[by_age.len() - 1];
        world.fs.link(&ROOT, ino, dir, ino.to_string().as_bytes()).await.unwrap();
    }
    let [in_fetched, read, oldest, newer] = by_age[..] else { unreachable!() };
    world.set_policy(None).await;
    // Idle times are whole seconds, and a close is recorded up to a second late.
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.fs.setxattr(&ROOT, newer, b"user.changed", b"1", XattrWhen::Always).await.unwrap();
    world.read(read).await;
    world.recall(fetched, None).await.unwrap();

    let apply = async |free_bytes| world.run(TaskSpec::ApplyPolicy { fs: world.fs.id(), free_bytes }).await.unwrap();
    assert_eq!(apply(0).await.files, 0);
    assert_eq!(apply(1).await.done_files, 1);
    assert!(world.is_cold(oldest).await);
    world.set_policy(Some(1)).await;
    for ino in [in_fetched, read, newer] {
        until("an unused file is evicted", SOON, async || world.is_cold(ino).await).await;
    }
    apply(u64::MAX).await;
    for ino in spared {
        assert!(!world.is_cold(ino).await, "{ino}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_file_is_recalled_into_narrow_stripes_while_a_host_is_down() {
    let mut world = World::new().await;
    let data = noise(8 * MIB, 1);
    let ino = world.write(InodeId::ROOT, "large", &data).await;
    world.evict(ino).await.unwrap();
    world.bed.kill(2);
    let is_narrow = |status: &forebay_wire::cluster::ClusterStatus| {
        status.map.groups.iter().any(|group| group.writable && group.geometry.data == 1)
    };
    world.bed.wait_status("new stripes are narrower", SOON, is_narrow).await;
    world.recall(ino, None).await.unwrap();
    assert!(!world.is_cold(ino).await && world.read(ino).await == data);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_shrinks_the_tier_beside_a_collector_and_keeps_snapshots_and_clones() {
    let world = World::new().await;
    let (fs, mut files) = (&world.fs, Vec::new());
    let dirs = [world.directory("a").await, world.directory("b").await];
    for n in 0..200 {
        let (dir, data) = (dirs[n % 2], noise(20_000 + n, n as u64));
        files.push((dir, world.write(dir, &n.to_string(), &data).await, data));
    }
    for dir in dirs {
        world.evict(dir).await.unwrap();
    }
    for (n, (dir, ..)) in files.iter().enumerate().filter(|(n, _)| n % 20 > 1) {
        fs.unlink(&ROOT, *dir, n.to_string().as_bytes()).await.unwrap();
    }
    let kept = || files.iter().enumerate().filter(|(n, _)| n % 20 <= 1).map(|(_, file)| file);
    let live_bytes = async || fs.mover().object_uses(0).await.unwrap().0.iter().map(|it| it.live_bytes()).sum::<u64>();
    let kept_bytes: u64 = kept().map(|(.., data)| data.len() as u64).sum();
    until("the removed files are gone", SOON, async || live_bytes().await == kept_bytes).await;
    let snapshot = fs.cluster().create_snapshot(fs.id(), "before").await.unwrap().id;
    fs.cluster().clone_snapshot(snapshot, "clone").await.unwrap();
    fs.unlink(&ROOT, dirs[0], b"0").await.unwrap();
    let reader = fs.snapshot(snapshot);
    let check_snapshot = async || {
        for (_, ino, data) in kept() {
            assert!(reader.read(*ino, 0, 1 << 20).await.unwrap().concat() == *data, "{ino}");
        }
    };
    check_snapshot().await;
    let stored_bytes = || world.objects().iter().filter_map(|it| Some(it.metadata().ok()?.len())).sum::<u64>();
    let before = stored_bytes();

    let compact = async |dry_run| world.run(TaskSpec::CompactEvicted { fs: fs.id(), dry_run }).await.unwrap();
    assert_eq!((compact(true).await.bytes, stored_bytes()), (kept_bytes, before));
    let (done, _) = tokio::join!(compact(false), world.collect(false, false));
    assert_eq!((done.done_files, done.done_bytes), (2, kept_bytes));
    world.collect(false, false).await;
    assert!(stored_bytes() < before / 5 && world.objects().len() == 1, "{} of {before}", stored_bytes());
    assert_eq!(compact(false).await.files, 0);

    check_snapshot().await;
    let clone = Filesystem::mount(fs.cluster(), "clone", "reader").await.unwrap();
    for (at, (_, ino, data)) in kept().enumerate() {
        assert!(clone.read_all(*ino, 1 << 20).await.unwrap() == *data, "the clone's {ino}");
        assert!(at == 0 || (world.is_cold(*ino).await && world.read(*ino).await == *data), "{ino}");
    }
    assert_eq!(fs.checker().run(false, |_| {}).await.unwrap().findings, []);
}
