//! Slurm's Epilog on a compute node: asks the node's client daemon to flush the job's dirty data and detach the job,
//! and removes the job's state file. [`heal`] handles a client that has died, and unmounts an idle node.
//!
//! Slurm runs it as root, without arguments or `PATH`, after the job's last task on this node. It also runs when Prolog
//! never did, when nothing is mounted, and again after a reboot of the node. A failing Epilog drains its node, so this
//! one fails only when the daemon has proven a fault of this node. The stager finds and finishes any other work that is
//! left undone. It takes at most `[flush] epilog_budget` (20 s by default).
//!
//! On the controller the same program is Slurm's job completion hook; see [`completion`].
#![forbid(unsafe_code)]

mod completion;
mod detach;
mod heal;

use std::process::ExitCode;
use std::time::Duration;

use forebay_hook::{Deadline, Settings};

const DEFAULT_BUDGET: Duration = Duration::from_secs(20);

/// Runs the program `forebay-epilog`.
pub fn main() -> ExitCode {
    forebay_program::print_version_if_requested("forebay-epilog");
    let (settings, problems) = Settings::load(std::env::args_os().skip(1), ("flush", "epilog_budget"), DEFAULT_BUDGET);
    for problem in problems {
        forebay_program::message!("forebay-epilog: {problem}");
    }
    let var = |name: &str| std::env::var(name).ok();
    if completion::is_requested(var) {
        let Err(error) = completion::record(&settings.endings_dir, var) else { return ExitCode::SUCCESS };
        forebay_program::message!(
            "forebay-epilog: cannot record the job's ending in {}: {error}",
            settings.endings_dir.display()
        );
        return ExitCode::FAILURE;
    }
    let deadline = Deadline::start(settings.budget);
    match detach::run(&settings, var, deadline) {
        detach::Verdict::Done => ExitCode::SUCCESS,
        detach::Verdict::Drain => ExitCode::FAILURE,
    }
}
