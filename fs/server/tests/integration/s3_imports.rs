//! A cluster imports from a bucket with directory markers, odd keys and the manifest of an earlier release.

use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_s3_server::Mock;
use forebay_testbed::{FILESYSTEM, Plan, Testbed};
use forebay_types::{Cred, FileKind, TierId};
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterReply, TierCredentials};
use forebay_wire::tier::{TaskSpec, TierError};

/// The manifest of `env/`, whose `Tool` is the first object of the bucket.
const RELEASED: &str = r#"{"version": 1, "label": "c/7 attempt 0",
  "files": [{"path": "Tool", "size": 1, "etag": "\"e1\"", "blake3": "", "mode": "4750", "mtime": {"secs": 15, "nanos": 0}}],
  "directories": [{"path": "empty", "mode": "0700"}], "symlinks": [{"path": "link", "target": "Tool"}]}"#;

/// Imports a prefix into a new directory `into`. Returns the number of files.
async fn import(fs: &Filesystem, tier: TierId, prefix: &str, into: &str, exclude: &[String]) -> Result<u64, TierError> {
    let spec = TaskSpec::Import {
        fs: fs.id(),
        into: fs.make_dirs(&Cred::ROOT, into, 0o755).await.unwrap().ino,
        tier,
        prefix: prefix.into(),
        uid: 0,
        gid: 0,
        mode: 0o644,
        sealed: false,
        as_user: None,
        include: Vec::new(),
        exclude: exclude.to_vec(),
    };
    match fs.cluster().run_task(Cluster::new_task_id().unwrap(), spec, |_| {}).await {
        Ok(done) => Ok(done.files),
        Err(ClientError::Tier(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_odd_keys_and_manifests_are_imported_or_named() {
    let (mock, bed) = (Mock::start(1), Testbed::start(Plan::THREE).await);
    let fs = bed.mount("tester").await;
    let attach = AttachTier {
        fs: FILESYSTEM.into(),
        name: "cold".into(),
        url: "s3://b".into(),
        endpoint: mock.endpoints[0].clone(),
        region: String::new(),
        credentials: TierCredentials { access_key: "dummy".into(), secret_key: "dummy".into() },
    };
    let reply = fs.cluster().administer(AdminRequest::AttachTier(attach)).await;
    let Ok(ClusterReply::Tier { tier, .. }) = reply else { panic!("{reply:?}") };
    let attr = async |path: &str| fs.resolve(&Cred::ROOT, path).await.unwrap();

    for (key, data) in [("env/Tool", "x"), ("env/_forebay_manifest.json", RELEASED), ("env/_FOREBAY_SUCCESS", "{}")] {
        mock.put(key, data);
    }
    assert_eq!(import(&fs, tier, "", "all", &[]).await, Ok(1));
    let (tool, empty, link) = (attr("all/env/Tool").await, attr("all/env/empty").await, attr("all/env/link").await);
    assert_eq!((tool.mode, tool.mtime.secs, empty.mode, link.kind), (0o750, 15, 0o700, FileKind::Symlink));

    ["", "dog/", "hadoop"].iter().for_each(|key| mock.put(&format!("set/{key}"), ""));
    let good = ["a-1", "a/b", "full/c", "hadoop/part"];
    let odd = ["a", "full/", "/lead", "x//y", "x/./y", "../up", "Icon\r"];
    good.iter().chain(&odd).for_each(|key| mock.put(&format!("set/{key}"), "data"));
    let mut exclude = Vec::new();
    // An error suggests five patterns at most.
    for into in ["first", "second"] {
        let error = import(&fs, tier, "set/", into, &exclude).await.unwrap_err();
        assert!(matches!(error, TierError::BadName { .. }), "{error}");
        let text = error.to_string();
        let patterns = text.split(' ').find_map(|word| word.strip_prefix("exclude=")).unwrap();
        exclude.extend(patterns.split(',').map(str::to_owned));
    }
    assert_eq!(exclude.len(), odd.len());
    assert_eq!(import(&fs, tier, "set/", "set", &exclude).await, Ok(good.len() as u64));
    for path in ["set/dog", "set/hadoop"] {
        assert_eq!(attr(path).await.kind, FileKind::Directory, "{path}");
    }
}
