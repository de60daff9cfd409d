//! The Epilog's care for the node: reports a job that lost its mount, and unmounts after the last job.

use forebay_control::node::{FaultKind, FaultReport, NodeReply, NodeRequest};
use forebay_hook::{
    CallError, Client, Deadline, JobKey, NO_MOUNT, Presence, Roster, Settings, StateDir, call, ensure_mounted,
    report_fault,
};
use forebay_site_config::SiteConfig;

/// One run of the Epilog on a node that has a site configuration.
pub struct Healer<'a> {
    /// The site's configuration.
    pub site: &'a SiteConfig,
    /// The hook's settings.
    pub settings: &'a Settings,
    pub key: &'a JobKey,
}

impl Healer<'_> {
    /// Has the job requeued if it was kept from starting, or if its client died while it ran. Returns whether it was.
    /// Such a job must not be detached, which would claim that its data has been flushed.
    pub fn handle_interruption(&self, deadline: Deadline) -> bool {
        let Some(text) = self.interruption(deadline) else { return false };
        // Only the stager can tell a job that ended by itself from one that its user cancelled.
        self.report(FaultKind::Interrupted, text, "not requeued");
        true
    }

    /// Has an event recorded if the client died while a job without a view ran. Such a job is not requeued.
    pub fn report_dead_client(&self, deadline: Deadline) {
        if self.presence().is_some_and(|presence| presence.client_pid != 0 && self.has_lost_client(presence, deadline))
        {
            self.report(FaultKind::ClientDied, self.death(), "no event is recorded");
        }
    }

    fn report(&self, kind: FaultKind, text: String, without_verdict: &str) {
        self.log(&text);
        let (node, job) = (self.key.node.clone(), self.key.leader);
        let report = FaultReport { node, job, kind, code: NO_MOUNT.to_owned(), text };
        match report_fault(self.site, &self.settings.site, &report) {
            Ok(verdict) => self.log(&verdict.reason),
            Err(reason) => self.log(&format!("{without_verdict}, because the stager gave no verdict: {reason}")),
        }
    }

    fn interruption(&self, deadline: Deadline) -> Option<String> {
        let presence = self.presence()?;
        let state = StateDir::new(&self.settings.job_dir).read(self.key.job).ok()??;
        if let Some(fault) = state.fault {
            return (fault.code == NO_MOUNT && presence.by_plugin).then_some(fault.text);
        }
        (!state.view.is_empty() && self.has_lost_client(presence, deadline)).then(|| self.death())
    }

    /// Whether the client with which the job started is gone, and no other has taken its mount over.
    fn has_lost_client(&self, presence: Presence, deadline: Deadline) -> bool {
        match Client::probe(&self.settings.socket, deadline) {
            Client::Mounted(status) => {
                ![status.first_pid, status.pid].iter().any(|pid| *pid != 0 && *pid == presence.client_pid)
            }
            Client::Failed(CallError::Away { .. } | CallError::Broken { .. }) => true,
            Client::Detached | Client::Failed(_) => false,
        }
    }

    fn death(&self) -> String {
        format!("the Forebay client on {} died while the job ran", self.key.node)
    }

    /// The job's entry in the roster, unless it belongs to a later attempt.
    fn presence(&self) -> Option<Presence> {
        Roster::new(&self.settings.job_dir).get(self.key.job).filter(|presence| presence.restart <= self.key.restart)
    }

    /// Removes the job from the roster. Then mounts again after an interruption, or unmounts if the node is idle.
    pub fn leave(&self, interrupted: bool, deadline: Deadline) {
        let Some(presence) = self.presence() else { return };
        let roster = Roster::new(&self.settings.job_dir);
        if let Err(error) = roster.remove(self.key.job) {
            self.log(&format!("cannot write to {}: {error}", self.settings.job_dir.display()));
        }
        // Slurm may skip the Prolog of a requeued job's next attempt, so that attempt must find a mount.
        let may_return = interrupted || presence.restart < self.key.restart;
        let remount = interrupted && self.site.mount.auto;
        if !remount && (may_return || !self.site.mount.unmount_idle) {
            return;
        }
        let Ok(_lock) = roster.lock(deadline.rest()) else { return };
        if remount {
            if let Err(fault) = ensure_mounted(self.site, &self.settings.socket, deadline.rest()) {
                self.log(&format!("cannot mount again: {}", fault.reason));
            }
        } else if roster.is_empty() {
            self.unmount(deadline.rest());
        }
    }

    fn unmount(&self, deadline: Deadline) {
        let socket = &self.settings.socket;
        // A job stays attached until its data is flushed.
        if !Client::probe(socket, deadline).into_status().is_ok_and(|status| status.jobs.is_empty()) {
            return;
        }
        match call(socket, NodeRequest::Unmount { force: false }, deadline) {
            Ok(NodeReply::Failed(fault)) => self.log(&format!("not unmounted: {}: {}", fault.code, fault.text)),
            Ok(_) => {}
            Err(error) => self.log(&format!("not unmounted: {error}")),
        }
    }

    fn log(&self, text: &str) {
        forebay_program::message!("forebay-epilog: job {}: {text}", self.key.job);
    }
}
