//! Prolog's work: ask the daemon to attach the job, then store the reply for the SPANK plugin.

use std::collections::BTreeMap;

use forebay_control::node::{Attach, Fault, FaultClass, JobState, NodeReply, NodeRequest};
use forebay_hook::{Deadline, EnvError, JobKey, Placement, Settings, StateDir, call, call_fault, env_fault};

use crate::heal::Healer;
use crate::{limit, recall};

/// The outcome that Prolog reports to Slurm through its exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The job may start on this node. The SPANK plugin handles any fault.
    Go,
    /// The daemon has proven that this node is broken. Slurm drains it and tries the job elsewhere.
    Drain,
}

/// Attaches the job that `var` describes.
pub fn run(settings: &Settings, var: impl Fn(&str) -> Option<String>, deadline: Deadline) -> Verdict {
    let key = match JobKey::read(&var) {
        Ok(key) => key,
        Err(error) => return without_key(settings, &var, &error),
    };
    let placement = match Placement::read(&var) {
        Ok(placement) => placement,
        Err(error) => {
            leave_fault(settings, key.job, key.restart, env_fault(&error, &key.node));
            return Verdict::Go;
        }
    };
    let site = settings.site_config().unwrap_or_else(|error| {
        forebay_program::message!("forebay-prolog: nothing is mounted or requeued until this is corrected: {error}");
        None
    });
    let Some(site) = site else { return verdict(attach(settings, &key, placement, deadline).as_ref()) };
    let healer = Healer { site: &site, settings, key: &key };
    if let Err(cause) = healer.mount(deadline) {
        forget(settings, key.job);
        healer.without_mount(&cause, |fault| leave_fault(settings, key.job, key.restart, fault));
        return Verdict::Go;
    }
    limit::run(settings, &key, placement.uid, &var("SLURM_JOB_PARTITION").unwrap_or_default(), deadline.rest());
    let user = var("SLURM_JOB_USER").unwrap_or_else(|| placement.uid.to_string());
    let fault = attach(settings, &key, placement, deadline.rest());
    match &fault {
        Some(fault) => healer.after_failed_attach(fault),
        None => recall::run(&site, settings, &key, &user, deadline),
    }
    verdict(fault.as_ref())
}

fn verdict(fault: Option<&Fault>) -> Verdict {
    if fault.is_some_and(|fault| fault.class == FaultClass::Node) { Verdict::Drain } else { Verdict::Go }
}

/// Asks the daemon to attach the job and stores its reply. Returns the fault, if there is one.
fn attach(settings: &Settings, key: &JobKey, placement: Placement, deadline: Deadline) -> Option<Fault> {
    let question = Attach {
        job: key.leader,
        restart: key.restart,
        at_least: false,
        uid: placement.uid,
        gid: placement.gid,
        node: key.node.clone(),
        nodes: placement.nodes,
        budget_ms: deadline.daemon_budget_ms(),
    };
    let fault = match call(&settings.socket, NodeRequest::Attach(question), deadline) {
        Ok(NodeReply::Attached { view, env }) => {
            leave(settings, key.job, &JobState { restart: key.restart, view, env, fault: None });
            return None;
        }
        Ok(NodeReply::NoView) => {
            forget(settings, key.job);
            return None;
        }
        Ok(NodeReply::Failed(fault)) => fault,
        Ok(other) => {
            let reason = format!("an attach with {other:?}");
            call_fault(&forebay_hook::CallError::Garbled { socket: settings.socket.clone(), reason }, &key.node)
        }
        Err(error) => call_fault(&error, &key.node),
    };
    leave_fault(settings, key.job, key.restart, fault.clone());
    Some(fault)
}

/// Removes any state of an earlier attempt, or of an old job with the same id, or the plugin would use it.
fn forget(settings: &Settings, job: u32) {
    if let Err(error) = StateDir::new(&settings.job_dir).remove(job) {
        forebay_program::message!("forebay-prolog: job {job}: {error}");
    }
}

/// Handles an environment that does not identify the attempt, so nothing can be attached. If at least the job id is
/// known, leaves a fault for the job.
fn without_key(settings: &Settings, var: impl Fn(&str) -> Option<String>, error: &EnvError) -> Verdict {
    let number = |name| var(name).and_then(|text| text.parse().ok());
    match number("SLURM_JOB_ID") {
        Some(job) => {
            let node = var("SLURMD_NODENAME").unwrap_or_else(|| "(unnamed)".to_owned());
            leave_fault(settings, job, number("SLURM_JOB_RESTART_COUNT").unwrap_or(0), env_fault(error, &node));
        }
        None => forebay_program::message!("forebay-prolog: {error}"),
    }
    Verdict::Go
}

fn leave_fault(settings: &Settings, job: u32, restart: u32, fault: Fault) {
    forebay_program::message!("forebay-prolog: job {job}: {}: {}", fault.code, fault.text);
    let state = JobState { restart, view: String::new(), env: BTreeMap::new(), fault: Some(fault) };
    leave(settings, job, &state);
}

/// Writes the state. If that fails, removes any older state. The plugin then finds none, so it never runs a job on
/// stale state, and jobs that do not use Forebay are unaffected.
fn leave(settings: &Settings, job: u32, state: &JobState) {
    let dir = StateDir::new(&settings.job_dir);
    if let Err(error) = dir.write(job, state) {
        forebay_program::message!("forebay-prolog: job {job}: {error}");
        if let Err(error) = dir.remove(job) {
            forebay_program::message!("forebay-prolog: job {job}: {error}");
        }
    }
}
