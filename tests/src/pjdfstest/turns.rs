//! A wrapper for the program through which test scripts make system calls. It runs the real one on each mount in turn.
//!
//! Scripts start it for one or a few calls, in a directory of the first mount. On the second mount's turn, the wrapper
//! rewrites the working directory and the path arguments from the first mount to the second.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// The name by which the scripts call the program.
pub const PROGRAM: &str = "pjdfstest";
/// The name of the real program, in the same directory.
pub const REAL: &str = "pjdfstest-real";
/// The wrapper's name in this workspace.
pub const OURS: &str = "forebay-pjdfstest";
/// Environment variable with all mounts, separated by colons.
pub const MOUNTS: &str = "FOREBAY_MOUNTS";
/// Environment variable with the path of a per-script file that counts the calls.
pub const TURN: &str = "FOREBAY_TURN";

/// Execs the real program on the mount whose turn it is. Returns only on failure.
pub fn take(args: impl Iterator<Item = OsString>) -> Result<()> {
    let mounts = std::env::var(MOUNTS).context(MOUNTS)?;
    let mounts: Vec<&str> = mounts.split(':').collect();
    let file = PathBuf::from(std::env::var_os(TURN).context(TURN)?);
    let turns: usize = std::fs::read_to_string(&file)?.parse()?;
    std::fs::write(&file, (turns + 1).to_string())?;
    let (first, here) = (mounts[0], mounts[turns % mounts.len()]);
    let program = std::env::args_os().next().context("a program has a name")?;
    let mut command = Command::new(Path::new(&program).with_file_name(REAL));
    command.args(args.map(|arg| moved(arg, first, here)));
    if first != here {
        command.current_dir(moved(std::env::current_dir()?.into(), first, here));
    }
    Err(command.exec().into())
}

/// Rewrites a path under the mount `first` to the mount `here`. Returns any other argument unchanged.
fn moved(path: OsString, first: &str, here: &str) -> OsString {
    match path.to_str().and_then(|path| path.strip_prefix(first)) {
        Some(below) if below.is_empty() || below.starts_with('/') => format!("{here}{below}").into(),
        _ => path,
    }
}

#[cfg(test)]
#[path = "turns_tests.rs"]
mod tests;
