//! Reports which paths a node's data takes, and why it does not take the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use forebay_client::{Cluster, Filesystem};
use forebay_control::node::{PathBytes, PathReport};
use forebay_control::view::{JOBS, VERSIONS};
use forebay_direct::{BufferPool, PoolKeeper};
use forebay_types::Cred;

use super::document::Document;
use crate::Traffic;
use crate::checkpoints::Watched;
use crate::datasets::{DatasetMount, Warming};
use crate::fuse::Channels;
use crate::losses::ErrorsOfJob;
use crate::restart::state::SavedJob;
use crate::takeover::{Note, notes};

/// The variable of a job with `opt warm=yes`.
const WARM: &str = "FOREBAY_OPT_WARM";

/// The paths between applications, the daemon and the storage hosts.
pub(crate) struct DataPaths {
    pub cluster: Cluster,
    pub traffic: Arc<Traffic>,
    pub channels: Arc<Channels>,
    /// The dataset mount, or why there is none.
    pub datasets: Result<Arc<DatasetMount>, String>,
    /// The bytes that the mount's previous programs have moved.
    pub inherited_bytes: PathBytes,
}

/// What was true of the paths when a job was attached.
#[derive(Clone)]
pub(super) struct JobPaths {
    start: PathBytes,
    /// Why not all of its inputs use the dataset mount.
    main_mount_reason: Option<String>,
    pub errors: Arc<ErrorsOfJob>,
    _warming: Vec<Arc<Warming>>,
    watched: Arc<Watched>,
    _note: Option<Arc<forebay_direct::Record>>,
    _pool: Arc<PoolKeeper>,
}

impl JobPaths {
    fn noted(self, job: u32) -> Self {
        Self { _note: notes::keep(|| Note::Job(self.save(job))).map(Arc::new), ..self }
    }

    pub fn save(&self, job: u32) -> SavedJob {
        SavedJob {
            job,
            checkpoints: Watched::clone(&self.watched),
            start: self.start,
            main_mount_reason: self.main_mount_reason.clone(),
            failed_call: self.errors.failed_call.get(),
            loss: self.errors.loss.get(),
        }
    }
}

/// Takes the job's id out of the paths of its inputs, because programs key their caches on those. An input that a stager
/// of the previous release has staged has no other path.
async fn name_by_version(fs: &Filesystem, job: u32, env: &mut BTreeMap<String, String>) {
    let inputs = format!("{JOBS}/{job}/in/");
    for (variable, path) in env.clone() {
        let (Some((mount, name)), Some(version)) = (path.rsplit_once(&inputs), env.get(&format!("{variable}_VERSION")))
        else {
            continue;
        };
        let stable = format!("{VERSIONS}/{version}/{name}");
        if fs.resolve(&Cred::ROOT, stable.trim_end_matches('/')).await.is_ok() {
            env.insert(variable, format!("{mount}{stable}"));
        }
    }
}

impl DataPaths {
    /// The report since the mount began.
    pub(super) fn of_node(&self) -> PathReport {
        let reason = self.datasets.as_ref().map_or_else(|reason| Some(reason.clone()), |it| it.unmounted_reason());
        self.report(PathBytes::default(), reason)
    }

    /// The report since a job was attached. It includes the traffic of other jobs on the node.
    pub(super) fn of_job(&self, job: &JobPaths) -> PathReport {
        let mut report = self.report(job.start, job.main_mount_reason.clone());
        (report.close_error, report.loss) = (job.errors.failed_call.get(), job.errors.loss.get());
        if report.bytes.channel_bytes == 0 {
            let reason = "no program used the preload library (sbatch --forebay-bypass) or the C API";
            report.unused.entry("channel".into()).or_insert_with(|| reason.into());
        }
        report
    }

    /// Points a job's inputs to the dataset mount where possible, and starts counting for it.
    pub(super) async fn attach(
        &self,
        fs: &Filesystem,
        job: (u32, u32),
        view: &str,
        document: &Document,
        env: &mut BTreeMap<String, String>,
    ) -> JobPaths {
        let main_mount_reason = match &self.datasets {
            Ok(datasets) => datasets.redirect(job, view, &document.read_only, env).await,
            Err(reason) => Some(reason.clone()),
        };
        document.mark_directories(view, env);
        name_by_version(fs, job.0, env).await;
        let wants_warm = env.remove(WARM).is_some();
        let warming = self.datasets.as_ref().ok().filter(|_| wants_warm).map(|datasets| datasets.warm(env));
        let main_mount_reason = match main_mount_reason {
            Some(reason) if wants_warm => {
                Some(format!("{reason}; warm=yes applies only to inputs on the dataset mount"))
            }
            reason => reason,
        };
        let (start, errors) = (self.bytes(), self.traffic.jobs.watch(job));
        JobPaths {
            start,
            main_mount_reason,
            errors,
            _warming: warming.unwrap_or_default(),
            watched: self.traffic.checkpoints.watch(job, &document.unmarked_checkpoints),
            _note: None,
            _pool: Arc::new(BufferPool::global().keep()),
        }
        .noted(job.0)
    }

    /// Continues what the previous program's [`Self::attach`] began, except for warming.
    pub(super) fn restore_job(&self, saved: SavedJob) -> JobPaths {
        let job = (saved.job, saved.checkpoints.uid);
        let errors = self.traffic.jobs.watch(job);
        for (error, text) in [(&errors.failed_call, saved.failed_call), (&errors.loss, saved.loss)] {
            if let Some(text) = text {
                error.set(text);
            }
        }
        let watched = self.traffic.checkpoints.watch(job, &saved.checkpoints.paths);
        JobPaths {
            start: saved.start,
            main_mount_reason: saved.main_mount_reason,
            errors,
            _warming: Vec::new(),
            watched,
            _note: None,
            _pool: Arc::new(BufferPool::global().keep()),
        }
        .noted(saved.job)
    }

    /// Ends what [`Self::attach`] began.
    pub(super) fn detach(&self, job: u32) {
        if let Ok(datasets) = &self.datasets {
            datasets.detach(job);
        }
    }

    fn report(&self, start: PathBytes, main_mount_reason: Option<String>) -> PathReport {
        let reasons = [
            ("dataset_mount", main_mount_reason),
            ("channel", self.channels.unused_reason()),
            ("rdma", self.cluster.chunk_traffic().rdma_unused),
        ];
        let unused = reasons.into_iter().filter_map(|(path, reason)| Some((path.to_owned(), reason?))).collect();
        PathReport { bytes: self.bytes().since(start), unused, ..PathReport::default() }
    }

    pub(super) fn bytes(&self) -> PathBytes {
        let chunks = self.cluster.chunk_traffic();
        self.inherited_bytes.plus(PathBytes {
            fuse_bytes: self.traffic.fuse_bytes.load(Ordering::Relaxed),
            dataset_mount_bytes: self.traffic.dataset_mount_bytes.load(Ordering::Relaxed),
            channel_bytes: self.traffic.channel_bytes.load(Ordering::Relaxed),
            tcp_chunk_bytes: chunks.tcp_bytes,
            rdma_bytes: chunks.rdma_bytes,
        })
    }
}
