//! Tests the loop and the socket against fakes: a Slurm with one job, and a filesystem that records its calls.

use std::collections::BTreeMap;
use std::sync::Mutex;

use async_trait::async_trait;
use forebay_control::client::{StagerClient, wait_code};
use forebay_control::stager::{JobPhase, StagerReply, StagerRequest, WaitFor};
use forebay_env::MemoryKv;
use forebay_types::{FsId, InodeId, Owner, TaskId, TierId, Uuid};
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierUser};

use super::*;
use crate::core::{JobRef, NodeMark, SlurmJob, SlurmState, ViewSpec};
use crate::fs::{Found, FsError, Located};
use crate::server::Server;

#[derive(Default)]
struct OneJob {
    job: Mutex<SlurmJob>,
    watched: Mutex<bool>,
}

#[async_trait]
impl Slurm for OneJob {
    async fn jobs(&self) -> Result<Listing, SlurmError> {
        // As with a short MinJobAge: an ended job is gone before the next poll.
        let job = self.job.lock().unwrap().clone();
        Ok(Listing { jobs: Vec::from_iter(job.state.ending().is_none().then_some(job)), unreadable: Vec::new() })
    }
    fn watch(&self, _: u32, wanted: bool) {
        *self.watched.lock().unwrap() = wanted;
    }
    async fn endings(&self, _: &[SlurmJob]) -> Vec<SlurmJob> {
        Vec::from_iter(self.watched.lock().unwrap().then(|| self.job.lock().unwrap().clone()))
    }
    async fn script(&self, _: u32) -> Result<Option<String>, SlurmError> {
        Ok(Some("#FOREBAY in s3://b/d/ as=d\n#FOREBAY scratch\n#FOREBAY out work:r s3://b/r/\n".into()))
    }
    async fn release(&self, _: &JobRef) -> Result<(), SlurmError> {
        let mut job = self.job.lock().unwrap();
        job.held = false;
        job.state = SlurmState::Running;
        job.nodes = "n1".into();
        Ok(())
    }
    async fn hold(&self, _: &JobRef) -> Result<(), SlurmError> {
        Ok(())
    }
    async fn reclaim_hold(&self, job: &JobRef) -> Result<(), SlurmError> {
        panic!("{job:?} has no dependency");
    }
    async fn warn(&self, _: &JobRef) -> Result<(), SlurmError> {
        unreachable!("a single job has no rival")
    }
    async fn requeue(&self, _: &JobRef) -> Result<(), SlurmError> {
        unreachable!("a single job has no rival")
    }

    async fn cancel(&self, _: &JobRef) -> Result<(), SlurmError> {
        Ok(())
    }
    async fn set_admin_comment(&self, _: &JobRef, text: &str) -> Result<(), SlurmError> {
        let mut job = self.job.lock().unwrap();
        if job.state.ending().is_some() {
            return Err(SlurmError::NotThere { job: job.job.to_string(), reason: "Job has already finished".into() });
        }
        job.admin_comment = text.into();
        Ok(())
    }
    async fn set_comment(&self, _: &JobRef, text: &str) -> Result<(), SlurmError> {
        panic!("a job that its user never held needs no comment {text:?}");
    }
    fn priorities(&self) -> crate::core::Priorities {
        Default::default()
    }

    fn has_burst_buffer(&self) -> bool {
        false
    }
    async fn notify(&self, notice: &crate::core::Notice) -> Result<(), SlurmError> {
        panic!("a job without problems needs no {notice:?}");
    }
    async fn split(&self, _: u32, _: &[u32], _: &str) -> Result<(), SlurmError> {
        Ok(())
    }
}

#[derive(Default)]
struct RecordingFs {
    control: Mutex<BTreeMap<String, String>>,
    tasks: Mutex<BTreeMap<TaskId, TaskSpec>>,
}

#[async_trait]
impl crate::fs::DatasetFs for RecordingFs {
    async fn space(&self) -> Result<crate::core::datasets::Space, FsError> {
        Ok(crate::core::datasets::Space { total_bytes: 1 << 40, free_bytes: 1 << 40 })
    }
    async fn warm_space(&self) -> Result<crate::core::datasets::Space, FsError> {
        Ok(Default::default())
    }
    async fn scratch_bytes(&self, _: &[(u32, String)]) -> Result<BTreeMap<u32, u64>, FsError> {
        Ok(BTreeMap::new())
    }
    async fn dataset_ids(&self) -> Result<Vec<Uuid>, FsError> {
        Ok(Vec::new())
    }
    async fn find_dataset(&self, _: Uuid) -> Result<Option<(InodeId, InodeId, Option<String>)>, FsError> {
        Ok(Some((InodeId(4), InodeId(5), None)))
    }
    async fn quota_space(&self, _: &[Owner]) -> Result<BTreeMap<Owner, crate::core::datasets::Space>, FsError> {
        Ok(BTreeMap::new())
    }
    async fn publish_reserved(&self, _: u64) -> Result<(), FsError> {
        Ok(())
    }
    async fn remove_stable_paths(&self, _: Uuid) -> Result<(), FsError> {
        Ok(())
    }
    async fn tier_ids(&self) -> Result<Vec<TierId>, FsError> {
        Ok(Vec::new())
    }
    async fn set_donors(&self, _: InodeId, _: &Located, _: Vec<forebay_wire::tier::Donor>) -> Result<(), FsError> {
        Ok(())
    }
}

#[async_trait]
impl StagingFs for RecordingFs {
    fn trees(&self) -> &dyn crate::fs::TreeFs {
        unreachable!("these jobs have no checkpoints or workspaces")
    }

    fn in_place(&self) -> &dyn crate::fs::PathFs {
        unreachable!("these jobs name no paths")
    }

    fn fs_id(&self) -> FsId {
        FsId(1)
    }
    fn has_lease(&self) -> bool {
        true
    }
    async fn clone_files(&self, _: &str, source: &crate::core::CloneSource, _: TierUser) -> Result<(), FsError> {
        panic!("the job needs no clone of {source:?}");
    }
    async fn find_workspace(&self, _: &str, _: &str) -> Result<Option<crate::workspaces::Workspace>, FsError> {
        Ok(None)
    }
    async fn locate(&self, uri: &str) -> Result<Option<Located>, FsError> {
        Ok(uri.strip_prefix("s3://b/").map(|prefix| Located { tier: TierId(1), prefix: prefix.into() }))
    }
    async fn probe(&self, _: &Located, _: TierUser, _: bool) -> Result<Found, FsError> {
        Ok(Found { files: 2, bytes: 20, file: None, pin: "p".into(), left_out: Vec::new() })
    }
    async fn probe_part(
        &self,
        at: &Located,
        user: TierUser,
        _: crate::fs::Filter,
        write: bool,
    ) -> Result<Found, FsError> {
        self.probe(at, user, write).await
    }
    async fn left_out(&self, _: TaskId) -> Result<Vec<forebay_wire::tier::LeftOut>, FsError> {
        Ok(Vec::new())
    }
    async fn destination(&self, _: TaskId) -> Result<Option<String>, FsError> {
        Ok(None)
    }
    async fn ensure_dataset(&self, _: Uuid, _: u32, _: u32) -> Result<InodeId, FsError> {
        Ok(InodeId(5))
    }
    async fn set_hold(&self, _: Uuid) -> Result<(), FsError> {
        Ok(())
    }
    async fn drop_hold(&self, _: Uuid, _: crate::fs::Holder) -> Result<(), FsError> {
        Ok(())
    }
    async fn probe_snapshot(&self, name: &str, _: &str, _: TierUser) -> Result<crate::core::Probed, FsError> {
        panic!("the job has no input in snapshot {name}");
    }
    async fn hold_snapshot(&self, snapshot: FsId, _: u32, _: bool) -> Result<(), FsError> {
        panic!("the job has no input in snapshot {snapshot:?}");
    }
    async fn create_view(&self, _: &ViewSpec) -> Result<(), FsError> {
        Ok(())
    }
    async fn move_view(&self, _: u32, _: &str) -> Result<(), FsError> {
        Ok(())
    }
    async fn write_control(&self, _: u32, name: &str, content: &[u8]) -> Result<(), FsError> {
        self.control.lock().unwrap().insert(name.into(), String::from_utf8_lossy(content).into());
        Ok(())
    }
    async fn nodes(&self, _: u32, _: u32) -> Result<Vec<NodeMark>, FsError> {
        Ok(vec![NodeMark { node: "n1".into(), detached: true }])
    }
    async fn paths(&self, _: &str) -> Result<BTreeMap<String, forebay_control::node::PathReport>, FsError> {
        Ok(BTreeMap::new())
    }
    async fn resolve(&self, _: &str, _: &str) -> Result<Option<InodeId>, FsError> {
        Ok(Some(InodeId(6)))
    }
    async fn holds_files(&self, _: &str, _: &str) -> Result<bool, FsError> {
        Ok(false)
    }
    async fn jobs_directory(&self) -> Result<InodeId, FsError> {
        Ok(InodeId(7))
    }
    async fn start_task(&self, task: TaskId, spec: TaskSpec) -> Result<(), FsError> {
        self.tasks.lock().unwrap().insert(task, spec);
        Ok(())
    }
    async fn poll_task(&self, _: TaskId, _: u64) -> Result<Progress, FsError> {
        let state = TaskState::Done;
        Ok(Progress {
            version: 1,
            state,
            files: 2,
            done_files: 2,
            bytes: 20,
            done_bytes: 20,
            moved_bytes: 20,
            saved_bytes: 0,
        })
    }
    async fn cancel_task(&self, _: TaskId) -> Result<(), FsError> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_is_staged_and_observable_on_the_socket() {
    let uid = nix::unistd::getuid().as_raw();
    let job = SlurmJob {
        job: 7,
        submit_s: 1,
        uid,
        batch: true,
        held: true,
        admin_comment: forebay_directive::mark::COMMENT_WAITING.into(),
        ..SlurmJob::default()
    };
    let slurm = Arc::new(OneJob { job: Mutex::new(job), ..OneJob::default() });
    let fs = Arc::new(RecordingFs::default());
    let access = forebay_site_config::TierAccess { rules: Vec::new(), shared: vec!["s3://b/".into()] };
    let policy = crate::core::Policy { access, ..Default::default() };
    let settings = Settings { policy, poll: Duration::from_millis(20) };
    let journal = Journal::new(Arc::new(MemoryKv::new()));
    let (daemon, handle) = Daemon::new(settings, journal, slurm.clone(), fs.clone()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("stagerd.sock");
    let server = Server::bind(&path, handle.clone(), daemon.performer()).unwrap();
    assert!(Server::bind(&path, handle, daemon.performer()).is_err(), "a second daemon is refused");
    let serving = tokio::spawn(server.run());
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(daemon.run(async {
        let _ = stopped.await;
    }));
    let asked = tokio::task::spawn_blocking(move || {
        let client = StagerClient::new(path);
        let wait =
            |until| client.call(StagerRequest::Wait { job: 7, until, timeout_ms: 20_000, whole_array: false }).unwrap();
        while matches!(client.call(StagerRequest::Status { job: Some(7) }).unwrap(), StagerReply::Refused(_)) {}
        let StagerReply::Job(ready) = wait(WaitFor::Ready) else { panic!("no job") };
        assert_eq!(wait_code(&ready, WaitFor::Ready), 0);
        // `Ready` precedes the release that starts the job. If the test ended the job first, the fake's release would
        // make it run again.
        let until = std::time::Instant::now() + Duration::from_secs(20);
        while slurm.job.lock().unwrap().state != SlurmState::Running {
            assert!(std::time::Instant::now() < until, "the job was not released");
            client.call(StagerRequest::Status { job: Some(7) }).unwrap();
        }
        slurm.job.lock().unwrap().state = SlurmState::Completed;
        let StagerReply::Job(out) = wait(WaitFor::Out) else { panic!("no job") };
        assert_eq!(wait_code(&out, WaitFor::Out), 0, "{out:?}");
        assert!(matches!(out.phase, JobPhase::Done | JobPhase::Closed) && out.outputs[0].committed);
        let unknown = client.retry(99).unwrap();
        assert_eq!(unknown.exit_code, 2);
        assert!(unknown.text.contains("job 99"), "{}", unknown.text);
        let bad = client.call(StagerRequest::Check { script: "#FOREBAY inn s3://b/x\n".into() }).unwrap();
        let StagerReply::Checked(report) = bad else { panic!("no report") };
        assert_eq!((report.problems[0].line, report.problems[0].column > 0), (1, true));
        assert!(client.report(7).unwrap().text.contains("COMMITTED"));
    });
    asked.await.unwrap();
    let exports =
        |spec: &TaskSpec| matches!(spec, TaskSpec::Deliver(out) if out.view == InodeId(6) && out.path == "work/r");
    assert!(fs.tasks.lock().unwrap().values().any(exports));
    assert!(fs.control.lock().unwrap().contains_key("attach.json"));
    stop.send(()).unwrap();
    running.await.unwrap().unwrap();
    serving.abort();
}

#[tokio::test]
async fn failing_polls_are_reported_once_they_last_and_until_one_succeeds() {
    let settings = Settings { policy: crate::core::Policy::default(), poll: Duration::from_secs(1) };
    let (slurm, fs) = (Arc::new(OneJob::default()), Arc::new(RecordingFs::default()));
    let (mut daemon, handle) = Daemon::new(settings, Journal::new(Arc::new(MemoryKv::new())), slurm, fs).unwrap();
    let failure = || Err(SlurmError::NotThere { job: "1".into(), reason: "authentication error".into() });
    daemon.take_list(failure());
    assert_eq!(handle.slurm_error(), None);
    daemon.take_list(Ok(Listing::default()));
    daemon.slurm_outage.failed(std::time::Instant::now() - Duration::from_secs(60), "timeout".into());
    daemon.take_list(failure());
    assert!(handle.slurm_error().unwrap().contains("authentication error"));
    daemon.take_list(Ok(Listing::default()));
    assert_eq!(handle.slurm_error(), None);
}
