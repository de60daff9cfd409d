//! Every read of an imported object is compared with the hashes of its manifest, its store or an earlier read.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_s3_server::Mock;
use forebay_testbed::directories::{directory, make};
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, Testbed};
use forebay_tier::exports::{MANIFEST, MARKER};
use forebay_tier::manifest::Manifest;
use forebay_tier::origin::{self, Origin};
use forebay_tier::share::BYTES_MAX;
use forebay_types::{Attr, ByteRange, Cred, Errno, FsId, InodeId, TierId};
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterReply, TierCredentials};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::{Conflict, Progress, TaskSpec, TaskState, TierError};
use forebay_wire::tier::{DONORS_XATTR, Donor};

const ROOT: Cred = Cred::ROOT;
const LARGE: usize = BYTES_MAX as usize + 9_000_001;

fn name(size: usize) -> String {
    format!("f{size}")
}

fn content(size: usize) -> Bytes {
    pattern(size, size as u32)
}

/// A cluster whose tier has an export in `out/`, with a file of each size.
struct World {
    _bed: Testbed,
    fs: Filesystem,
    tier: TierId,
    cold: PathBuf,
}

impl World {
    async fn new(sizes: &[usize]) -> Self {
        let bed = Testbed::start(Plan::THREE).await;
        let ((tier, cold), fs) = (bed.attach_cold().await, bed.mount("tester").await);
        std::fs::create_dir(cold.join("set")).unwrap();
        sizes.iter().for_each(|size| std::fs::write(cold.join("set").join(name(*size)), content(*size)).unwrap());
        let world = Self { _bed: bed, fs, tier, cold };
        let source = world.import("source", "set/", false).await;
        assert_eq!(world.export(source, "out").await.state, TaskState::Done);
        world
    }

    /// A cluster whose tier is an empty bucket.
    async fn with_bucket() -> (Mock, Self) {
        let (mock, world) = (Mock::start(1), Self::new(&[]).await);
        let attach = AttachTier {
            fs: FILESYSTEM.into(),
            name: "bucket".into(),
            url: "s3://b".into(),
            endpoint: mock.endpoints[0].clone(),
            region: String::new(),
            credentials: TierCredentials { access_key: "dummy".into(), secret_key: "dummy".into() },
        };
        let reply = world.fs.cluster().administer(AdminRequest::AttachTier(attach)).await;
        let Ok(ClusterReply::Tier { tier, .. }) = reply else { panic!("{reply:?}") };
        (mock, Self { tier, ..world })
    }

    async fn export(&self, root: InodeId, prefix: &str) -> Progress {
        self.export_with(root, prefix, Conflict::Fail).await
    }

    async fn export_with(&self, root: InodeId, prefix: &str, conflict: Conflict) -> Progress {
        let (fs, tier) = (self.fs.id(), self.tier);
        let (prefix, manifest, marker, label) = (prefix.into(), MANIFEST.into(), MARKER.into(), "test".into());
        let as_user = None;
        self.run(TaskSpec::Export { fs, root, tier, prefix, as_user, conflict, manifest, marker, label }).await
    }

    async fn run(&self, spec: TaskSpec) -> Progress {
        let mut last = None;
        let keep = |progress: &Progress| last = Some(progress.clone());
        match self.fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, keep).await {
            Err(ClientError::Tier(error)) => Progress { state: TaskState::Failed(error), ..last.unwrap() },
            ended => ended.unwrap(),
        }
    }

    async fn import(&self, name: &str, prefix: &str, sealed: bool) -> InodeId {
        let (fs, tier, into) = (self.fs.id(), self.tier, directory(&self.fs, name.as_bytes()).await);
        let (prefix, uid, gid, mode, as_user, include, exclude) = (prefix.into(), 0, 0, 0o644, None, vec![], vec![]);
        let import = TaskSpec::Import { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude };
        assert_eq!(self.run(import).await.state, TaskState::Done);
        into
    }

    async fn recall(&self, root: InodeId, range: Option<ByteRange>) -> Progress {
        self.run(TaskSpec::Recall { fs: self.fs.id(), root, range }).await
    }

    async fn attr(&self, dir: InodeId, size: usize) -> Attr {
        self.fs.lookup(&ROOT, dir, name(size).as_bytes()).await.unwrap()
    }

    async fn evict(&self, root: InodeId) {
        let ended = self.run(TaskSpec::Evict { fs: self.fs.id(), root, range: None, tier: self.tier }).await;
        assert_eq!((ended.state, ended.moved_bytes), (TaskState::Done, 0));
    }

    async fn snapshot(&self, name: &str) -> FsId {
        self.fs.cluster().create_snapshot(self.fs.id(), name).await.unwrap().id
    }

    /// Reads a page of a file, live or in a snapshot.
    async fn page(&self, snapshot: Option<FsId>, ino: InodeId, at: usize) -> Result<Vec<u8>, ClientError> {
        if let Some(id) = snapshot {
            return Ok(self.fs.snapshot(id).read(ino, at as u64, 4096).await?.concat());
        }
        self.fs.open(&ROOT, ino, true, false).await.unwrap();
        Ok(self.fs.read(ino, at as u64, 4096).await?.to_vec())
    }

    fn flip(&self, size: usize, at: usize) {
        self.flip_in("out", size, at);
    }

    /// Inverts one byte of an object and keeps its modification time. A second call repairs the object.
    fn flip_in(&self, prefix: &str, size: usize, at: usize) {
        let path = self.cold.join(prefix).join(name(size));
        let (file, mut byte) = (std::fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
        let modified = file.metadata().unwrap().modified().unwrap();
        file.read_exact_at(&mut byte, at as u64).unwrap();
        file.write_all_at(&[!byte[0]], at as u64).unwrap();
        file.set_modified(modified).unwrap();
    }

    async fn assert_hot_and_right(&self, dir: InodeId, size: usize) {
        let attr = self.attr(dir, size).await;
        assert_eq!(attr.cold_bytes, 0, "{size}");
        self.fs.open(&ROOT, attr.ino, true, false).await.unwrap();
        assert!(self.fs.read_all(attr.ino, 128 << 20).await.unwrap() == content(size), "{size}");
    }
}

#[track_caller]
fn assert_damaged(ended: &Progress) {
    assert!(matches!(&ended.state, TaskState::Failed(TierError::Damaged { .. })), "{ended:?}");
}

#[track_caller]
fn assert_refused(read: Result<Vec<u8>, ClientError>) {
    let read = read.map(|data| data.len());
    assert!(matches!(&read, Err(ClientError::Tier(TierError::Damaged { .. }))), "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_objects_stay_cold_until_they_are_repaired() {
    let (damaged, sound) = ([5000, 20_000, 300_000, 9_000_000, LARGE], [0, 5001, 5002, 20_001, 20_002, 9_000_001]);
    let world = World::new(&[&damaged[..], &sound].concat()).await;
    damaged.iter().for_each(|size| world.flip(*size, size / 3));
    let dir = world.import("input", "out/", true).await;

    for _ in 0..2 {
        let ended = world.recall(dir, None).await;
        assert_damaged(&ended);
        assert_eq!(ended.done_files, sound.len() as u64);
        for size in damaged {
            assert_ne!(world.attr(dir, size).await.cold_bytes, 0);
        }
    }
    assert_damaged(&world.recall(world.attr(dir, LARGE).await.ino, Some(ByteRange::new(LARGE as u64 / 3, 1))).await);

    damaged.iter().for_each(|size| world.flip(*size, size / 3));
    let ended = world.recall(dir, None).await;
    assert_eq!((ended.state, ended.done_files, ended.done_bytes), (TaskState::Done, ended.files, ended.bytes));
    for size in damaged.into_iter().chain(sound) {
        world.assert_hot_and_right(dir, size).await;
    }

    // The hash outlasts an eviction. The last part of a file is checked like the others.
    let dir = world.import("again", "out/", true).await;
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    let large = world.attr(dir, LARGE).await;
    let record = world.fs.getxattr(&ROOT, large.ino, origin::XATTR.as_bytes()).await.unwrap();
    assert!(Origin::decode(&record).unwrap().holds_for(&large), "eviction would have to compare the data");
    world.evict(dir).await;
    for size in [9_000_000, LARGE] {
        world.flip(size, size - 1);
        assert_damaged(&world.recall(world.attr(dir, size).await.ino, None).await);
        assert_ne!(world.attr(dir, size).await.cold_bytes, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_part_of_a_file_a_snapshot_or_a_clone_has_a_wrong_byte() {
    let sizes = [5000, 20_000_000];
    let world = World::new(&sizes).await;
    let path = world.cold.join("out").join(MANIFEST);
    for release in ["this", "earlier"] {
        let mut files = Vec::new();
        for size in sizes {
            // The manifest is above this source.
            let dir = world.import(&format!("{release}{size}"), &format!("out/{}", name(size)), false).await;
            files.push((size, world.attr(dir, size).await.ino));
        }
        let snapshot = world.snapshot(release).await;
        world.fs.cluster().clone_snapshot(snapshot, release).await.unwrap();
        let clone = Filesystem::mount(world.fs.cluster(), release, "tester").await.unwrap();
        for (size, ino) in files {
            world.flip(size, 1000);
            assert_refused(world.page(None, ino, 0).await);
            assert_refused(world.page(Some(snapshot), ino, 0).await);
            clone.open(&ROOT, ino, true, false).await.unwrap();
            assert_refused(clone.read(ino, 0, 4096).await.map(Vec::from));
            let at = size - 4096;
            if size > 1 << 20 && release == "this" {
                assert!(world.page(Some(snapshot), ino, at).await.unwrap() == content(size)[at..], "another block");
            }
            world.flip(size, 1000);
            for view in [Some(snapshot), None] {
                assert!(world.page(view, ino, at).await.unwrap() == content(size)[at..]);
            }
            if size > 1 << 20 {
                world.flip(size, 1000);
                assert_refused(world.page(Some(snapshot), ino, 0).await);
                assert_refused(world.page(None, ino, 0).await);
                world.flip(size, 1000);
            }
        }
        // Earlier releases wrote one hash for a whole file.
        let mut manifest = Manifest::decode(&std::fs::read(&path).unwrap()).unwrap();
        manifest.files.iter_mut().for_each(|file| file.blocks.clear());
        std::fs::write(&path, manifest.encode()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_without_a_manifest_must_keep_the_bytes_of_its_first_read() {
    let (recalled, read) = ([5000, 20_001, 20_002, 300_000, 9_000_000, LARGE], 20_000_000);
    let world = World::new(&[]).await;
    let sizes = [&recalled[..], &[read]].concat();
    sizes.iter().for_each(|size| std::fs::write(world.cold.join("set").join(name(*size)), content(*size)).unwrap());
    let dir = world.import("input", "set/", false).await;
    let before = world.snapshot("before").await;
    for at in [read - 1, 0] {
        world.page(None, world.attr(dir, read).await.ino, at).await.unwrap();
    }
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    // This copy is never evicted.
    let hot = world.import("hot", "set/f300000", false).await;
    let (hot, unread) = (world.attr(hot, 300_000).await.ino, world.snapshot("unread").await);
    world.page(None, hot, 0).await.unwrap();
    world.evict(dir).await;
    for size in sizes {
        world.flip_in("set", size, 1000);
        for view in [None, Some(before)] {
            assert_refused(world.page(view, world.attr(dir, size).await.ino, 0).await);
        }
    }
    assert_refused(world.page(Some(unread), hot, 0).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stores_checksum_is_checked_and_a_verified_object_survives_a_new_etag() {
    let (mock, world) = World::with_bucket().await;
    // The CRC-32 of that many zeros. Like Amazon's, this store sends it only when asked, and only for a whole object.
    for (size, crc) in [(5000, "2OUOqA=="), (20_000_000, "I/VT/Q==")] {
        mock.quirk(move |request, bucket| {
            let mut response = bucket.answer(&request);
            if request.header("x-amz-checksum-mode") == "ENABLED" && response.body.len() == size {
                response.headers.insert("x-amz-checksum-crc32".into(), crc.into());
            }
            response
        });
        let key = format!("set/{}", name(size));
        let set_byte = |byte| mock.state().bucket.objects.get_mut(&key).unwrap().data[1000] = byte;
        mock.put(&key, &"\0".repeat(size));
        let dir = world.import(&name(size), &key, false).await;
        let (ino, snapshot) = (world.attr(dir, size).await.ino, world.snapshot(&name(size)).await);
        set_byte(1);
        assert_refused(world.page(Some(snapshot), ino, 0).await);
        assert_refused(world.page(None, ino, 0).await);
        assert_damaged(&world.recall(dir, None).await);
        set_byte(0);
        assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
        set_byte(1);
        assert_refused(world.page(Some(snapshot), ino, 0).await);
        set_byte(0);
        world.evict(dir).await;

        mock.put(&key, &"\u{1}".repeat(size));
        let changed = world.page(None, ino, 0).await.map(|data| data.len());
        assert!(matches!(changed, Err(ClientError::Tier(TierError::Changed { .. }))), "{changed:?}");
        mock.put(&key, &"\0".repeat(size));
        for view in [Some(snapshot), None] {
            assert!(world.page(view, ino, 0).await.unwrap() == [0; 4096]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_users_write_is_no_damage_and_survives_damage() {
    let size = 9_000_000;
    let world = World::new(&[size]).await;
    let dir = world.import("input", "out/", false).await;
    let ino = world.attr(dir, size).await.ino;
    world.fs.open(&ROOT, ino, true, true).await.unwrap();
    world.fs.write(ino, 1000, Bytes::from_static(b"mine")).await.unwrap();
    world.fs.fsync(ino).await.unwrap();
    let mut wanted = content(size).to_vec();
    wanted[1000..1004].copy_from_slice(b"mine");

    world.flip(size, 2000);
    assert_damaged(&world.recall(dir, None).await);
    world.flip(size, 2000);
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    assert!(world.fs.read_all(ino, 128 << 20).await.unwrap() == wanted);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recalls_of_ranges_do_not_make_a_damaged_file_hot() {
    let world = World::new(&[9_000_000, LARGE]).await;
    // Several recalls at once, and one that is spread over the hosts.
    for (size, ranges) in [(9_000_000, 4), (LARGE, 1)] {
        let dir = world.import(&name(size), &format!("out/{}", name(size)), true).await;
        let (ino, end) = (world.attr(dir, size).await.ino, size as u64 - 4096);
        assert_eq!(world.recall(ino, Some(ByteRange::new(end, 4096))).await.state, TaskState::Done);
        world.flip(size, 100);
        let range = |n: u64| ByteRange::between(end * n / ranges, end * (n + 1) / ranges);
        let ended = futures::future::join_all((0..ranges).map(|n| world.recall(ino, Some(range(n))))).await;
        assert_damaged(ended.iter().find(|it| it.state != TaskState::Done).expect("a recall fails"));
        assert_damaged(&world.recall(dir, None).await);
        world.flip(size, 100);
        assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
        world.assert_hot_and_right(dir, size).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_does_not_end_the_check() {
    let sizes = [300_000, LARGE];
    let world = World::new(&sizes).await;
    let dir = world.import("input", "out/", false).await;
    for size in sizes {
        let ino = world.attr(dir, size).await.ino;
        world.fs.open(&ROOT, ino, true, true).await.unwrap();
        world.fs.write(ino, size as u64, Bytes::from_static(b"more")).await.unwrap();
        world.fs.fsync(ino).await.unwrap();
        world.flip(size, 100);
        assert_damaged(&world.recall(ino, None).await);
        world.flip(size, 100);
        let ended = world.recall(ino, None).await;
        assert_eq!((ended.state, ended.done_bytes), (TaskState::Done, size as u64 + 4));
        assert!(world.fs.read_all(ino, 128 << 20).await.unwrap() == [&content(size)[..], b"more"].concat());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_evicted_append_does_not_end_the_check() {
    let sizes = [300_000, 9_000_000];
    let world = World::new(&sizes).await;
    let dir = world.import("input", "out/", false).await;
    for size in sizes {
        let (ino, more) = (world.attr(dir, size).await.ino, content(100_000));
        world.fs.open(&ROOT, ino, true, true).await.unwrap();
        world.fs.write(ino, size as u64, more.clone()).await.unwrap();
        world.fs.fsync(ino).await.unwrap();
        let evict = TaskSpec::Evict { fs: world.fs.id(), root: ino, range: None, tier: world.tier };
        assert_eq!(world.run(evict).await.state, TaskState::Done);
        assert_eq!(world.attr(dir, size).await.cold_bytes, size as u64 + 100_000);
        world.flip(size, 100);
        assert_damaged(&world.recall(ino, None).await);
        world.flip(size, 100);
        assert_eq!(world.recall(ino, None).await.state, TaskState::Done);
        assert!(world.fs.read_all(ino, 128 << 20).await.unwrap() == [content(size), more].concat());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unchecked_data_is_neither_shared_nor_exported() {
    let size = 2_000_000;
    let world = World::new(&[size]).await;
    let dir = world.import("input", "out/", false).await;
    let other = world.import("other", "out/", false).await;
    let (from, to) = (world.attr(dir, size).await.ino, world.attr(other, size).await.ino);
    for ino in [from, to] {
        world.fs.open(&ROOT, ino, true, true).await.unwrap();
    }
    let copy = || world.fs.copy_range(from, ByteRange::new(0, size as u64), (to, 0), false);
    assert!(matches!(copy().await, Err(ClientError::Posix(Errno::CrossDevice))));

    world.flip(size, 100);
    assert_damaged(&world.export(dir, "again").await);
    assert!(!world.cold.join("again").join(name(size)).exists());
    world.flip(size, 100);
    assert_eq!(world.export(dir, "again").await.state, TaskState::Done);
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    assert_eq!(copy().await.unwrap(), size as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hot_copy_that_was_not_checked_is_not_shared() {
    let size = 300_000;
    let world = World::new(&[size]).await;
    world.flip(size, 100);
    let (manifest, aside) = (world.cold.join("out").join(MANIFEST), world.cold.join("aside"));
    std::fs::rename(&manifest, &aside).unwrap();
    let root = world.import("unchecked", "out/", true).await;
    assert_eq!(world.recall(root, None).await.state, TaskState::Done);
    std::fs::rename(&aside, &manifest).unwrap();

    let dir = world.import("checked", "out/", true).await;
    let donors = serde_json::to_vec(&[Donor { root, prefix: "out".into() }]).unwrap();
    world.fs.setxattr(&ROOT, dir, DONORS_XATTR.as_bytes(), &donors, XattrWhen::Always).await.unwrap();
    assert_damaged(&world.recall(dir, None).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_saves_an_object_with_a_new_etag_only_for_files_with_hashes() {
    let size = 2_000_000;
    let world = World::new(&[size]).await;
    let (hashed, plain) = (world.import("hashed", "out/", false).await, world.import("plain", "set/", false).await);
    world.flip_in("set", size, 1000);
    for prefix in ["out", "set"] {
        let file = std::fs::File::options().write(true).open(world.cold.join(prefix).join(name(size))).unwrap();
        file.set_modified(std::time::SystemTime::now() + std::time::Duration::from_secs(5)).unwrap();
        // The second export must not save the first one's data in the place of the copy.
        for byte in [1, 2] {
            let results = directory(&world.fs, format!("{prefix}{byte}").as_bytes()).await;
            make(&world.fs, results, &name(size), vec![byte; size].into()).await;
            assert_eq!(world.export_with(results, prefix, Conflict::Overwrite).await.state, TaskState::Done);
        }
    }
    let collect = TaskSpec::Collect { fs: world.fs.id(), dry_run: false, legacy: false };
    assert_eq!(world.run(collect).await.state, TaskState::Done);
    assert_eq!(world.recall(hashed, None).await.state, TaskState::Done);
    world.assert_hot_and_right(hashed, size).await;
    let ended = world.recall(plain, None).await;
    assert!(matches!(ended.state, TaskState::Failed(TierError::Changed { .. })), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eviction_uploads_a_file_whose_source_is_damaged() {
    let sizes = [5000, 9_000_000];
    let world = World::new(&sizes).await;
    let dir = world.import("input", "set/", false).await;
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    sizes.iter().for_each(|size| world.flip_in("set", *size, size - 1));
    let evict = TaskSpec::Evict { fs: world.fs.id(), root: dir, range: None, tier: world.tier };
    assert_eq!(world.run(evict).await.state, TaskState::Done);
    assert_eq!(world.recall(dir, None).await.state, TaskState::Done);
    for size in sizes {
        world.assert_hot_and_right(dir, size).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_delivery_is_verified_and_an_edit_of_the_original_is_accepted() {
    let size = 5000;
    let world = World::new(&[size]).await;
    let copied = std::process::Command::new("cp").args(["-r", "out", "copy"]).current_dir(&world.cold).status();
    assert!(copied.unwrap().success());
    world.flip_in("copy", size, 100);
    for (into, source) in [("whole", "copy/"), ("single", "copy/f5000")] {
        assert_damaged(&world.recall(world.import(into, source, false).await, None).await);
    }
    std::fs::rename(world.cold.join("out"), world.cold.join("moved")).unwrap();
    std::fs::write(world.cold.join("moved").join(name(size)), vec![1; size]).unwrap();
    assert_eq!(world.recall(world.import("edited", "moved/", false).await, None).await.state, TaskState::Done);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etag_counts_as_an_md5_unless_the_stores_other_objects_show_otherwise() {
    let (mock, world) = World::with_bucket().await;
    let put = |key: String, data: &str| {
        mock.put(&key, data);
        // The MD5 of "123456789".
        let etag = "\"25f9e794323b453885f5181f1b624d0b\"";
        mock.state().bucket.objects.get_mut(&key).unwrap().headers.insert("etag".into(), etag.into());
    };
    // Alone, and then beside a sound object and other damaged ones.
    put("md5/damaged".into(), "123456788");
    assert_damaged(&world.recall(world.import("alone", "md5/", false).await, None).await);
    for (name, data) in [("a", "123456787"), ("b", "123456786"), ("sound", "123456789")] {
        put(format!("md5/{name}"), data);
    }
    let ended = world.recall(world.import("beside", "md5/", false).await, None).await;
    assert_damaged(&ended);
    assert_eq!(ended.done_files, 1);

    // The same data, uploaded as "1234" and "56789".
    mock.quirk(|request, bucket| {
        let mut response = bucket.answer(&request);
        if let Some(number) = request.query.get("partNumber") {
            response.body.truncate(if number == "1" { 4 } else { 5 });
            response.headers.insert("x-amz-mp-parts-count".into(), "2".into());
        }
        response
    });
    for (key, data) in [("parts/damaged", "123456788"), ("parts/sound", "123456789")] {
        mock.put(key, data);
        let etag = "\"d8399932ce6023ac3365f50fbbcde132-2\"";
        mock.state().bucket.objects.get_mut(key).unwrap().headers.insert("etag".into(), etag.into());
    }
    let ended = world.recall(world.import("parts", "parts/", false).await, None).await;
    assert_damaged(&ended);
    assert_eq!(ended.done_files, 1);

    let sizes = [5000, 5001, 20_000_000];
    sizes.iter().for_each(|size| put(format!("opaque/{}", name(*size)), &"\0".repeat(*size)));
    let dir = world.import("opaque", "opaque/", false).await;
    for size in sizes.into_iter().rev() {
        assert!(world.page(None, world.attr(dir, size).await.ino, 0).await.unwrap() == [0; 4096]);
    }
}
