//! A delivery is whole, or is not used.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_s3_server::{Mock, Request, error};
use forebay_testbed::directories::{directory, make, names};
use forebay_testbed::{FILESYSTEM, Plan, Testbed, until};
use forebay_tier::exports::{MANIFEST, MARKER};
use forebay_types::{Cred, InodeId, TaskId, TierId};
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterError, ClusterReply, TierCredentials};
use forebay_wire::meta::NewNode;
use forebay_wire::tier::{Conflict, Delivery, TaskSpec, TierError, TierUser};

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);

struct World {
    mock: Mock,
    fs: Filesystem,
    tier: TierId,
    bed: Testbed,
}

impl World {
    async fn new() -> Self {
        let (mock, bed) = (Mock::start(1), Testbed::start(Plan::THREE).await);
        let fs = bed.mount("tester").await;
        let attach = AttachTier {
            fs: FILESYSTEM.into(),
            name: "bucket".into(),
            url: "s3://b".into(),
            endpoint: mock.endpoints[0].clone(),
            region: String::new(),
            credentials: TierCredentials { access_key: "dummy".into(), secret_key: "dummy".into() },
        };
        let reply = fs.cluster().administer(AdminRequest::AttachTier(attach)).await;
        let Ok(ClusterReply::Tier { tier, .. }) = reply else { panic!("{reply:?}") };
        Self { mock, fs, tier, bed }
    }

    /// Creates a directory whose files contain its name.
    async fn results(&self, name: &str, files: &[&str]) -> InodeId {
        let dir = directory(&self.fs, name.as_bytes()).await;
        for file in files {
            make(&self.fs, dir, file, Bytes::from(name.to_owned())).await;
        }
        dir
    }

    /// The export of a directory to `out/`, by a job or else by a command.
    fn delivery(&self, view: InodeId, job: Option<u32>, conflict: Conflict) -> TaskSpec {
        TaskSpec::Deliver(Box::new(Delivery {
            fs: self.fs.id(),
            view,
            view_path: String::new(),
            path: "results".into(),
            tier: self.tier,
            prefix: "out/".into(),
            as_user: TierUser { uid: 0, gid: 0, groups: Vec::new() },
            conflict,
            manifest: MANIFEST.into(),
            marker: MARKER.into(),
            label: format!("{job:?}"),
            id: job.map(|job| format!("lab/{job}@100 out 0")).unwrap_or_default(),
            tag: job.map_or(Delivery::COMMAND_TAG.into(), |job| format!("job-{job}")),
            include: Vec::new(),
            exclude: Vec::new(),
        }))
    }

    async fn run_as(&self, task: TaskId, spec: TaskSpec) -> Result<(), TierError> {
        match self.fs.cluster().run_task(task, spec, |_| {}).await {
            Ok(_) => Ok(()),
            Err(ClientError::Tier(error)) => Err(error),
            Err(error) => panic!("{error}"),
        }
    }

    async fn run(&self, spec: TaskSpec) -> Result<(), TierError> {
        self.run_as(Cluster::new_task_id().unwrap(), spec).await
    }

    /// Imports a prefix, and returns the names at its top. The mock dates its objects long ago, so nothing waits.
    async fn staged(&self, prefix: &str, exclude: &[&str]) -> Result<Vec<String>, TierError> {
        let into = directory(&self.fs, Cluster::new_task_id().unwrap().to_string().as_bytes()).await;
        let (fs, tier, prefix, exclude) =
            (self.fs.id(), self.tier, prefix.into(), exclude.iter().map(|it| (*it).into()).collect());
        let (uid, gid, mode, sealed, as_user, include) = (0, 0, 0o644, false, None, Vec::new());
        self.run(TaskSpec::Import { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude })
            .await?;
        let mut all = names(&self.fs, into).await;
        all.sort();
        Ok(all)
    }

    /// A node that has closed a file in `dir` and has not sent it. It runs only inside its runtime's `block_on`.
    fn paused_writer(&self, dir: InodeId) -> (tokio::runtime::Runtime, Filesystem) {
        let node = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let work = async {
            let fs = self.bed.mount_delegating("paused").await;
            fs.reopen_ended_sessions("paused").await.unwrap();
            let is_unsent = async || {
                let _ = fs.unlink(&ROOT, dir, b"closed").await;
                make(&fs, dir, "closed", "data".into()).await;
                fs.operations_not_sent() > 0
            };
            until("the directory is delegated", SOON, is_unsent).await;
            fs
        };
        let paused = tokio::task::block_in_place(|| node.block_on(work));
        (node, paused)
    }

    async fn assert_unfinished(&self, prefix: &str, exclude: &[&str]) {
        let error = self.staged(prefix, exclude).await.unwrap_err().to_string();
        assert!(error.contains("has not finished"), "{prefix}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_the_last_delivery_lacks_are_not_staged() {
    let world = World::new().await;
    let first = world.results("first", &["1", "2", "3", "4"]).await;
    world.run(world.delivery(first, None, Conflict::Fail)).await.unwrap();
    world.fs.unlink(&ROOT, first, b"4").await.unwrap();
    world.run(world.delivery(first, None, Conflict::Fail)).await.unwrap();
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["1", "2", "3"]);

    let second = world.results("second", &["1", "2"]).await;
    world.run(world.delivery(second, Some(7), Conflict::Overwrite)).await.unwrap();
    world.mock.put("out/README", "no delivery has written this");
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["1", "2", "README"]);
    assert_eq!(world.staged("out/", &["*.json"]).await.unwrap(), ["1", "2", "README"]);
    assert!(matches!(world.staged("out/3", &[]).await, Err(TierError::Invalid { .. })));
    assert_eq!(world.staged("out/", &[MANIFEST]).await.unwrap(), ["1", "2", "3", "4", "README"]);

    world.mock.state().bucket.objects.remove("out/2");
    let error = world.staged("out/", &[]).await.unwrap_err().to_string();
    assert!(error.contains("out/2 is missing from its delivery"), "{error}");
    assert_eq!(world.staged("out/", &["2"]).await.unwrap(), ["1", "README"]);

    for (data, source) in [("", "out/"), ("", "out/2"), ("second and more", "out/")] {
        world.mock.put("out/2", data);
        let error = world.staged(source, &[]).await.unwrap_err().to_string();
        assert!(error.contains(&format!("out/2 has {} bytes, and had 6", data.len())), "{error}");
    }
    world.mock.put("out/2", "edited");
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["1", "2", "README"]);

    let empty = world.results("empty", &[]).await;
    world.run(world.delivery(second, Some(8), Conflict::Overwrite)).await.unwrap();
    world.run(world.delivery(empty, Some(9), Conflict::Overwrite)).await.unwrap();
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["1", "2", "README"], "a task of the same array");
    world.mock.state().bucket.objects.retain(|key, _| !key.contains("job-9"));
    world.run(world.delivery(empty, None, Conflict::Overwrite)).await.unwrap();
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["README"]);

    world.mock.state().bucket.objects.get_mut(&format!("out/{MANIFEST}")).unwrap().data.truncate(40);
    for source in ["out/", "out/1"] {
        let error = world.staged(source, &[]).await.unwrap_err().to_string();
        assert!(error.contains("cut short or damaged"), "{error}");
    }
    assert_eq!(world.staged("out/", &[MANIFEST]).await.unwrap(), ["1", "2", "3", "4", "README"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn symlinks_and_directories_that_the_last_delivery_lacks_are_not_staged() {
    let mut world = World::new().await;
    let (bucket, directory_tier) = (world.tier, world.bed.attach_cold().await.0);
    let dir = world.results("results", &["a"]).await;
    for tier in [bucket, directory_tier] {
        world.tier = tier;
        let sub = world.fs.mkdir(&ROOT, dir, b"sub", 0o755).await.unwrap().ino;
        make(&world.fs, sub, "b", "b".into()).await;
        world.fs.mkdir(&ROOT, dir, b"empty", 0o755).await.unwrap();
        world.fs.create(&ROOT, dir, b"link", NewNode::Symlink("a".into()), 0o777, true).await.unwrap();
        world.run(world.delivery(dir, Some(1), Conflict::Overwrite)).await.unwrap();
        assert_eq!(world.staged("out/", &[]).await.unwrap(), ["a", "empty", "link", "sub"]);
        assert!(world.staged("out/empty/", &[]).await.unwrap().is_empty());

        world.fs.unlink(&ROOT, sub, b"b").await.unwrap();
        world.fs.unlink(&ROOT, dir, b"link").await.unwrap();
        for name in ["sub", "empty"] {
            world.fs.rmdir(&ROOT, dir, name.as_bytes()).await.unwrap();
        }
        world.run(world.delivery(dir, Some(2), Conflict::Overwrite)).await.unwrap();
        assert_eq!(world.staged("out/", &[]).await.unwrap(), ["a"]);
        let error = world.staged("out/sub/", &[]).await.unwrap_err().to_string();
        assert!(error.contains("the last delivery there lacks it"), "{error}");
        world.staged("out/empty/", &[]).await.unwrap_err();
        assert_eq!(world.staged("out/sub/", &[MANIFEST]).await.unwrap(), ["b"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_delivery_is_not_staged_until_it_has_finished() {
    let world = World::new().await;
    let dir = world.results("first", &["a", "b"]).await;
    let sub = world.fs.mkdir(&ROOT, dir, b"sub", 0o755).await.unwrap().ino;
    make(&world.fs, sub, "c", "c".into()).await;
    world.mock.put("out/other/d", "d");
    world.mock.quirk(|request, bucket| match (request.method.as_str(), request.key()) {
        ("PUT", "out/b") => error(403, "AccessDenied", ""),
        _ => bucket.answer(&request),
    });
    world.run(world.delivery(dir, Some(1), Conflict::Fail)).await.unwrap_err();
    let first_write =
        world.mock.state().requests.iter().find(|it| it.method == "PUT" && it.key().starts_with("out/")).cloned();
    assert_eq!(first_write.unwrap().key(), format!("out/{MANIFEST}"));
    for prefix in ["", "out/", "out/sub/"] {
        world.assert_unfinished(prefix, &["*.json"]).await;
    }
    assert_eq!(world.staged("out/other/", &[]).await.unwrap(), ["d"]);

    world.mock.quirk(|request, bucket| bucket.answer(&request));
    world.fs.unlink(&ROOT, dir, b"a").await.unwrap();
    world.run(world.delivery(dir, Some(1), Conflict::Fail)).await.unwrap();
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["b", "other", "sub"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_output_at_a_destination_counts_for_a_source_below_it() {
    let world = World::new().await;
    let first = world.results("first", &["a"]).await;
    world.run(world.delivery(first, Some(1), Conflict::Fail)).await.unwrap();
    let second = world.results("second", &[]).await;
    let sub = world.fs.mkdir(&ROOT, second, b"sub", 0o755).await.unwrap().ino;
    for name in ["b", "c"] {
        make(&world.fs, sub, name, "data".into()).await;
    }
    world.mock.quirk(|request, bucket| match (request.method.as_str(), request.key()) {
        ("PUT", "out/sub/c") => error(403, "AccessDenied", ""),
        _ => bucket.answer(&request),
    });
    world.run(world.delivery(second, Some(2), Conflict::Fail)).await.unwrap_err();
    world.assert_unfinished("out/sub/", &[]).await;

    world.mock.quirk(|request, bucket| bucket.answer(&request));
    world.fs.unlink(&ROOT, sub, b"b").await.unwrap();
    world.run(world.delivery(second, Some(2), Conflict::Fail)).await.unwrap();
    assert_eq!(world.staged("out/sub/", &[]).await.unwrap(), ["c"]);
}

/// The other writer's object appears after the last lookup of the key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loser_of_a_race_for_a_large_file_replaces_and_holds_up_nothing() {
    let world = World::new().await;
    let dir = directory(&world.fs, b"results").await;
    make(&world.fs, dir, "model", vec![1; 9 << 20].into()).await;
    world.mock.quirk(|request, bucket| {
        if request.method == "POST" && request.query.contains_key("uploadId") {
            bucket.put("out/model", b"the winner's", &Default::default());
        }
        bucket.answer(&request)
    });
    for _ in 0..2 {
        let lost = world.run(world.delivery(dir, Some(2), Conflict::Fail)).await;
        assert!(matches!(lost, Err(TierError::Exists { .. })), "{lost:?}");
        assert_eq!(world.mock.data("out/model"), b"the winner's");
    }
    assert_eq!(world.staged("out/", &[]).await.unwrap(), ["model"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deliveries_take_turns_in_a_store_that_ignores_conditions() {
    let world = World::new().await;
    world.mock.quirk(|mut request, bucket| {
        request.headers.remove("if-none-match");
        bucket.answer(&request)
    });
    let large = directory(&world.fs, b"large").await;
    make(&world.fs, large, "model", vec![1; 9 << 20].into()).await;
    let small = world.results("small", &["model"]).await;
    world.mock.state().holds_parts = true;
    let first = world.run(world.delivery(large, Some(1), Conflict::Fail));
    let second = async {
        let is_part = |it: &Request| it.query.contains_key("partNumber");
        until("the first uploads", SOON, async || world.mock.count(is_part) > 0).await;
        let release = async {
            let has_begun = |it: &Request| it.method == "PUT" && it.key().ends_with("job-2.json");
            until("the second has begun", SOON, async || world.mock.count(has_begun) > 0).await;
            // Without turns, it writes its file in this time.
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.mock.state().holds_parts = false;
        };
        tokio::join!(world.run(world.delivery(small, Some(2), Conflict::Fail)), release).0
    };
    let ended = tokio::join!(first, second);
    assert!(matches!(ended, (Ok(()), Err(TierError::Exists { .. }))), "{ended:?}");
    assert_eq!(world.mock.data("out/model").len(), 9 << 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_and_an_export_wait_for_a_silent_node_or_name_it() {
    let world = World::new().await;
    let (dir, unrelated) = (world.results("results", &[]).await, world.results("unrelated", &["f"]).await);
    let (node, paused) = world.paused_writer(dir);
    let (cluster, id) = (world.fs.cluster(), world.fs.id());
    let export = || world.run(world.delivery(dir, None, Conflict::Fail));

    let (snapshot, exported) = tokio::join!(cluster.create_snapshot(id, "first"), export());
    for error in [snapshot.unwrap_err().to_string(), exported.unwrap_err().to_string()] {
        assert!(error.contains("node paused"), "{error}");
    }
    assert_eq!(world.mock.count(|it| it.method == "PUT" && it.key().starts_with("out/")), 0);
    world.run(world.delivery(unrelated, Some(1), Conflict::Fail)).await.unwrap();
    assert!(!world.fs.await_unsent("unrelated", &[unrelated], None).await.unwrap());

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = std::thread::spawn(move || drop(node.block_on(stopped)));
    let (snapshot, exported) = tokio::join!(cluster.create_snapshot(id, "second"), export());
    exported.unwrap();
    assert_eq!(world.mock.data("out/closed"), b"data");
    let found = world.fs.snapshot(snapshot.unwrap().id).lookup(&ROOT, dir, b"closed").await.unwrap();
    assert_eq!(found.size, 4);
    drop((paused, stop));
    running.join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_silent_node_is_forgotten_and_then_holds_up_nothing() {
    let world = World::new().await;
    let dir = world.results("results", &["stored"]).await;
    let alive = world.bed.mount_delegating("alive").await;
    alive.reopen_ended_sessions("alive").await.unwrap();
    let assert_refused = async |name: &str| {
        let refused = world.fs.forget_node(name).await;
        assert!(matches!(refused, Err(ClientError::Cluster(ClusterError::NotFound { .. }))), "{name}: {refused:?}");
    };
    assert_refused("alive").await;
    assert_refused("unknown").await;
    let (node, paused) = world.paused_writer(dir);

    let forget = until("the node is forgotten", SOON, async || world.fs.forget_node("paused").await.is_ok());
    let (exported, ()) = tokio::join!(world.run(world.delivery(dir, None, Conflict::Fail)), forget);
    exported.unwrap();
    assert_eq!(world.mock.data("out/stored"), b"results");
    world.fs.cluster().create_snapshot(world.fs.id(), "after").await.unwrap();
    assert_refused("paused").await;
    drop(paused);
    node.shutdown_background();
}
