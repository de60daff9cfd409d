//! Slurm's Prolog on a compute node: mounts the filesystem if necessary, asks the node's client daemon to attach the
//! job, stores the reply in a job state file for the SPANK plugin, and recalls the paths of the site's path rules.
//!
//! Slurm runs it as root, without arguments or `PATH`, before the job's first task on this node, possibly several times
//! for one attempt. A failing Prolog drains its node, so this one fails only when the daemon has proven a fault of this
//! node. For any other fault it exits with 0, requeues the job if another attempt can succeed, and leaves draining to
//! the stager. It also records the fault in the state file, so that the plugin fails a job that was not requeued. It
//! waits for `[node] prolog_budget` (15 s by default), and after a fault up to 27 s more for Slurm and the stager.
#![forbid(unsafe_code)]

mod attach;
mod heal;
mod limit;
mod recall;

use std::process::ExitCode;
use std::time::Duration;

use forebay_hook::{Deadline, Settings};

const DEFAULT_BUDGET: Duration = Duration::from_secs(15);

/// Runs the program `forebay-prolog`.
pub fn main() -> ExitCode {
    forebay_program::print_version_if_requested("forebay-prolog");
    let (settings, problems) = Settings::load(std::env::args_os().skip(1), ("node", "prolog_budget"), DEFAULT_BUDGET);
    for problem in problems {
        forebay_program::message!("forebay-prolog: {problem}");
    }
    let deadline = Deadline::start(settings.budget);
    match attach::run(&settings, |name| std::env::var(name).ok(), deadline) {
        attach::Verdict::Go => ExitCode::SUCCESS,
        attach::Verdict::Drain => ExitCode::FAILURE,
    }
}
