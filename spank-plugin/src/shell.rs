//! Gives the command or shell that `salloc` starts the job's variables.
//!
//! SPANK has no hook between the allocation and that command. `salloc` sets `SLURM_JOB_ID` in its own environment and
//! then forks, so a fork handler asks the stager in the child, which has only one thread.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::{Mutex, Once, PoisonError};

/// The variables as they were before the submission, which clears those of Forebay.
struct Before {
    job: Option<OsString>,
    site: Option<OsString>,
}

static BEFORE: Mutex<Option<Before>> = Mutex::new(None);

/// Installs the handler, once.
pub fn prepare() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = Before { job: env::var_os("SLURM_JOB_ID"), site: env::var_os("FOREBAY_SITE") };
        *BEFORE.lock().unwrap_or_else(PoisonError::into_inner) = Some(before);
        // SAFETY: the handler does not unwind, and the C library removes it when the plugin is unloaded.
        unsafe { nix::libc::pthread_atfork(None, None, Some(in_child)) };
    });
}

extern "C" fn in_child() {
    let _ = std::panic::catch_unwind(|| {
        // Taking it keeps a fork for the request below from asking again.
        let Some(before) = BEFORE.try_lock().ok().and_then(|mut before| before.take()) else { return };
        let Some(job) = env::var_os("SLURM_JOB_ID").filter(|job| Some(job) != before.job.as_ref()) else { return };
        match variables(job, before.site) {
            // SAFETY: the child of a fork has no other thread.
            Ok(all) => all.into_iter().for_each(|(name, value)| unsafe { env::set_var(name, value) }),
            Err(cause) => {
                eprintln!(
                    "forebay: warning: only job steps have the FOREBAY_* variables, because 'forebay job env' failed: {cause}"
                );
            }
        }
    });
}

fn variables(job: OsString, site: Option<OsString>) -> Result<BTreeMap<String, String>, String> {
    let mut command = Command::new("forebay");
    command.args(["--json", "job", "env"]).arg(job).envs(site.map(|site| ("FOREBAY_SITE", site)));
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(output.status.to_string());
    }
    serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
}
