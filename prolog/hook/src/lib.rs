//! Code shared by Forebay's Slurm hooks on a compute node.
//!
//! It reads the environment that Slurm gives a hook ([`JobKey`], [`Placement`]), expands hostlists ([`hostlist`]),
//! sends one request to the node's client daemon within a deadline ([`call`]), keeps one state file per job
//! ([`StateDir`]), and loads settings from the command line and `site.toml` ([`Settings`]). It does not know how the
//! daemon handles a request, nor which failures drain a node: that is each hook's own policy.
//!
//! Invariants:
//!
//! * Users cannot redirect a hook: paths come from the command line and a root-owned file, never from the environment.
//! * No wait exceeds the hook's budget, and every reply, file and list is read with a size limit.
//! * There are no threads and no async runtime, because a hook starts and ends within milliseconds.
#![forbid(unsafe_code)]

mod call;
pub mod hostlist;
mod job;
mod own_fault;
mod settings;
mod state;

pub use call::{CallError, Deadline, MAX_REPLY_BYTES, call};
pub use job::{EnvError, JobKey, Placement};
pub use own_fault::{CLIENT_AWAY, CLIENT_LATE, CLIENT_REPLY, HOOK_ENV, call_fault, env_fault, is_own};
pub use settings::{DEFAULT_SITE, Settings, SettingsError};
pub use state::{MAX_STATE_BYTES, StateDir, StateError};
