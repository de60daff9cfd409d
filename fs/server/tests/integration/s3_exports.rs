//! Three large hosts upload the parts of one file together.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_net::call_tier;
use forebay_s3_server::{Mock, Request, error};
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, directories, until};
use forebay_types::{Cred, InodeId, TaskId};
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterReply, TierCredentials};
use forebay_wire::tier::{Conflict, Progress, TaskSpec, TierError, TierReply, TierRequest};

const PART: usize = 8 << 20;
const LONG: Duration = Duration::from_secs(60);
const KEY: &str = "out/large";
/// That of a host with 256 GiB.
const RECALL_BYTES: u64 = 512 << 20;

/// The export of a directory with one sparse file.
struct Export {
    mock: Mock,
    fs: Filesystem,
    ino: InodeId,
    data: Vec<u8>,
    task: TaskId,
    spec: TaskSpec,
    bed: Testbed,
}

fn completes(request: &Request) -> bool {
    request.method == "POST" && request.query.contains_key("uploadId")
}

impl Export {
    /// Writes a file in which each part begins with its number. The last part has only that byte.
    async fn of_parts(parts: usize) -> Self {
        let (mock, bed) = (Mock::start(1), Testbed::start(Plan { recall_bytes: RECALL_BYTES, ..Plan::THREE }).await);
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
        let root = directories::directory(&fs, b"results").await;
        let ino = directories::make(&fs, root, "large", Bytes::from_static(b"x")).await;
        let spec = TaskSpec::Export {
            fs: fs.id(),
            root,
            tier,
            prefix: "out/".into(),
            as_user: None,
            conflict: Conflict::Fail,
            manifest: "manifest".into(),
            marker: String::new(),
            label: "test".into(),
        };
        let mut data = vec![0; (parts - 1) * PART + 1];
        fs.open(&Cred::ROOT, ino, true, true).await.unwrap();
        for index in 0..parts {
            data[index * PART] = index as u8 + 1;
            fs.write(ino, (index * PART) as u64, vec![index as u8 + 1].into()).await.unwrap();
        }
        fs.fsync(ino).await.unwrap();
        fs.release(ino).await.unwrap();
        Self { mock, fs, ino, data, task: Cluster::new_task_id().unwrap(), spec, bed }
    }

    async fn start(&self) {
        self.fs.cluster().start_task(self.task, self.spec.clone()).await.unwrap();
    }

    /// Starts the task, and waits until the store has this many parts, of which it has acknowledged none.
    async fn start_and_hold(&self, parts: usize) {
        self.mock.state().holds_parts = true;
        self.start().await;
        self.until_received(parts).await;
    }

    async fn until_received(&self, parts: usize) {
        until("the parts have arrived", LONG, async || {
            let state = self.mock.state();
            let numbers: BTreeSet<_> = state.requests.iter().filter_map(|it| it.query.get("partNumber")).collect();
            numbers.len() == parts
        })
        .await;
    }

    /// Runs the task to its end, and checks that its progress never goes back.
    async fn finish(&self) -> Result<Progress, ClientError> {
        self.mock.state().holds_parts = false;
        let mut done_bytes = 0;
        let watch = |now: &Progress| {
            assert!(now.done_bytes >= done_bytes, "{now:?} after {done_bytes}");
            done_bytes = now.done_bytes;
        };
        self.fs.cluster().run_task(self.task, self.spec.clone(), watch).await
    }

    /// Checks the object and its hash, and that it took this many uploads.
    async fn assert_delivered(&self, uploads: usize) {
        let (done, size) = (self.finish().await.unwrap(), self.data.len() as u64);
        assert_eq!((done.files, done.done_files, done.bytes, done.done_bytes), (1, 1, size, size));
        assert!(self.mock.data(KEY) == self.data);
        let manifest = String::from_utf8(self.mock.data("out/manifest")).unwrap();
        assert!(manifest.contains(blake3::hash(&self.data).to_hex().as_str()), "{manifest}");
        assert_eq!(self.mock.count(|request| request.key() == KEY && request.query.contains_key("uploads")), uploads);
        self.until_no_upload_is_left().await;
    }

    async fn until_no_upload_is_left(&self) {
        until("no upload is left", LONG, async || self.mock.state().bucket.uploads.is_empty()).await;
    }
}

/// A host begins with 16 requests in flight, so 33 take all three.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_hosts_have_over_32_parts_in_flight_and_cancelling_aborts_them() {
    let export = Export::of_parts(33).await;
    export.mock.quirk(|request, bucket| bucket.answer(&Request { body: Default::default(), ..request }));
    export.start_and_hold(33).await;
    export.fs.cluster().cancel_task(export.task).await.unwrap();
    export.until_no_upload_is_left().await;
    export.mock.state().holds_parts = false;
    assert_eq!(export.mock.count(completes), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_parts_of_a_dead_host_are_redone_in_the_same_upload() {
    // One share for each host.
    let mut export = Export::of_parts(17).await;
    export.start_and_hold(17).await;
    let peer = export.fs.cluster().peer(&export.bed.addresses()[0]);
    let poll = TierRequest::Poll { task: export.task, wait_ms: 0, version: 0 };
    let first_has_task = matches!(call_tier(&peer, &poll, TIMEOUT).await.unwrap(), TierReply::Progress(_));
    export.bed.kill(usize::from(first_has_task));
    until("a part is sent again", LONG, async || export.mock.count(|it| it.query.contains_key("partNumber")) > 17)
        .await;
    export.assert_delivered(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_changes_between_its_parts_is_sent_again() {
    let mut export = Export::of_parts(9).await;
    let mut first_upload: Option<String> = None;
    export.mock.quirk(move |request, bucket| {
        if request.query.get("partNumber").is_some_and(|number| number == "9") {
            let id = &request.query["uploadId"];
            if first_upload.get_or_insert_with(|| id.clone()).as_str() == id.as_str() {
                return error(503, "SlowDown", "");
            }
        }
        bucket.answer(&request)
    });
    export.start().await;
    export.until_received(9).await;
    export.fs.open(&Cred::ROOT, export.ino, true, true).await.unwrap();
    export.fs.write(export.ino, 0, Bytes::from_static(b"new")).await.unwrap();
    export.fs.fsync(export.ino).await.unwrap();
    export.data[..3].copy_from_slice(b"new");
    export.assert_delivered(2).await;
    assert_eq!(export.mock.count(completes), 1);
}

/// With some kinds of encryption, a part that a share sends late and a second time gets another ETag.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_whose_parts_the_store_refuses_to_assemble_is_sent_again() {
    let export = Export::of_parts(9).await;
    let mut refusal = Some(error(400, "InvalidPart", ""));
    export.mock.quirk(move |request, bucket| {
        refusal.take_if(|_| completes(&request)).unwrap_or_else(|| bucket.answer(&request))
    });
    export.assert_delivered(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_appears_during_the_upload_is_not_replaced() {
    let export = Export::of_parts(9).await;
    export.start_and_hold(9).await;
    export.mock.put(KEY, "another's");
    let result = export.finish().await;
    assert!(matches!(result, Err(ClientError::Tier(TierError::Exists { .. }))), "{result:?}");
    assert_eq!(export.mock.data(KEY), b"another's");
    export.until_no_upload_is_left().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eviction_that_outlives_its_filesystem_deletes_its_object() {
    let Export { mock, fs, task, spec, bed: _bed, .. } = Export::of_parts(1).await;
    let TaskSpec::Export { root, tier, .. } = spec else { unreachable!() };
    let file = directories::make(&fs, root, "evicted", vec![7; 100_000].into()).await;
    let ((arrived, key), (resume, resumed)) = (tokio::sync::oneshot::channel(), std::sync::mpsc::channel());
    let mut arrived = Some(arrived);
    mock.quirk(move |request, bucket| {
        if let Some(arrived) = arrived.take_if(|_| request.body.len() >= 100_000) {
            arrived.send(request.key().to_owned()).unwrap();
            resumed.recv().unwrap()
        }
        bucket.answer(&request)
    });
    let (cluster, id) = (fs.cluster().clone(), fs.id());
    cluster.start_task(task, TaskSpec::Evict { fs: id, root: file, range: None, tier }).await.unwrap();
    let key = key.await.unwrap();
    fs.abandon().await;
    let delete = AdminRequest::DeleteFs { fs: id, finish: false };
    until("the deletion has begun", LONG, async || cluster.administer(delete.clone()).await.is_ok()).await;
    resume.send(()).unwrap();
    until("the object is gone", LONG, async || !mock.state().bucket.objects.contains_key(&key)).await;
}
