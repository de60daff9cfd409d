//! A deterministic simulator of a cluster's metadata. File data and drives are left to `forebay-simulator`.
//!
//! It runs the real cores in virtual time under heavy faults, and checks their invariants ([`Rule`]). One seed
//! determines a run, so a failing seed is a complete bug report. A run that exceeds its event limit also fails. The
//! `survey` program runs many seeds and reports each failure.
//!
//! [`run`] covers Raft, shards, leases, locks, delegation, directory splits and write-back, and [`run_snapshots`] adds
//! snapshots. Messages are lost, duplicated, delayed and reordered; links break in one or both directions; hosts crash and
//! lose unflushed writes; processes stall; clocks drift; leaders change; and sessions end.
//!
//! The I/O shells are modelled, not run: `host` models `server`'s `metadata`, and `client` models the `client` crate.
//! When a rule in a shell changes, its model must follow. Each file names the code that it models.
//!
//! [`InjectedBug`] injects bugs to prove that the checkers detect them.
//!
//! Not simulated: acquiring other clients' files in a delegated directory, cold tiers, and the kernel's caches.
#![forbid(unsafe_code)]

mod check;
mod client;
mod clock;
mod coordinator;
mod digest;
mod disk;
mod event;
mod faults;
mod history;
mod host;
mod net;
mod registry;
mod rng;
mod workload;
mod world;

pub use check::{Rule, Violation};
pub use faults::InjectedBug;
pub use world::{
    Outcome, run, run_killed, run_lookups, run_names, run_reservations, run_shared_file, run_snapshots, run_unoffered,
    run_unsplit, run_unwritten, run_wrong_clocks,
};
