//! Epilog's work: ask the daemon to detach the job, then remove the state file that Prolog wrote.

use forebay_control::node::{Detach, FaultClass, NodeReply, NodeRequest};
use forebay_hook::{Deadline, JobKey, Settings, StateDir, call};

use crate::heal::Healer;

/// The outcome that Epilog reports to Slurm through its exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The node may take the next job.
    Done,
    /// The daemon has proven that this node is broken. Slurm drains it.
    Drain,
}

/// Detaches the job that `var` describes.
pub fn run(settings: &Settings, var: impl Fn(&str) -> Option<String>, deadline: Deadline) -> Verdict {
    let key = match JobKey::read(var) {
        Ok(key) => key,
        Err(error) => {
            forebay_program::message!("forebay-epilog: {error}");
            return Verdict::Done;
        }
    };
    let site = settings.site_config().unwrap_or_else(|error| {
        forebay_program::message!("forebay-epilog: nothing is unmounted or requeued until this is corrected: {error}");
        None
    });
    let healer = site.as_ref().map(|site| Healer { site, settings, key: &key });
    let interrupted = healer.as_ref().is_some_and(|healer| healer.handle_interruption(deadline));
    let verdict = if interrupted { Verdict::Done } else { detach(settings, &key, deadline) };
    let states = StateDir::new(&settings.job_dir);
    let has_view = || states.read(key.job).is_ok_and(|state| state.is_some_and(|state| !state.view.is_empty()));
    // After the detach, whose budget a client that does not answer must not use up.
    if let Some(healer) = healer.as_ref().filter(|_| !interrupted && !has_view()) {
        healer.report_dead_client(deadline.rest());
    }
    if let Err(error) = states.remove_unless_newer(key.job, key.restart) {
        forebay_program::message!("forebay-epilog: job {}: {error}", key.job);
    }
    if let Some(healer) = healer {
        healer.leave(interrupted, deadline);
    }
    verdict
}

fn detach(settings: &Settings, key: &JobKey, deadline: Deadline) -> Verdict {
    let (node, budget_ms) = (key.node.clone(), deadline.daemon_budget_ms());
    let question = Detach { job: key.leader, restart: key.restart, node, budget_ms };
    match call(&settings.socket, NodeRequest::Detach(question), deadline) {
        Ok(NodeReply::Detached { .. } | NodeReply::NoView) => Verdict::Done,
        Ok(NodeReply::Failed(fault)) => {
            forebay_program::message!("forebay-epilog: job {}: {}: {}", key.job, fault.code, fault.text);
            if fault.class == FaultClass::Node { Verdict::Drain } else { Verdict::Done }
        }
        Ok(other) => {
            forebay_program::message!(
                "forebay-epilog: job {}: the Forebay client answered a detach with {other:?}",
                key.job
            );
            Verdict::Done
        }
        Err(error) => {
            forebay_program::message!("forebay-epilog: job {}: {error}", key.job);
            Verdict::Done
        }
    }
}
