//! Runs another program for a hook, within a deadline and without the hook's environment, which users can influence.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::call::Deadline;

/// Returns a command for `program` with a minimal environment.
pub(crate) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs([("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"), ("LC_ALL", "C")]).current_dir("/");
    command
}

/// Runs a command and returns its output. The error is one line that says why it failed.
pub(crate) fn run(command: &mut Command, deadline: Deadline) -> Result<String, String> {
    let name = Path::new(command.get_program()).display().to_string();
    let cannot_run = |error| format!("cannot run {name}: {error}");
    let late = || format!("{name} did not finish within {} ms", deadline.budget_ms());
    let left = deadline.remaining().ok_or_else(late)?;
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let child = child.map_err(cannot_run)?;
    let pid = Pid::from_raw(child.id().cast_signed());
    let (sender, ended) = mpsc::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(child.wait_with_output()))).map_err(cannot_run)?;
    let Ok(output) = ended.recv_timeout(left) else {
        // This fails only if the program has just ended.
        let _ = kill(pid, Signal::SIGKILL);
        return Err(late());
    };
    let output = output.map_err(cannot_run)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
    Err(if message.is_empty() { format!("{name} ended with {}", output.status) } else { message })
}
