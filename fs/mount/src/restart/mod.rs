//! `forebay local restart`: hands a busy mount to a new program.
//!
//! The daemon executes the new program in its own process. So its pid, its cgroup, its guard and its FUSE connections
//! stay, and neither a service manager nor the Epilog sees a change.
//!
//! [`request`] carries the command. [`program`] tries the new program first. [`predecessor`] pauses the mount, flushes
//! and saves its [`state`], and [`exec`] passes that on with the descriptors. [`successor`] continues. [`relay`]
//! moves the mount to another process instead.
//!
//! Invariants:
//!
//! * Until `execve`, any failure leaves the old program serving.
//! * A new program that cannot take the state executes the old one again.
//! * If neither serves in time, the process dies, and its guard treats that as any other death.

mod error;
mod exec;
pub(crate) mod predecessor;
mod program;
pub(crate) mod relay;
mod request;
pub(crate) mod state;
mod successor;

pub use error::RestartError;
pub use exec::Handover;
pub(crate) use exec::{Descriptors, Inherited};
pub use program::check;
pub(crate) use request::{Call, Request, socket_of};
pub use request::{Restarted, restart};
pub(crate) use successor::inherit;
pub use successor::resume;

/// Whether another client has started this process, to try it or to hand it a mount.
pub(crate) fn is_in_progress() -> bool {
    let first = std::env::args_os().nth(1).unwrap_or_default();
    std::env::var_os(exec::VARIABLE).is_some() || first.to_string_lossy().starts_with(program::CHECK_OPTION)
}
