//! Tests the stager's filesystem interface against a complete in-process cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_stager::core::{InputLink, NodeMark, OutputFiles, ScratchDir, ViewSpec};
use forebay_stager::forebay_fs::ForebayFs;
use forebay_stager::fs::{FsError, Located, StagingFs};
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed};
use forebay_types::{Attr, Cred, Errno, InodeId, TierId, Uuid};
use forebay_wire::cluster::ClusterRequest;
use forebay_wire::meta::NewNode;
use forebay_wire::tier::{TierError, TierUser};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
const SET: Uuid = Uuid([5; 16]);
const STAGER: &str = "stagerd@hpc1";

struct World {
    bed: Testbed,
    cold: PathBuf,
    fs: Filesystem,
}

impl World {
    async fn new() -> Self {
        let bed = Testbed::start(Plan::THREE).await;
        let (_, cold) = bed.attach_cold().await;
        std::fs::create_dir(cold.join("set")).unwrap();
        let fs = bed.mount("tester").await;
        Self { bed, cold, fs }
    }

    async fn stager(&self) -> Arc<ForebayFs> {
        self.connect(FILESYSTEM, STAGER).await.unwrap()
    }

    async fn connect(&self, name: &str, client: &str) -> Result<Arc<ForebayFs>, ClientError> {
        ForebayFs::connect(self.bed.addresses().to_vec(), self.bed.key().clone(), name, client).await
    }

    async fn attr(&self, path: &str) -> Attr {
        self.fs.resolve(&ROOT, path).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    async fn content(&self, path: &str) -> String {
        let ino = self.attr(path).await.ino;
        self.fs.open(&ROOT, ino, true, false).await.unwrap();
        let content = self.fs.read_all(ino, 1 << 20).await.unwrap();
        self.fs.release(ino).await.unwrap();
        String::from_utf8(content.to_vec()).unwrap()
    }

    async fn holds(&self) -> Vec<String> {
        let set = self.attr(&format!("/.forebay/datasets/{SET}")).await.ino;
        let names = self.fs.listxattr(&ROOT, set).await.unwrap();
        let names = names.iter().map(|name| String::from_utf8_lossy(name).into_owned());
        let (frozen, holds): (Vec<_>, Vec<_>) = names.partition(|name| name == forebay_types::frozen::XATTR);
        assert_eq!(frozen.len(), 1, "the dataset stays frozen whatever its holds are");
        holds
    }
}

fn view(file: Option<&str>) -> ViewSpec {
    ViewSpec {
        job: 7,
        restart: 0,
        submit_s: 100,
        uid: 2001,
        gid: 2002,
        scratch: vec![ScratchDir { name: "work".into(), capacity_bytes: Some(1 << 30) }],
        inputs: vec![InputLink::to_dataset("set", SET, file)],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreating_a_view_keeps_its_contents() {
    let world = World::new().await;
    let stager = world.stager().await;
    let inode = stager.ensure_dataset(SET, 2001, 2002).await.unwrap();
    assert_eq!(stager.ensure_dataset(SET, 2001, 2002).await.unwrap(), inode, "made once");
    stager.create_view(&view(None)).await.unwrap();
    let work = world.attr("/job/7/work").await;
    assert_eq!((work.uid, work.gid, work.mode), (2001, 2002, 0o700));
    let control = world.attr("/job/7/.forebay").await;
    assert_eq!((control.uid, control.mode), (0, 0o755));
    let set = world.attr(&format!("/.forebay/datasets/{SET}")).await;
    assert_eq!((set.ino, set.uid, set.mode), (inode, 2001, 0o500));
    world.fs.create(&ROOT, work.ino, b"kept", NewNode::File, 0o600, true).await.unwrap();
    // A second attempt, whose input is a single object.
    stager.create_view(&view(Some("data.tar"))).await.unwrap();
    world.attr("/job/7/work/kept").await;
    let link = world.attr("/job/7/in/set").await.ino;
    let target = format!("../../../.forebay/datasets/{SET}/data.tar");
    assert_eq!(world.fs.readlink(&ROOT, link).await.unwrap(), target.as_bytes());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn view_is_moved_aside_for_a_reused_job_id() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.create_view(&view(None)).await.unwrap();
    let work = world.attr("/job/7/work").await.ino;
    world.fs.create(&ROOT, work, b"kept", NewNode::File, 0o600, true).await.unwrap();
    for _ in 0..2 {
        stager.move_view(7, "7.1700000000").await.unwrap();
    }
    stager.create_view(&view(None)).await.unwrap();
    let kept = world.attr("/job/7.1700000000/work/kept").await.ino;
    assert_eq!(stager.resolve("7.1700000000", "work/kept").await.unwrap(), Some(kept));
    assert_eq!(stager.resolve("7", "work/kept").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_marks_and_control_files_are_idempotent() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.drop_hold(SET, forebay_stager::fs::Holder::Jobs).await.unwrap();
    let missing = stager.set_hold(SET).await.unwrap_err();
    assert!(matches!(missing, FsError::Namespace { errno: Errno::NoEntry, .. }), "{missing}");
    stager.ensure_dataset(SET, 2001, 2002).await.unwrap();
    for _ in 0..2 {
        stager.set_hold(SET).await.unwrap();
    }
    assert_eq!(world.holds().await, ["trusted.forebay.hold.jobs"]);
    for _ in 0..2 {
        stager.drop_hold(SET, forebay_stager::fs::Holder::Jobs).await.unwrap();
    }
    assert_eq!(world.holds().await, [] as [&str; 0]);
    stager.create_view(&view(None)).await.unwrap();
    for text in ["first", "second"] {
        stager.write_control(7, "attach.json", text.as_bytes()).await.unwrap();
        assert_eq!(world.content("/job/7/.forebay/attach.json").await, text);
    }
    assert_eq!(stager.nodes(7, 1).await.unwrap(), []);
    let marks = world.fs.make_dirs(&ROOT, "/job/7/.forebay/nodes/1", 0o755).await.unwrap().ino;
    for mark in ["n1.attached", "n2.attached", "n2.detached", "noise"] {
        world.fs.create(&ROOT, marks, mark.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let mark = |node: &str, detached| NodeMark { node: node.into(), detached };
    assert_eq!(stager.nodes(7, 1).await.unwrap(), [mark("n1", false), mark("n2", true)]);
    // Attempt 1 was started again (`1.1`), and attempt 10 must not be mistaken for it.
    for (marks, node) in [("1.1", "n2"), ("1.1", "n3"), ("10", "n4")] {
        let marks = world.fs.make_dirs(&ROOT, &format!("/job/7/.forebay/nodes/{marks}"), 0o755).await.unwrap().ino;
        let attached = format!("{node}.attached");
        world.fs.create(&ROOT, marks, attached.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
    }
    let nodes = stager.nodes(7, 1).await.unwrap();
    assert_eq!(nodes, [mark("n1", false), mark("n2", false), mark("n3", false)]);
    let reports = [
        ("1", "n1", r#"{"bytes":{"fuse_bytes":1},"unused":{"rdma":"no device"}}"#),
        ("1", "n2", r#"{"bytes":{"fuse_bytes":2,"later_path_bytes":9}}"#),
        ("1", "n3", r#"{"bytes":{"fuse_b"#),
        ("10", "n4", r#"{"bytes":{"fuse_bytes":4}}"#),
    ];
    for (marks, node, json) in reports {
        let (marks, name) = (world.attr(&format!("/job/7/.forebay/nodes/{marks}")).await.ino, format!("{node}.paths"));
        let file = world.fs.create(&ROOT, marks, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr.ino;
        world.fs.write(file, 0, json.into()).await.unwrap();
        world.fs.fsync(file).await.unwrap();
    }
    let paths = stager.paths("7").await.unwrap();
    let sums: Vec<_> = paths.iter().map(|(marks, sum)| (marks.as_str(), sum.bytes.fuse_bytes)).collect();
    assert_eq!((sums, paths["1"].unused["rdma"].as_str()), (vec![("1", 3), ("10", 4)], "no device"));
    assert!(stager.paths("8").await.unwrap().is_empty());
    world.fs.make_dirs(&ROOT, "/job/7/.forebay/nodes/1/n5.paths", 0o755).await.unwrap();
    assert!(stager.paths("7").await.is_err(), "a report that cannot be read may tell of lost work");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resolve_does_not_follow_user_symlinks() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.create_view(&view(None)).await.unwrap();
    let work = world.attr("/job/7/work").await.ino;
    let results = world.fs.mkdir(&ROOT, work, b"results", 0o700).await.unwrap().ino;
    let away = NewNode::Symlink(bytes::Bytes::from_static(b"/job"));
    world.fs.create(&ROOT, work, b"away", away, 0o777, true).await.unwrap();
    assert_eq!(stager.resolve("7", "work/results").await.unwrap(), Some(results));
    assert_eq!(stager.resolve("7", "work/none").await.unwrap(), None);
    assert_eq!(stager.resolve("7", "work/away/7").await.unwrap(), None, "a link of the user's leads nowhere");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sources_are_located_and_probed() {
    let world = World::new().await;
    let stager = world.stager().await;
    let root = format!("file://{}", world.cold.display());
    std::fs::write(world.cold.join("set/f"), "12345").unwrap();
    let at = stager.locate(&format!("{root}/set/")).await.unwrap().unwrap();
    assert_eq!((at.tier, at.prefix.as_str()), (TierId(1), "set/"));
    assert_eq!(stager.locate(&format!("{root}der/set/")).await.unwrap(), None, "a longer name is another folder");
    let user = || TierUser { uid: 0, gid: 0, groups: Vec::new() };
    let found = stager.probe(&at, user(), false).await.unwrap();
    assert_eq!((found.files, found.bytes, found.file), (1, 5, None));
    let nowhere = Located { prefix: "none/".into(), ..at };
    let missing = stager.probe(&nowhere, user(), false).await.unwrap_err();
    assert!(matches!(missing, FsError::Tier(TierError::Missing { .. })), "{missing}");
    stager.probe(&nowhere, user(), true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_fences_a_killed_stager() {
    let world = World::new().await;
    let killed = world.stager().await;
    killed.ensure_dataset(SET, 2001, 2002).await.unwrap();
    killed.set_hold(SET).await.unwrap();
    let successor = world.stager().await;
    successor.drop_hold(SET, forebay_stager::fs::Holder::Jobs).await.unwrap();
    let late = killed.set_hold(SET).await.unwrap_err();
    assert!(is_ended(&late), "{late}");
    assert_eq!(world.holds().await, [] as [&str; 0]);
}

/// The fence must also reach shards that have not seen the killed stager's session yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fence_reaches_shards_that_never_saw_the_session() {
    let world = World::new().await;
    let killed = world.stager().await;
    let _successor = world.stager().await;
    let late = killed.ensure_dataset(SET, 2001, 2002).await.unwrap_err();
    assert!(is_ended(&late), "{late}");
    assert!(world.fs.resolve(&ROOT, "/.forebay").await.is_err(), "a killed stager's directory is there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_the_cluster_has_ended_is_replaced() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.ensure_dataset(SET, 2001, 2002).await.unwrap();
    let status = world.fs.status().await.unwrap();
    let (own, ..) = status.sessions.iter().find(|(_, client, _, _)| client == STAGER).unwrap();
    world.fs.cluster().ask(&ClusterRequest::CloseSession { session: *own }).await.unwrap();
    let until = Instant::now() + TIMEOUT;
    // Hosts learn of the closed session with the next heartbeat.
    let refused = loop {
        match stager.set_hold(SET).await {
            Ok(()) => assert!(Instant::now() < until, "a session that was ended is still heard"),
            Err(error) => break error,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert!(is_ended(&refused), "{refused}");
    stager.set_hold(SET).await.unwrap();
    let named = world.connect("none", "other").await;
    assert!(matches!(named, Err(ClientError::Cluster(_))), "a wrong name is refused");
}

/// Whether a call was refused because its session has ended.
fn is_ended(error: &FsError) -> bool {
    matches!(error, FsError::Unreachable { reason } if *reason == ClientError::SessionEnded.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn view_that_the_journal_does_not_know_is_moved_aside() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.create_view(&view(None)).await.unwrap();
    let first = world.attr("/job/7/work").await.ino;
    stager.create_view(&ViewSpec { restart: 1, submit_s: 200, ..view(None) }).await.unwrap();
    assert_eq!(stager.resolve("7", "work").await.unwrap(), Some(first), "a requeued job keeps its scratch");
    for _ in 0..2 {
        stager.create_view(&ViewSpec { submit_s: 300, ..view(None) }).await.unwrap();
    }
    assert_eq!(stager.resolve("7.before-300", "work").await.unwrap(), Some(first));
    stager.create_view(&ViewSpec { restart: 1, submit_s: 400, uid: 2003, ..view(None) }).await.unwrap();
    assert_eq!(world.attr("/job/7.before-400/work").await.uid, 2001);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_probed_as_the_user_and_held() {
    let world = World::new().await;
    let (stager, fs) = (world.stager().await, &world.fs);
    let set = fs.make_dirs(&ROOT, "/set", 0o755).await.unwrap().ino;
    let closed = fs.make_dirs(&ROOT, "/set/closed", 0o700).await.unwrap().ino;
    for (dir, name, mode) in [(set, "open", 0o644), (InodeId::ROOT, "secret", 0o600), (closed, "hidden", 0o644)] {
        let file = fs.create(&ROOT, dir, name.as_bytes(), NewNode::File, mode, true).await.unwrap().attr.ino;
        fs.write(file, 0, "12345".into()).await.unwrap();
        fs.fsync(file).await.unwrap();
    }
    fs.create(&ROOT, set, b"link", NewNode::Symlink("open".into()), 0o777, true).await.unwrap();
    let id = fs.cluster().create_snapshot(fs.id(), "monday").await.unwrap().id;
    fs.unlink(&ROOT, set, b"open").await.unwrap();

    let user = |uid| TierUser { uid, gid: uid, groups: Vec::new() };
    for (path, uid, files) in [("set/", 2001, 1), ("set/open", 2001, 1), ("set", 0, 2), ("", 0, 3)] {
        let found = stager.probe_snapshot("monday", path, user(uid)).await.unwrap();
        assert_eq!((found.files, found.bytes, found.snapshot.unwrap().id), (files, 5 * files, id.snapshot_number()));
    }
    for (name, path, expected) in [
        ("tuesday", "set", Errno::Stale),
        ("monday", "absent", Errno::NoEntry),
        ("monday", "secret", Errno::Access),
        ("monday", "set/closed", Errno::Access),
        ("monday", "set/closed/hidden", Errno::Access),
        ("monday", "set/link", Errno::Loop),
    ] {
        let error = stager.probe_snapshot(name, path, user(2001)).await.unwrap_err();
        assert!(matches!(&error, FsError::Namespace { errno, .. } if *errno == expected), "{error}");
    }

    stager.hold_snapshot(id, 7, true).await.unwrap();
    fs.cluster().delete_snapshot(id, false).await.unwrap_err();
    stager.hold_snapshot(id, 7, false).await.unwrap();
    fs.cluster().delete_snapshot(id, false).await.unwrap();
    stager.hold_snapshot(id, 7, false).await.unwrap();
    let error = stager.hold_snapshot(id, 7, true).await.unwrap_err();
    assert!(matches!(error, FsError::Namespace { errno: Errno::Stale, .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_an_output_in_a_workspace_names_a_silent_node_that_has_closed_its_files() {
    let world = World::new().await;
    let stager = world.stager().await;
    stager.create_view(&view(None)).await.unwrap();
    let mut dir = InodeId::ROOT;
    for name in ["above", "run", "results"] {
        dir = world.fs.mkdir(&ROOT, dir, name.as_bytes(), 0o755).await.unwrap().ino;
    }
    world.fs.mkdir(&ROOT, world.attr("/above/run").await.ino, b"other", 0o755).await.unwrap();
    // The node runs only inside its runtime's `block_on`.
    let node = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let write = async {
        let fs = world.bed.mount_delegating("paused").await;
        fs.reopen_ended_sessions("paused").await.unwrap();
        while fs.operations_not_sent() == 0 {
            // Nothing announces the delegation, so the test repeats the create until it stays on the node.
            tokio::time::sleep(Duration::from_millis(20)).await;
            let _ = fs.unlink(&ROOT, dir, b"closed").await;
            fs.create(&ROOT, dir, b"closed", NewNode::File, 0o644, true).await.unwrap();
        }
        fs
    };
    let paused = tokio::task::block_in_place(|| node.block_on(write));
    let wait = async |path: &str| {
        let files = OutputFiles { workspaces: Some("/above".into()), path: path.into(), ..OutputFiles::default() };
        loop {
            // A read outlasts the stager's timeout while the node's lease runs out.
            match stager.trees().await_closed_files("7", &files).await {
                Err(FsError::Unreachable { .. }) => {}
                ended => return ended.map_err(|error| error.to_string()),
            }
        }
    };
    let ended = tokio::join!(wait("run/results"), wait("run/results/closed"), wait("run/other"));
    drop(paused);
    node.shutdown_background();
    for error in [ended.0.unwrap_err(), ended.1.unwrap_err()] {
        assert!(error.contains("node paused"), "{error}");
    }
    ended.2.unwrap();
}
