//! Keeps a job off a node that cannot serve it: mounts if necessary, and otherwise requeues the job.

use forebay_control::node::{CLUSTER_AWAY, Fault, FaultKind, FaultReport};
use forebay_hook::{
    CLIENT_LATE, Deadline, JobKey, MountFault, Presence, QueuedJob, Roster, Settings, ensure_mounted, is_retryable,
    report_fault,
};
use forebay_site_config::SiteConfig;

/// One run of the Prolog on a node that has a site configuration.
pub struct Healer<'a> {
    /// The site's configuration.
    pub site: &'a SiteConfig,
    /// The hook's settings.
    pub settings: &'a Settings,
    pub key: &'a JobKey,
}

impl Healer<'_> {
    /// Mounts the filesystem if necessary, and adds the job to the node's roster so that no Epilog unmounts it.
    pub fn mount(&self, deadline: Deadline) -> Result<(), MountFault> {
        let roster = Roster::new(&self.settings.job_dir);
        // Without the lock the client still refuses a second mount, so a failure here only costs an attempt.
        let _lock = roster.lock(deadline).inspect_err(|error| self.log(&format!("cannot lock the mount: {error}")));
        let status = ensure_mounted(self.site, &self.settings.socket, deadline.rest());
        let client_pid =
            status.as_ref().map_or(0, |status| if status.first_pid == 0 { status.pid } else { status.first_pid });
        let presence = Presence { restart: self.key.restart, client_pid, by_plugin: false };
        let added = roster.add(self.key.job, presence);
        if let Err(error) = added.and_then(|()| roster.set_mount_required(self.site.mount.required)) {
            self.log(&format!("cannot write to {}: {error}", self.settings.job_dir.display()));
        }
        status.map(drop)
    }

    /// Handles a node without a mount. `refuse` must keep the job's tasks from starting, in case Slurm does not requeue
    /// the job. It is not called for a job that can do without the mount.
    pub fn without_mount(&self, cause: &MountFault, refuse: impl FnOnce(Fault)) {
        let job = self.find_job();
        let required = self.site.mount.required && !cause.files_work;
        if !required && !job.as_ref().is_some_and(|job| job.has_directives) {
            return self.log(&format!("starts without a Forebay client: {}", cause.reason));
        }
        let fault = cause.for_user(&self.key.node);
        let code = fault.code.clone();
        refuse(fault);
        self.report(cause.kind, &code, &cause.reason);
        self.requeue(job);
    }

    /// Requeues a job with directives whose view could not be attached, if another attempt can succeed.
    pub fn after_failed_attach(&self, fault: &Fault) {
        if !is_retryable(fault) {
            return;
        }
        let Some(job) = self.find_job().filter(|job| job.has_directives) else { return };
        if [CLUSTER_AWAY, CLIENT_LATE].contains(&fault.code.as_str()) {
            self.report(FaultKind::Unresponsive, &fault.code, &fault.text);
        }
        self.requeue(Some(job));
    }

    fn find_job(&self) -> Option<QueuedJob> {
        QueuedJob::find(self.site, self.key.leader).inspect_err(|reason| self.log(reason)).ok()
    }

    /// Reports before the job is requeued, so that a drained node does not take the next job.
    fn report(&self, kind: FaultKind, code: &str, text: &str) {
        let (node, job) = (self.key.node.clone(), self.key.leader);
        let report = FaultReport { node, job, kind, code: code.to_owned(), text: text.to_owned() };
        match report_fault(self.site, &self.settings.site, &report) {
            Ok(verdict) => self.log(&verdict.reason),
            Err(reason) => self.log(&format!("not drained, because the stager gave no verdict: {reason}")),
        }
    }

    fn requeue(&self, job: Option<QueuedJob>) {
        match job.map(|job| job.requeue(self.site)) {
            Some(Ok(())) => self.log("requeued"),
            Some(Err(reason)) => self.log(&format!("not requeued: {reason}")),
            None => self.log("not requeued, because Slurm did not describe the job"),
        }
    }

    fn log(&self, text: &str) {
        forebay_program::message!("forebay-prolog: job {}: {text}", self.key.job);
    }
}
