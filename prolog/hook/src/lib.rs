//! Code shared by Forebay's Slurm hooks on a compute node.
//!
//! It reads the environment that Slurm gives a hook ([`JobKey`], [`Placement`]), expands hostlists ([`hostlist`]),
//! sends one request to the node's client daemon within a deadline ([`call`]), keeps one state file per job
//! ([`StateDir`]), and loads settings from the command line and `site.toml` ([`Settings`]). It does not know how the
//! daemon handles a request, nor which failures drain a node: that is each hook's own policy.
//!
//! On a node with a site configuration it also mounts the filesystem ([`ensure_mounted`]), lists the node's jobs
//! ([`Roster`]), and after a fault calls Slurm ([`QueuedJob`]) and the stager ([`report_fault`]).
//!
//! Invariants:
//!
//! * Users cannot redirect a hook: paths come from the command line and a root-owned file, never from the environment.
//! * No wait exceeds the hook's budget, and every reply, file and list is read with a size limit.
//! * There is no async runtime, and nothing that the SPANK plugin calls starts a thread or a program.
#![forbid(unsafe_code)]

mod call;
mod escalate;
pub mod hostlist;
mod job;
mod mount;
mod own_fault;
mod program;
mod roster;
mod settings;
mod state;

pub use call::{CallError, Deadline, MAX_REPLY_BYTES, call};
pub use escalate::{QueuedJob, report_fault};
pub use job::{EnvError, JobKey, Placement};
pub use mount::{Client, MountFault, NO_MOUNT, ensure_mounted};
pub use own_fault::{CLIENT_AWAY, CLIENT_LATE, CLIENT_REPLY, HOOK_ENV, call_fault, env_fault, is_own, is_retryable};
pub use roster::{Presence, Roster};
pub use settings::{DEFAULT_SITE, Settings, SettingsError};
pub use state::{MAX_STATE_BYTES, StateDir, StateError};
