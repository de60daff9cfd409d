//! Large imports, recalls and exports are spread over all hosts, and survive the loss of one.

use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use bytes::Bytes;
use forebay_client::{Cluster, Filesystem};
use forebay_net::{call_cluster, call_tier};
use forebay_testbed::directories::{directory, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_tier::origin::{self, Origin};
use forebay_tier::share::{BYTES_MAX, FILES_MAX};
use forebay_types::{Attr, Cred, InodeId, TaskId, TierId, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::frame::Service;
use forebay_wire::stats;
use forebay_wire::tier::{
    Conflict, Progress, ShareKind, ShareSpec, ShareStep, TaskSpec, TaskState, TierError, TierReply, TierRequest,
};

const ROOT: Cred = Cred::ROOT;
const HOSTS: usize = Plan::THREE.hosts;
/// A full share for each host, and a part of one more.
const FILES: u32 = (HOSTS * FILES_MAX + 10) as u32;

fn name(n: u32) -> String {
    format!("f{n:03}")
}

/// Inline files, files that share stripes, and a few with stripes of their own.
fn content(n: u32) -> Bytes {
    pattern(if n % 50 == 1 { 300_000 } else { [1, 5000, 20_000][n as usize % 3] }, n)
}

fn total_bytes() -> u64 {
    (0..FILES).map(|n| content(n).len() as u64).sum()
}

struct World {
    bed: Testbed,
    fs: Filesystem,
    tier: TierId,
    cold: PathBuf,
}

impl World {
    async fn new(files: u32) -> Self {
        let bed = Testbed::start(Plan::THREE).await;
        let ((tier, cold), fs) = (bed.attach_cold().await, bed.mount("tester").await);
        std::fs::create_dir(cold.join("set")).unwrap();
        (0..files).for_each(|n| std::fs::write(cold.join("set").join(name(n)), content(n)).unwrap());
        Self { bed, fs, tier, cold }
    }

    async fn ask(&self, host: usize, request: TierRequest) -> TierReply {
        call_tier(&self.fs.cluster().peer(&self.bed.addresses()[host]), &request, TIMEOUT).await.unwrap()
    }

    async fn start(&self, host: usize, spec: TaskSpec) -> TaskId {
        let task = Cluster::new_task_id().unwrap();
        let reply = self.ask(host, TierRequest::Start { task, spec: Box::new(spec) }).await;
        assert!(matches!(reply, TierReply::Progress(_)), "{reply:?}");
        task
    }

    /// Waits until a task of host 0 satisfies `wanted`, or has ended.
    async fn wait(&self, task: TaskId, wanted: impl Fn(&Progress) -> bool) -> Progress {
        let waiting = async {
            let mut version = 0;
            loop {
                let reply = self.ask(0, TierRequest::Poll { task, wait_ms: 1000, version }).await;
                let TierReply::Progress(progress) = reply else { panic!("{reply:?}") };
                if wanted(&progress) || !matches!(progress.state, TaskState::Running | TaskState::Retrying(_)) {
                    return progress;
                }
                version = progress.version;
            }
        };
        tokio::time::timeout(6 * TIMEOUT, waiting).await.expect("the task gets there")
    }

    async fn run(&self, spec: TaskSpec) -> Progress {
        self.wait(self.start(0, spec).await, |_| false).await
    }

    async fn import(&self, into: InodeId) -> Progress {
        let (fs, tier, prefix, include, exclude) = (self.fs.id(), self.tier, "set/".into(), Vec::new(), Vec::new());
        let (uid, gid, mode, sealed, as_user) = (0, 0, 0o644, false, None);
        self.run(TaskSpec::Import { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude }).await
    }

    async fn imported(&self, name: &str) -> InodeId {
        let dir = directory(&self.fs, name.as_bytes()).await;
        assert_eq!(self.import(dir).await.state, TaskState::Done);
        dir
    }

    fn recall(&self, root: InodeId) -> TaskSpec {
        TaskSpec::Recall { fs: self.fs.id(), root, range: None }
    }

    fn export(&self, root: InodeId, prefix: &str) -> TaskSpec {
        let (manifest, marker, label) = ("_manifest.json".into(), "_done".into(), "test".into());
        let (fs, tier, prefix, conflict) = (self.fs.id(), self.tier, prefix.into(), Conflict::Fail);
        TaskSpec::Export { fs, root, tier, prefix, as_user: None, conflict, manifest, marker, label }
    }

    async fn attr(&self, dir: InodeId, name: &str) -> Attr {
        self.fs.lookup(&ROOT, dir, name.as_bytes()).await.unwrap()
    }

    /// Makes every fifth object fail with a transient error, so that no full share can end, or undoes that.
    fn block(&self, blocked: bool) {
        for n in (0..FILES).step_by(5) {
            let (object, aside) = (self.cold.join("set").join(name(n)), self.cold.join(name(n)));
            if blocked {
                std::fs::rename(&object, &aside).unwrap();
                drop(UnixListener::bind(&object).unwrap());
            } else {
                std::fs::rename(&aside, &object).unwrap();
            }
        }
    }

    /// The number of requests that each host's movers have received from hosts.
    async fn share_requests(&self) -> Vec<u64> {
        let mut requests = Vec::new();
        for address in self.bed.addresses() {
            let reply = call_cluster(&self.fs.cluster().peer(address), &ClusterRequest::HostStats, TIMEOUT).await;
            let Ok(ClusterReply::HostStats(host)) = reply else { panic!("{reply:?}") };
            requests.push(host.get(stats::requests(Service::Tier)[1]));
        }
        requests
    }

    /// The number of hosts on which a detach of the tier would find work in progress.
    async fn hosts_using_tier(&self, hosts: std::ops::Range<usize>) -> usize {
        let mut using = 0;
        for host in hosts {
            let fence = TierRequest::Fence { fs: self.fs.id(), tier: self.tier, token: Uuid([1; 16]), hold_ms: 0 };
            let TierReply::Fenced { running, .. } = self.ask(host, fence).await else { panic!("not fenced") };
            using += usize::from(running > 0);
        }
        using
    }

    /// Starts an export of blocked files, and waits until every host has a share of it.
    async fn start_blocked_export(&self, host: usize, root: InodeId, prefix: &str) -> TaskId {
        let task = self.start(host, self.export(root, prefix)).await;
        until("every host exports", TIMEOUT, async || self.hosts_using_tier(0..HOSTS).await == HOSTS).await;
        task
    }

    fn assert_exported(&self, prefix: &str) {
        let manifest = std::fs::read(self.cold.join(prefix).join("_manifest.json")).unwrap();
        let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
        assert_eq!(manifest["files"].as_array().unwrap().len(), FILES as usize);
        for n in 0..FILES {
            assert!(std::fs::read(self.cold.join(prefix).join(name(n))).unwrap() == content(n), "object {n}");
        }
        assert!(self.cold.join(prefix).join("_done").exists());
    }
}

fn assert_complete(done: &Progress) {
    assert_eq!(done.state, TaskState::Done);
    let (files, bytes) = (u64::from(FILES), total_bytes());
    assert_eq!((done.files, done.done_files, done.bytes, done.done_bytes), (files, files, bytes, bytes));
}

fn is_blocked(progress: &Progress) -> bool {
    progress.done_files > 0 && matches!(progress.state, TaskState::Retrying(_))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_of_a_killed_host_are_redone() {
    let mut world = World::new(FILES).await;
    let (recalled, exported) = (world.imported("recalled").await, world.imported("exported").await);
    assert_complete(&world.import(recalled).await);
    let before = world.share_requests().await;
    assert!(before.iter().all(|requests| *requests > 0), "every host has imported: {before:?}");

    world.block(true);
    let recall = world.start(0, world.recall(recalled)).await;
    let all_recall = async || world.share_requests().await.iter().zip(&before).all(|(now, before)| now > before);
    until("every host recalls", TIMEOUT, all_recall).await;
    let export = world.start_blocked_export(0, exported, "out").await;
    for task in [recall, export] {
        assert!(is_blocked(&world.wait(task, is_blocked).await));
    }
    world.bed.kill(1);
    world.block(false);

    for task in [recall, export] {
        assert_complete(&world.wait(task, |_| false).await);
    }
    world.assert_exported("out");
    let reader = world.bed.mount("reader").await;
    for n in 0..FILES {
        assert_eq!(reader.lookup(&ROOT, recalled, name(n).as_bytes()).await.unwrap().cold_bytes, 0, "file {n}");
        assert!(read(&reader, recalled, &name(n)).await == content(n), "file {n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shares_stop_when_their_task_is_cancelled_or_its_host_dies() {
    let mut world = World::new(FILES).await;
    let dir = world.imported("data").await;
    world.block(true);
    let task = world.start_blocked_export(0, dir, "out").await;
    world.ask(0, TierRequest::Cancel { task }).await;
    assert_eq!(world.wait(task, |_| false).await.state, TaskState::Cancelled);
    assert_eq!(world.hosts_using_tier(0..HOSTS).await, 0);

    // The stop of a share can overtake its start.
    let share = Cluster::new_task_id().unwrap();
    let spec = ShareSpec { fs: world.fs.id(), kind: ShareKind::Export, tier: Some(world.tier), work: String::new() };
    for step in [ShareStep::Stop, ShareStep::Start(Box::new(spec))] {
        let reply = world.ask(1, TierRequest::Share { share, step }).await;
        assert!(matches!(reply, TierReply::Share { progress, .. } if progress.state == TaskState::Cancelled));
    }
    assert_eq!(world.hosts_using_tier(0..HOSTS).await, 0);

    world.start_blocked_export(2, dir, "out").await;
    world.bed.kill(2);
    until("the shares' leases expire", 2 * TIMEOUT, async || world.hosts_using_tier(0..2).await == 0).await;
    assert!(!world.cold.join("out/_done").exists());
    world.block(false);
    assert_complete(&world.run(world.export(dir, "out")).await);
    world.assert_exported("out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_nobody_polls_goes_on_unless_another_host_has_it() {
    let world = World::new(FILES).await;
    let dir = world.imported("data").await;
    world.block(true);
    let (alone, moved) = (world.start(1, world.export(dir, "alone")).await, world.export(dir, "moved"));
    let task = world.start(1, moved.clone()).await;
    world.ask(0, TierRequest::Start { task, spec: Box::new(moved) }).await;
    // Version 0 renews no lease.
    let look = |task| world.ask(1, TierRequest::Poll { task, wait_ms: 0, version: 0 });
    let meanwhile = async {
        until("host 1 drops it", 3 * TIMEOUT, async || look(task).await == TierReply::Error(TierError::NoTask)).await;
        world.block(false);
    };
    assert_complete(&tokio::join!(world.wait(task, |_| false), meanwhile).0);
    let is_done = async || matches!(look(alone).await, TierReply::Progress(it) if it.state == TaskState::Done);
    until("the other export ends", 3 * TIMEOUT, is_done).await;
    world.assert_exported("moved");
    world.assert_exported("alone");
}

/// As on a paused host, which finds the requests in its socket after the requester has gone to another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_start_of_a_finished_removal_or_import_changes_nothing() {
    let world = World::new(2).await;
    let (fs, tier, into) = (world.fs.id(), world.tier, directory(&world.fs, b"input").await);
    let (prefix, include, exclude, sealed, as_user) = ("set/".into(), Vec::new(), Vec::new(), false, None);
    let import =
        TaskSpec::Import { fs, into, tier, prefix, uid: 0, gid: 0, mode: 0o644, sealed, as_user, include, exclude };
    directory(&world.fs, b"scratch").await;
    let mut finished = Vec::new();
    for spec in [import, TaskSpec::Remove { fs, parent: InodeId::ROOT, name: "scratch".into() }] {
        let task = world.start(0, spec.clone()).await;
        let done = world.wait(task, |_| false).await;
        assert_eq!(done.state, TaskState::Done);
        finished.push((task, spec, done.version));
    }
    world.fs.unlink(&ROOT, into, name(0).as_bytes()).await.unwrap();
    let newer = directory(&world.fs, b"scratch").await;

    for (task, spec, version) in finished.clone() {
        world.ask(1, TierRequest::Start { task, spec: Box::new(spec) }).await;
        world.ask(1, TierRequest::Poll { task, wait_ms: 0, version }).await;
    }
    for (task, ..) in finished {
        let look = || world.ask(1, TierRequest::Poll { task, wait_ms: 0, version: 0 });
        until("host 1 drops it", 3 * TIMEOUT, async || look().await == TierReply::Error(TierError::NoTask)).await;
    }
    let reader = world.bed.mount("reader").await;
    assert_eq!(reader.lookup(&ROOT, InodeId::ROOT, b"scratch").await.unwrap().ino, newer);
    assert!(reader.lookup(&ROOT, into, name(0).as_bytes()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_file_is_recalled_in_pieces_and_a_share_reports_its_error() {
    let world = World::new(2).await;
    let data = pattern(BYTES_MAX as usize + 1_000_001, 7);
    std::fs::write(world.cold.join("set/large"), &data).unwrap();
    let dir = world.imported("data").await;
    std::fs::remove_file(world.cold.join("set").join(name(0))).unwrap();

    let ended = world.run(world.recall(dir)).await;
    assert!(matches!(ended.state, TaskState::Failed(TierError::Missing { .. })), "{ended:?}");
    assert_eq!((ended.files, ended.done_files, ended.moved_bytes), (3, 2, (data.len() + content(1).len()) as u64));
    assert!(world.share_requests().await.iter().filter(|requests| **requests > 0).count() >= 2);
    let large = world.attr(dir, "large").await;
    assert_eq!(large.cold_bytes, 0);
    let record = world.fs.getxattr(&ROOT, large.ino, origin::XATTR.as_bytes()).await.unwrap();
    assert!(Origin::decode(&record).unwrap().holds_for(&large), "eviction would have to compare the data");
    world.fs.open(&ROOT, large.ino, true, false).await.unwrap();
    assert!(world.fs.read_all(large.ino, 128 << 20).await.unwrap() == data);
}
