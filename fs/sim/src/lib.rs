//! A deterministic simulator of a whole cluster.
//!
//! Job: run the real cores in virtual time from one seed, in worlds in which nearly everything goes wrong, and check what must hold ([`Rule`])
//! all the same. A seed decides everything, and a seed that breaks a rule is a bug report. What goes on for ever is one too: a run has a
//! bound. The program `survey` runs many seeds and says what each has found.
//!
//! * The world of names ([`run`]): consensus groups, shards, lease tables and locks on hosts; leases, delegated directories with their
//!   log, directories that are split, files that are written behind, and locks at clients. Messages are lost, doubled, late and out of order, links break in one or both
//!   directions, hosts crash and lose what they had not flushed, hosts and clients stand still, clocks run apart, leaders change, and
//!   sessions end.
//! * The world of bytes ([`run_whole`]): drives, the cluster group, what restores redundancy, write-back and packing, and on the same hosts the consensus
//!   groups and shards of the first world, whose replicas move; see `bytes`. [`run_bytes`] has one copy of each shard instead. [`run_crashed`] crashes it at one
//!   effect boundary after the other.
//!
//! Around the cores stands what the shells do, without threads: `host` is the twin of `server`'s `metadata` and `client`
//! that of the `client` crate. Where a shell's rule changes, its twin has to follow; each file names its own.
//!
//! That checkers notice is checked too: [`Sabotage`] breaks hosts, clients or stores on purpose.
//!
//! Not simulated: files of others that are adopted, cold tiers. The kernel is not there either: a client
//! forgets at once.
#![forbid(unsafe_code)]

mod bytes;
mod check;
mod client;
mod clock;
mod dice;
mod digest;
mod disk;
mod event;
mod faults;
mod history;
mod host;
mod net;
mod registry;
mod workload;
mod world;

pub use bytes::{Victims, run_bytes, run_crashed, run_sound, run_unbuffered, run_uncopied, run_unshared, run_whole};
pub use check::{Rule, Violation};
pub use faults::Sabotage;
pub use world::{Outcome, run, run_killed, run_names, run_unoffered, run_unsplit, run_unwritten};
