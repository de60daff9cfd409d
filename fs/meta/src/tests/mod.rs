//! Tests of the whole metadata state machine, through its public interface.

mod ahead;
mod bytes;
mod capacity;
mod clocks;
mod commits;
mod dedup;
mod delegation;
mod errnos;
mod frozen;
mod fsck;
mod lists;
mod loans;
mod moves;
mod namespace;
mod permissions;
mod quota;
mod ragged;
mod remote_dirs;
mod reservation;
mod sealed;
mod sessions;
mod shapes;
mod slots;
mod snapshots;
mod sparse;
mod split;
pub(crate) mod world;
