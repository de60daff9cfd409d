//! Harness errors, with enough context to diagnose a failure without opening a log.

use std::path::PathBuf;
use std::time::Duration;

/// An error of the harness or of a program that it ran.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// A lab needs root to create namespaces and mounts and to run processes as other users.
    #[error("a lab needs root: run this as root (it changes nothing outside its own namespaces)")]
    NotRoot,
    /// A program the harness calls is not installed.
    #[error("{program} is not installed: apt-get install {package}, or run tests/run, which installs it")]
    MissingProgram {
        /// File name of the program.
        program: String,
        /// The Debian package that provides it.
        package: String,
    },
    /// A program of this workspace is not built.
    #[error("{0} is not built: cargo build --workspace --bins")]
    NotBuilt(PathBuf),
    /// No node has this name.
    #[error("the lab has no node {0}")]
    UnknownNode(String),
    /// The node's processes are gone (power failure), or were never started.
    #[error("node {0} is powered off: boot it first")]
    NodeDown(String),
    /// A system call or a file operation failed.
    #[error("{what}: {source}")]
    Io {
        /// What was attempted, naming the file or process.
        what: String,
        source: std::io::Error,
    },
    /// A wait timed out.
    #[error("{what}: timed out after {:.1} s{}", waited.as_secs_f64(), detail(.last_seen))]
    Deadline {
        /// The awaited condition.
        what: String,
        /// The time spent waiting.
        waited: Duration,
        /// The last observed state; may be empty.
        last_seen: String,
    },
    /// A program exited unsuccessfully.
    #[error("on {node}: `{command}` ended with {status}{}", detail(.output))]
    CommandFailed {
        /// The node on which it ran.
        node: String,
        /// The command line.
        command: String,
        /// Exit code or signal.
        status: String,
        /// Its standard output and standard error.
        output: String,
    },
    /// Daemons logged ERROR or WARN lines that the test did not expect.
    #[error("unexpected warnings or errors in the daemons' logs:\n{0}")]
    Complaints(String),
    /// The lab did not come up, or died.
    #[error("the lab {0}")]
    Lab(String),
    /// A measurement failed or is missing.
    #[error("not everything was measured:\n{0}")]
    Bench(String),
    /// Debian packages for a benchmark baseline are missing and cannot be installed.
    #[error(
        "cannot install {packages}: apt-get install {packages} by hand, or leave it out of --peers; apt-get said:\n{said}"
    )]
    Packages {
        /// The package names.
        packages: String,
        /// The tail of the installer's output.
        said: String,
    },
    /// A benchmark baseline failed to start or failed during a workload.
    #[error("{error}\nthe ends of its logs:\n{logs}\nto go on without it, leave it out of --peers")]
    Peer {
        error: Box<LabError>,
        /// The last lines that its daemons logged.
        logs: String,
    },
    /// Slurm's output could not be parsed, or Slurm is in an unexpected state.
    #[error("slurm: {0}")]
    Slurm(String),
}

fn detail(text: &str) -> String {
    if text.trim().is_empty() { String::new() } else { format!("; seen:\n{}", text.trim_end()) }
}

/// Adds a description of the attempted operation to an I/O error.
pub trait Context<T> {
    /// Turns an I/O error into [`LabError::Io`] with `what` in front.
    fn context(self, what: impl FnOnce() -> String) -> Result<T, LabError>;
}

impl<T, E: Into<std::io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, LabError> {
        self.map_err(|source| LabError::Io { what: what(), source: source.into() })
    }
}
