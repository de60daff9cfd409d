//! Sets a task's variables, or fails it with a reason, on the node just before the task starts.
//!
//! A failure of this hook fails the job without draining the node. It is also the last one that
//! runs as root, and only root can read the job's state file.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_control::node::{Attach, Fault, JobState, NodeReply, NodeRequest};
use forebay_hook::{Client, Deadline, Presence, Roster, StateDir, call, call_fault, hostlist, is_own};

use crate::dispatch::Refused;
use crate::host::Host;
use crate::options::{PluginArgs, UserOptions};
use crate::submit::OUR_ENV;

/// Set in jobs that have directives.
const DIRECTIVES: &str = "FOREBAY_DIRECTIVES";
/// Time budget for the attach request that the plugin sends if Prolog left no reply.
const ATTACH_BUDGET: Duration = Duration::from_secs(5);

/// Sets the task's variables from the job's state.
///
/// A fault that the daemon reported fails the task. If Prolog left no reply from the daemon and the job uses Forebay,
/// this asks the daemon itself, and fails the task if there is no view. Other jobs need only the mount.
pub fn prepare(host: &mut dyn Host, args: &PluginArgs, chosen: &UserOptions) -> Result<(), Refused> {
    let wanted = chosen.strict || chosen.spec.is_some() || has_directives(host);
    check_mount(host, args, wanted);
    let outcome = match state(host, args) {
        Ok(None) if wanted => attach(host, args),
        Ok(None) => Ok(BTreeMap::new()),
        Ok(Some(state)) => judge(host, state, wanted),
        Err(reason) if wanted => Err(no_view(host, &reason)),
        Err(reason) => {
            host.log_error(&format!("forebay: {reason}"));
            Ok(BTreeMap::new())
        }
    };
    let outcome = outcome.and_then(|mut env| {
        crate::start::mount_for_task(|name| env.get(name))?;
        env.remove(forebay_directive::mark::LINK_MOUNTS_VARIABLE);
        env.retain(|name, _| !forebay_directive::mark::CHECKPOINT_MOUNT_VARIABLES.contains(&name.as_str()));
        set(host, env, chosen)
    });
    outcome.map_err(|text| {
        // All tasks on a node fail for the same reason, so only the first reports it.
        if host.local_task().unwrap_or(0) == 0 {
            host.print_to_user(&text);
        }
        Refused
    })
}

/// Checks the mount in place of a Prolog that Slurm skipped, and leaves a fault in the job's state if it is missing.
/// The plugin does not mount, because it runs in the job's mount namespace; the Epilog does, and has the job requeued.
fn check_mount(host: &mut dyn Host, args: &PluginArgs, wanted: bool) {
    let roster = Roster::new(&args.job_dir);
    let (Some(required), Some(job)) = (roster.mount_required(), host.job_id()) else { return };
    if roster.get(job).is_some() {
        return;
    }
    let restart = host.restart().unwrap_or(0);
    let status = Client::probe(&args.socket, Deadline::start(ATTACH_BUDGET)).into_status();
    if let Some(cause) = status.as_ref().err().filter(|_| required || wanted) {
        let fault = Some(cause.for_user(&host.machine()));
        let state = JobState { restart, view: String::new(), env: BTreeMap::new(), fault };
        if let Err(error) = StateDir::new(&args.job_dir).write(job, &state) {
            host.log_error(&format!("forebay: {error}"));
        }
    }
    let client_pid = status.map_or(0, |status| status.pid);
    if let Err(error) = roster.add(job, Presence { restart, client_pid, by_plugin: true }) {
        host.log_error(&format!("forebay: cannot write to {}: {error}", args.job_dir.display()));
    }
}

/// A task's variables, or the reason why it must fail.
type Outcome = Result<BTreeMap<String, String>, String>;

/// Turns a job's state into the task's variables or an error.
fn judge(host: &dyn Host, state: JobState, wanted: bool) -> Outcome {
    match state.fault {
        Some(fault) => Err(faulty(&fault)),
        None if wanted && state.view.is_empty() => Err(no_view(host, "its state file has no view")),
        _ => Ok(state.env),
    }
}

/// Attaches the job in place of Prolog. Slurm skips Prolog when an attempt starts on a node within 2 minutes of the end
/// of the previous one.
fn attach(host: &mut dyn Host, args: &PluginArgs) -> Outcome {
    let (Some(job), Some((uid, gid))) = (host.job_id(), host.owner()) else {
        return Err(no_view(host, "Slurm did not report the job's owner"));
    };
    let (restart, node) = (host.restart().unwrap_or(0), host.machine());
    let listed = host.getenv("SLURM_JOB_NODELIST").and_then(|list| hostlist::expand(&list).ok());
    let nodes = listed.filter(|nodes| !nodes.is_empty()).unwrap_or_else(|| vec![node.clone()]);
    let deadline = Deadline::start(ATTACH_BUDGET);
    let budget_ms = deadline.daemon_budget_ms();
    let question = Attach { job, restart, at_least: true, uid, gid, node: node.clone(), nodes, budget_ms };
    match call(&args.socket, NodeRequest::Attach(question), deadline) {
        Ok(NodeReply::Attached { view, env }) => {
            let state = JobState { restart, view, env: env.clone(), fault: None };
            // Save the reply, so that other tasks need not ask again. A failure to save it is not fatal.
            if let Err(error) = StateDir::new(&args.job_dir).write(job, &state) {
                host.log_error(&format!("forebay: {error}"));
            }
            Ok(env)
        }
        Ok(NodeReply::Failed(fault)) => Err(faulty(&fault)),
        Ok(_) => Err(no_view(host, "the node's Forebay client has no view for the job")),
        Err(error) => Err(faulty(&call_fault(&error, &node))),
    }
}

fn set(host: &mut dyn Host, env: BTreeMap<String, String>, chosen: &UserOptions) -> Result<(), String> {
    let ours = env.iter().filter(|(name, _)| name.starts_with(OUR_ENV)).map(|(n, v)| (n.as_str(), v.as_str()));
    ours.chain(chosen.spec.is_some().then_some((DIRECTIVES, "1")))
        .try_for_each(|(name, value)| host.setenv(name, value).map_err(|code| not_set(name, code)))
}

fn has_directives(host: &dyn Host) -> bool {
    host.getenv(DIRECTIVES).is_some_and(|value| !value.is_empty() && value != "0")
}

/// Reads the daemon's reply for this attempt from the state file. Returns `None` for an earlier attempt's state, and
/// for a fault that Prolog raised itself because it got no reply. A later attempt than Slurm reports is accepted: Slurm
/// 22.05 always reports 0 here, while Prolog sees the real number.
fn state(host: &dyn Host, args: &PluginArgs) -> Result<Option<JobState>, String> {
    let job = host.job_id().ok_or("Slurm did not report the job's id")?;
    let restart = host.restart().unwrap_or(0);
    let state = StateDir::new(&args.job_dir).read(job).map_err(|error| error.to_string())?;
    let answered = |state: &JobState| !state.fault.as_ref().is_some_and(is_own);
    Ok(state.filter(|state| state.restart >= restart && answered(state)))
}

fn faulty(fault: &Fault) -> String {
    format!("forebay: {}: {}", fault.code, fault.text)
}

fn not_set(name: &str, code: i32) -> String {
    format!("forebay: E-JOB-ENV: Slurm rejected variable {name} (error {code}). Tell your site.")
}

fn no_view(host: &dyn Host, reason: &str) -> String {
    let (job, node) = (host.job_id().unwrap_or(0), host.machine());
    format!(
        "forebay: E-JOB-NOVIEW: job {job} asks for its data through Forebay, but node {node} does not have it: {reason}. \
         The job was stopped so that it does not run without data. Submit it again, with --exclude={node} if it happens there \
         only, and tell your site."
    )
}

#[cfg(test)]
#[path = "task_tests.rs"]
pub mod tests;
