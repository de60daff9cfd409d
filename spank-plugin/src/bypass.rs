//! Adds the bypass library to a task's `LD_PRELOAD`, on the node, just before the task starts.
//!
//! The library only makes I/O faster, so nothing here ever fails a task.

use std::path::Path;

use crate::host::Host;
use crate::options::{PluginArgs, UserOptions};

/// The user's opt-out variable: `0` disables the library, even if the job or the site enables it.
pub const SWITCH: &str = "FOREBAY_BYPASS";
/// The values with which the library turns itself off.
const OFF: [&str; 4] = ["0", "off", "no", "false"];
const PRELOAD: &str = "LD_PRELOAD";
/// Set once the user has been warned. Later steps of the job inherit it and do not repeat the warning.
const WARNED: &str = "FOREBAY_WARNED_OF_BYPASS";

/// Appends the library to the task's `LD_PRELOAD` if `--forebay-bypass` or the site asks for it.
pub fn prepare(host: &mut dyn Host, args: &PluginArgs, chosen: &UserOptions) {
    if !chosen.bypass && !args.bypass {
        return;
    }
    let off = host.getenv(SWITCH).is_some_and(|value| OFF.iter().any(|off| value.eq_ignore_ascii_case(off)));
    let Some(library) = &args.bypass_library else {
        if !off {
            warn(host, "plugstack.conf names no bypass_library");
        }
        return;
    };
    let present = Path::new(library).is_file();
    if !off && !present {
        warn(host, &format!("{library} is missing"));
    }
    // A step inherits the batch script's value, which may come from another node. With a missing library in it, the dynamic loader
    // would print an error in every process.
    let old = host.getenv(PRELOAD).unwrap_or_default();
    let Some(new) = edit(&old, library, present && !off) else { return };
    if old.contains(char::REPLACEMENT_CHARACTER) {
        warn(host, "LD_PRELOAD is not UTF-8 text and is left as it is");
    } else if let Err(code) = host.setenv(PRELOAD, &new) {
        warn(host, &format!("Slurm refuses to set LD_PRELOAD (error {code})"));
    }
}

/// Removes the library from the environment that a job passes on to one that it submits.
pub fn forget(host: &mut dyn Host, args: &PluginArgs) {
    let old = host.own_env(PRELOAD).filter(|old| !old.contains(char::REPLACEMENT_CHARACTER));
    if let Some(new) = old.zip(args.bypass_library.as_ref()).and_then(|(old, library)| edit(&old, library, false)) {
        host.set_own_env(PRELOAD, Some(new.as_str()).filter(|new| !new.is_empty()));
    }
}

/// Returns the list `preload` with `library` added or removed, or `None` if it needs no change. The loader splits the
/// list at colons and spaces.
fn edit(preload: &str, library: &str, wanted: bool) -> Option<String> {
    let entries = || preload.split([':', ' ']).filter(|entry| !entry.is_empty());
    if entries().any(|entry| entry == library) == wanted {
        return None;
    }
    let others = entries().filter(|entry| *entry != library);
    Some(others.chain(wanted.then_some(library)).collect::<Vec<_>>().join(":"))
}

fn warn(host: &mut dyn Host, cause: &str) {
    if host.getenv(WARNED).is_some() {
        return;
    }
    if host.local_task().unwrap_or(0) == 0 {
        let node = host.machine();
        host.print_to_user(&format!(
            "forebay: the bypass library is not loaded on node {node}: {cause}. The job runs, with its I/O through the kernel. \
             Tell your site, or set {SWITCH}=0."
        ));
    }
    // If this fails, the next step only repeats the warning.
    let _ = host.setenv(WARNED, "1");
}

#[cfg(test)]
#[path = "bypass_tests.rs"]
mod tests;
