//! Forebay's SPANK plugin, which Slurm's commands and step daemons load.
//!
//! In `sbatch`, `salloc` and `srun`, it adds the options `--forebay=`, `--forebay-strict` and `--forebay-bypass`, and
//! refuses invalid directives (`submit`). Before each task on a node, it sets the `FOREBAY_*` variables that Prolog
//! left in the job's state file, asks the daemon itself if Prolog got no reply, or fails the task with a reason
//! (`task`). It then adds the bypass library to `LD_PRELOAD` (`bypass`), and applies the job's options (`start`).
//! The shell of `salloc` gets the variables from the stager (`shell`). `dispatch` routes Slurm's calls to these modules.
//!
//! Invariants:
//!
//! * Every hook call is synchronous, starts no thread, and keeps no state except the options and a fork handler.
//! * No panic unwinds into C.
//! * On a node, only the hooks before a task ever fail, because any other failure would drain the node.
//! * A job that asks for data never runs without it.
//!
//! The bindings (`sys`, `numbers`) are written by hand. They cover eight functions and a dozen constants that have been
//! stable since SPANK began, so the plugin needs only the version from Slurm's headers. Without the headers the crate
//! is empty; see `build.rs`.

#[cfg(any(slurm_headers, test))]
mod bypass;
#[cfg(any(slurm_headers, test))]
mod dispatch;
#[cfg(all(slurm_headers, not(test)))]
mod exports;
#[cfg(any(slurm_headers, test))]
mod host;
#[cfg(slurm_headers)]
mod numbers;
#[cfg(any(slurm_headers, test))]
mod options;
#[cfg(all(slurm_headers, not(test)))]
mod shell;
#[cfg(all(slurm_headers, not(test)))]
mod slurm;
#[cfg(any(slurm_headers, test))]
mod start;
#[cfg(any(slurm_headers, test))]
mod submit;
#[cfg(all(slurm_headers, not(test)))]
mod sys;
#[cfg(any(slurm_headers, test))]
mod task;
