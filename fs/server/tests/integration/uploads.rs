//! Uploads of snapshots to a directory tier, and their download on another cluster.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_mover::uploads::Repository;
use forebay_object::Tier;
use forebay_testbed::{Plan, Testbed};
use forebay_tier::evict::blocks::Encoder;
use forebay_tier::upload::{DOWNLOAD_XATTR, DOWNLOADED, Locator, Marker};
use forebay_types::{Cred, FsId, Geometry, InodeId, TierId, Timestamp, Uuid};
use forebay_wire::meta::{NewNode, SetAttr, SetTime, XattrWhen};
use forebay_wire::store::StoreSettings;
use forebay_wire::tier::{Progress, TaskSpec, TierError};

const ROOT: Cred = Cred::ROOT;
const FILES: u8 = 40;

async fn run(fs: &Filesystem, spec: TaskSpec) -> Result<Progress, TierError> {
    match fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await {
        Err(ClientError::Tier(error)) => Err(error),
        ended => Ok(ended.unwrap()),
    }
}

async fn write(fs: &Filesystem, dir: InodeId, name: &str, offset: u64, data: Vec<u8>) -> InodeId {
    let ino = fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o640, false).await.unwrap().attr.ino;
    fs.open(&ROOT, ino, true, true).await.unwrap();
    fs.write(ino, offset, data.into()).await.unwrap();
    fs.fsync(ino).await.unwrap();
    fs.release(ino).await.unwrap();
    ino
}

async fn read(fs: &Filesystem, path: &str) -> Bytes {
    let ino = fs.resolve(&ROOT, path).await.unwrap().ino;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    let data = fs.read_all(ino, 64 << 20).await.unwrap();
    fs.release(ino).await.unwrap();
    data
}

/// The objects below a directory, without the tier's identity.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_none_or(|extension| extension != "id"));
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn largest_below(dir: &Path) -> PathBuf {
    files_below(dir).into_iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}

/// A cluster whose directory `d` has small files and a sparse one.
struct Source {
    _bed: Testbed,
    fs: Filesystem,
    dir: InodeId,
    tier: TierId,
    cold: PathBuf,
}

impl Source {
    async fn new() -> Self {
        let bed = Testbed::start(Plan::THREE).await;
        let ((tier, cold), fs) = (bed.attach_cold().await, bed.mount("tester").await);
        let dir = fs.make_dirs(&ROOT, "d", 0o751).await.unwrap().ino;
        for n in 0..FILES {
            write(&fs, dir, &n.to_string(), 0, vec![n; 20_000]).await;
        }
        write(&fs, dir, "sparse", 3 << 20, vec![7; 2 << 20]).await;
        Self { _bed: bed, fs, dir, tier, cold }
    }

    async fn snapshot(&self, name: &str) -> (FsId, Repository) {
        let id = self.fs.cluster().create_snapshot(self.fs.id(), name).await.unwrap().id;
        let (url, cluster) =
            (format!("file://{}", self.cold.display()), self.fs.cluster().map().await.unwrap().cluster);
        let tier = Tier::open_with(&url, &StoreSettings::default(), None).unwrap();
        (id, Repository::new(tier, Locator::new(&url, cluster, self.fs.id(), id)))
    }

    /// Returns the bytes sent.
    async fn upload(&self, snapshot: FsId) -> u64 {
        let done = run(&self.fs, TaskSpec::Upload { fs: self.fs.id(), snapshot, tier: self.tier }).await.unwrap();
        assert_eq!((done.done_files, done.done_bytes), (done.files, done.bytes));
        done.moved_bytes
    }

    /// Leaves the marker of an interrupted upload.
    fn mark(&self, upload: &Repository, run: Uuid) {
        let (key, marker) = (upload.locator().marker_key(), Marker::encode(run));
        let path = self.cold.join(&key);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, Encoder::new(&key, marker.len() as u64).encode(&marker)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incremental_upload_outlives_its_base_and_downloads_on_another_cluster() {
    let source = Source::new().await;
    let (fs, dir) = (&source.fs, source.dir);
    let (id, first) = source.snapshot("first").await;
    let all = source.upload(id).await;

    let changed = write(fs, dir, "0", 0, vec![200; 20_000]).await;
    fs.unlink(&ROOT, dir, b"1").await.unwrap();
    fs.link(&ROOT, changed, InodeId::ROOT, b"again").await.unwrap();
    fs.create(&ROOT, dir, b"link", NewNode::Symlink("0".into()), 0o777, false).await.unwrap();
    fs.setxattr(&ROOT, changed, b"user.note", b"\xff\0", XattrWhen::Always).await.unwrap();
    fs.set(&ROOT, changed, SetAttr { uid: Some(7), gid: Some(8), ..SetAttr::default() }).await.unwrap();
    let mtime = Some(SetTime::At(Timestamp { secs: 9, nanos: 10 }));
    fs.set(&ROOT, changed, SetAttr { mode: Some(0o4750), mtime, ..SetAttr::default() }).await.unwrap();
    let (id, second) = source.snapshot("second").await;
    let sent = source.upload(id).await;
    assert!(sent > 20_000 && sent < all / 20, "{sent} of {all}");
    assert_eq!(source.upload(id).await, 0);
    assert!(first.delete().await.unwrap().existed);

    let bed = Testbed::start(Plan { shards: 2, geometry: Geometry { data: 1, parity: 1 }, ..Plan::THREE }).await;
    let (tier, new) = (bed.attach_cold_at(&source.cold).await, bed.mount("other").await);
    let download = TaskSpec::Download { fs: new.id(), tier, manifest: second.locator().manifest_key() };

    // A missing pack is named, and its files become readable when it is back.
    let (pack, aside) = (largest_below(&source.cold), source.cold.join("aside"));
    std::fs::rename(&pack, &aside).unwrap();
    let error = run(&new, download.clone()).await.unwrap_err();
    assert!(matches!(&error, TierError::Missing { url } if url.ends_with(pack.to_str().unwrap())), "{error}");
    std::fs::rename(&aside, &pack).unwrap();
    assert_eq!(run(&new, download).await.unwrap().done_files, u64::from(FILES) + 1);

    for path in ["d", "again", "d/2", "d/link", "d/sparse"] {
        let (was, is) = (fs.resolve(&ROOT, path).await.unwrap(), new.resolve(&ROOT, path).await.unwrap());
        assert_eq!(
            (is.kind, is.mode, is.uid, is.gid, is.nlink, is.mtime),
            (was.kind, was.mode, was.uid, was.gid, was.nlink, was.mtime),
            "{path}"
        );
    }
    assert_eq!(new.resolve(&ROOT, "d/sparse").await.unwrap().cold_bytes, 2 << 20);
    assert!(new.resolve(&ROOT, "d/1").await.is_err());
    let again = new.resolve(&ROOT, "again").await.unwrap().ino;
    assert_eq!(new.getxattr(&ROOT, again, b"user.note").await.unwrap().to_vec(), b"\xff\0".to_vec());
    for path in ["again", "d/2", "d/39", "d/sparse"] {
        assert!(read(&new, path).await == read(fs, path).await, "{path}");
    }

    let into_used = TaskSpec::Download { fs: fs.id(), tier: source.tier, manifest: second.locator().manifest_key() };
    assert!(matches!(run(fs, into_used).await, Err(TierError::Invalid { .. })));
    second.delete().await.unwrap();
    assert_eq!(files_below(&source.cold), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_upload_resumes_and_no_deletion_takes_its_objects() {
    let source = Source::new().await;
    let (id, upload) = source.snapshot("only").await;
    let run_id = Uuid([5; 16]);
    source.mark(&upload, run_id);
    let all = source.upload(id).await;
    let objects = files_below(&source.cold).len();

    // This is the state after a crash just before the manifest.
    std::fs::remove_file(source.cold.join(upload.locator().manifest_key())).unwrap();
    source.mark(&upload, run_id);
    let other = upload.with_number(999).delete().await.unwrap();
    assert!(other.objects == 0 && other.blocked_by.contains(&upload.locator().number), "{other:?}");
    assert!(source.upload(id).await < all / 100);
    assert_eq!(files_below(&source.cold).len(), objects);

    // A later upload does not build on a truncated pack.
    std::fs::File::options().write(true).open(largest_below(&source.cold)).unwrap().set_len(1000).unwrap();
    let (id, _) = source.snapshot("later").await;
    assert!(source.upload(id).await > all / 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_is_deleted_just_before_its_commit_fails_and_leaves_no_manifest() {
    let source = Source::new().await;
    let (id, upload) = source.snapshot("only").await;
    source.upload(id).await;
    let manifest = upload.manifest().await.unwrap();

    // A missing marker alone does not mean a deletion.
    std::fs::remove_file(source.cold.join(upload.locator().manifest_key())).unwrap();
    assert!(upload.commit(&manifest).await.unwrap() > 0);

    assert!(upload.delete().await.unwrap().existed);
    let error = upload.commit(&manifest).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{} was deleted during its upload", upload.locator())), "{error}");
    assert_eq!(files_below(&source.cold), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_a_download_stops_when_another_task_has_finished_it() {
    let source = Source::new().await;
    let deep = ["x"; 500].join("/");
    source.fs.make_dirs(&ROOT, &deep, 0o755).await.unwrap();
    let (id, upload) = source.snapshot("only").await;
    source.upload(id).await;

    let bed = Testbed::start(Plan::THREE).await;
    let (tier, new) = (bed.attach_cold_at(&source.cold).await, bed.mount("other").await);
    let (manifest, name) = (upload.locator().manifest_key(), DOWNLOAD_XATTR.as_bytes());
    let complete = format!("{manifest}{DOWNLOADED}");
    let finish_first = async {
        while new.getxattr(&ROOT, InodeId::ROOT, name).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        new.setxattr(&ROOT, InodeId::ROOT, name, complete.as_bytes(), XattrWhen::Always).await.unwrap();
    };
    let download = async { run(&new, TaskSpec::Download { fs: new.id(), tier, manifest }).await.unwrap() };
    tokio::join!(download, finish_first);
    assert!(new.resolve(&ROOT, "d/0").await.is_err(), "it created files after the root was open to users");
}
