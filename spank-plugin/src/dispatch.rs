//! Routes Slurm's hook calls to their handlers, and decides whether a failure or panic is reported to Slurm.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::host::{Context, Host};
use crate::options::{self, PluginArgs};
use crate::{bypass, start, submit, task};

/// Return code for Slurm: success.
pub const OK: i32 = 0;
/// Return code for Slurm: refuse the submission, or fail the task.
pub const FAILED: i32 = -1;

/// The SPANK hooks that the plugin implements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hook {
    /// The plugin has been loaded.
    Init,
    /// The options have been parsed.
    InitPostOpt,
    /// A task is about to start, and the process is still root.
    TaskInitPrivileged,
    /// A task is about to start, and the process has become its user's.
    TaskInit,
}

/// Handles one hook call and returns the code for Slurm. `args` are the plugin's arguments in `plugstack.conf`.
pub fn dispatch(hook: Hook, host: &mut dyn Host, args: &[String]) -> i32 {
    // Unwind safety: half-finished state does not outlive this call, because the command refuses or the task ends.
    match catch_unwind(AssertUnwindSafe(|| take(hook, host, &PluginArgs::parse(args)))) {
        Ok(answer) => answer,
        Err(_) => {
            host.log_error("forebay: the SPANK plugin has a bug (see the panic above); please report it");
            if may_fail(hook, host.context()) { FAILED } else { OK }
        }
    }
}

/// Whether a failure of this hook affects only the user's command or job. On a node, a failure of any hook but those
/// of a task drains the node.
fn may_fail(hook: Hook, context: Context) -> bool {
    match context {
        Context::Allocator | Context::Local => true,
        Context::Remote => matches!(hook, Hook::TaskInitPrivileged | Hook::TaskInit),
        Context::Other => false,
    }
}

fn take(hook: Hook, host: &mut dyn Host, args: &PluginArgs) -> i32 {
    let context = host.context();
    let result = match (hook, context) {
        (_, Context::Other) => Ok(()),
        (Hook::Init, Context::Allocator) => {
            submit::forget_outer_job(host, args);
            init(host, args)
        }
        (Hook::Init, _) => init(host, args),
        (Hook::InitPostOpt, Context::Allocator | Context::Local) => submit::check(host, &options::end_component()),
        (Hook::TaskInitPrivileged, Context::Remote) => {
            let chosen = options::kept();
            task::prepare(host, args, &chosen).map(|()| bypass::prepare(host, args, &chosen))
        }
        (Hook::TaskInit, Context::Remote) => start::prepare(host),
        (Hook::InitPostOpt | Hook::TaskInitPrivileged | Hook::TaskInit, _) => Ok(()),
    };
    match result {
        Ok(()) => OK,
        Err(_) if !may_fail(hook, context) => OK,
        Err(Refused) => FAILED,
    }
}

/// The hook failed, and the reason has already been reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Refused;

fn init(host: &mut dyn Host, args: &PluginArgs) -> Result<(), Refused> {
    for arg in &args.unknown {
        host.log_error(&format!(
            "forebay: plugstack.conf: {arg:?} is not a valid argument; use job_dir=/DIRECTORY, socket=/PATH, \
             bypass_library=/PATH and bypass=on|off"
        ));
    }
    host.register_options().map_err(|code| {
        host.log_error(&format!(
            "forebay: Slurm refused the plugin's options (error {code}); rebuild it for this Slurm version"
        ));
        Refused
    })
}

#[cfg(test)]
#[path = "dispatch_tests.rs"]
mod tests;
