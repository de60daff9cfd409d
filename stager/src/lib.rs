//! Job staging: brings a job's inputs to the hot tier before it starts and exports its outputs after it ends, as its
//! `#FOREBAY` lines direct.
//!
//! [`core`] makes all decisions and the other modules do the I/O. [`slurm`] and [`fs`] are the interfaces to Slurm and
//! the filesystem, [`journal`] stores the records, [`server`] serves users' requests, and [`daemon`] runs the loop.
//! `forebay job` calls [`forebay_control::client`]. Losing the daemon delays jobs but never damages data; see
//! `docs/internals/staging.md` for the invariants.
#![forbid(unsafe_code)]
#![recursion_limit = "256"]

pub mod access;
pub mod audit;
pub mod check;
pub mod core;
pub mod daemon;
pub mod forebay_fs;
pub mod fs;
mod health;
pub mod inspect;
mod job_io;
pub mod journal;
pub mod metrics;
pub mod node_faults;
pub mod own_files;
pub mod path_rules;
pub mod perform;
pub mod program;
pub mod purge;
pub mod s3_keys;
pub mod saves;
pub mod server;
pub mod settings;
pub mod slurm;
mod snapshot_input;
pub mod stall_detector;
pub mod throughput;
pub mod workspaces;
