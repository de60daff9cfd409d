//! Runs another program with a time limit.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Slurm's commands retry for about 20 s when the controller is down, and for minutes without a configuration.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Returns the program's standard output. If it fails, the error is what it printed, on one line.
pub fn run(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("cannot run {name}: {error}"))?;
    let (stdout, stderr) = (collect(child.stdout.take()), collect(child.stderr.take()));
    let deadline = Instant::now() + TIMEOUT;
    let wait = |text: Receiver<String>| text.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    let (Ok(stdout), Ok(stderr)) = (wait(stdout), wait(stderr)) else {
        // Killing fails only if the program has just exited.
        let _ = child.kill().and_then(|()| child.wait());
        return Err(format!("{name} did not finish within {} s", TIMEOUT.as_secs()));
    };
    let status = child.wait().map_err(|error| format!("cannot wait for {name}: {error}"))?;
    if status.success() {
        return Ok(stdout);
    }
    let printed = one_line(if stderr.trim().is_empty() { &stdout } else { &stderr });
    Err(if printed.is_empty() { format!("{name}: {status}") } else { printed })
}

/// Replaces each run of white space with one space.
pub fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads a pipe to its end in another thread, so that a full pipe never blocks the program.
fn collect(pipe: Option<impl Read + Send + 'static>) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // After a read error, the text so far and the exit status still describe the result.
            let _ = pipe.read_to_end(&mut bytes);
        }
        let _ = sender.send(String::from_utf8_lossy(&bytes).into_owned());
    });
    receiver
}
