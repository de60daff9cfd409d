//! The user's command-line options, and the plugin's arguments in `plugstack.conf`.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use forebay_control::node::{DEFAULT_JOB_DIR, DEFAULT_SOCKET};

/// Option id of `--forebay=`, which Slurm passes to the callback.
pub const SPEC: i32 = 1;
/// Option id of `--forebay-strict`.
pub const STRICT: i32 = 2;
/// Option id of `--forebay-bypass`.
pub const BYPASS: i32 = 3;

/// Options the user gave.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct UserOptions {
    /// Text of `--forebay=`, the last one given.
    pub spec: Option<String>,
    /// Whether `--forebay-strict` was given.
    pub strict: bool,
    /// Whether `--forebay-bypass` was given.
    pub bypass: bool,
}

/// Slurm hands options to a callback that has no handle, so they must be kept here until the next hook.
static USER_OPTIONS: Mutex<UserOptions> = Mutex::new(UserOptions { spec: None, strict: false, bypass: false });

/// Every value of `--forebay=`, in order. Slurm itself keeps only the last.
static SPECS: Mutex<Specs> = Mutex::new(Specs { values: Vec::new(), first_component: None });

/// The values of `--forebay=` in a submitting command.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Specs {
    /// The values so far: from the environment, then from `#SBATCH` lines, then from the command line.
    pub values: Vec<String>,
    /// How many of them belong to the first component of a heterogeneous job; `None` while that one is being read.
    pub first_component: Option<usize>,
}

/// Returns the values of `--forebay=` at the end of a job component's options.
pub fn end_component() -> Specs {
    let mut specs = SPECS.lock().unwrap_or_else(PoisonError::into_inner);
    let so_far = specs.clone();
    specs.first_component.get_or_insert(so_far.values.len());
    so_far
}

/// Stores one option. Returns false if the option is unknown or its value is missing.
pub fn keep(number: i32, value: Option<&str>) -> bool {
    let mut chosen = USER_OPTIONS.lock().unwrap_or_else(PoisonError::into_inner);
    match (number, value) {
        (SPEC, Some(spec)) => {
            chosen.spec = Some(spec.to_owned());
            SPECS.lock().unwrap_or_else(PoisonError::into_inner).values.push(spec.to_owned());
        }
        (STRICT, _) => chosen.strict = true,
        (BYPASS, _) => chosen.bypass = true,
        _ => return false,
    }
    true
}

/// Returns the options stored so far.
pub fn kept() -> UserOptions {
    USER_OPTIONS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Arguments of the plugin's line in `plugstack.conf`.
#[derive(PartialEq, Eq, Debug)]
pub struct PluginArgs {
    /// `job_dir=`: where Prolog leaves job state.
    pub job_dir: PathBuf,
    /// `socket=`: where the node's client daemon listens.
    pub socket: PathBuf,
    /// `bypass_library=`: path of `libforebay_bypass.so`.
    pub bypass_library: Option<String>,
    /// `bypass=on`: every job gets the library, as if it had `--forebay-bypass`.
    pub bypass: bool,
    /// The arguments that were not recognised.
    pub unknown: Vec<String>,
}

impl PluginArgs {
    /// Reads the arguments.
    pub fn parse(args: &[String]) -> Self {
        let mut parsed = Self {
            job_dir: DEFAULT_JOB_DIR.into(),
            socket: DEFAULT_SOCKET.into(),
            bypass_library: None,
            bypass: false,
            unknown: Vec::new(),
        };
        for arg in args {
            match arg.split_once('=') {
                Some(("job_dir", path)) if path.starts_with('/') => parsed.job_dir = path.into(),
                Some(("socket", path)) if path.starts_with('/') => parsed.socket = path.into(),
                // A colon would split the path in LD_PRELOAD.
                Some(("bypass_library", path)) if path.starts_with('/') && !path.contains(':') => {
                    parsed.bypass_library = Some(path.to_owned());
                }
                Some(("bypass", "on")) => parsed.bypass = true,
                Some(("bypass", "off")) => parsed.bypass = false,
                _ => parsed.unknown.push(arg.clone()),
            }
        }
        parsed
    }
}

#[cfg(test)]
#[path = "options_tests.rs"]
mod tests;
