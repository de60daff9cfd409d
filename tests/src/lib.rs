//! The harness for Forebay's real-process tests, demo and benchmark.
//!
//! It runs whole clusters on one machine without changing that machine. A [`lab::Lab`] is a process tree in private
//! namespaces, with named nodes that each have their own address, mounts, processes and host name.
//!
//! * [`cluster`] and [`site`] run Forebay, [`slurm::Slurm`] runs a real Slurm, and [`process::Daemon`] runs one daemon.
//! * [`churn`] generates metadata load, [`logs`] checks the daemons' logs, and [`footprint`] finds leftovers.
//! * [`demo`] and [`mod@bench`] implement the demo and the benchmark, and [`tidy`] checks the source tree.
//!
//! Invariants: every wait has a timeout; a lab leaves nothing behind, however its owner exits; no `unsafe`. This crate
//! runs Forebay's programs by name and links none of them.
#![forbid(unsafe_code)]

pub mod bench;
pub mod churn;
pub mod cluster;
pub mod demo;
pub mod error;
pub mod footprint;
pub mod init;
pub mod keeper;
pub mod lab;
pub mod logs;
pub mod mounted;
pub mod node;
pub mod ns;
pub mod paths;
pub mod pjdfstest;
pub mod posix;
pub mod process;
pub mod script;
pub mod site;
pub mod slurm;
pub mod slurm_config;
pub mod slurm_release;
pub mod spec;
pub mod tidy;
pub mod vault;
pub mod wait;

pub use cluster::{Cluster, ClusterSettings};
pub use error::LabError;
pub use footprint::{Footprint, Leftovers};
pub use lab::Lab;
pub use mounted::Mounted;
pub use node::{Node, NodeCommand, User};
pub use process::Daemon;
pub use site::{Site, SiteSettings};
pub use slurm::{Job, Slurm, SlurmSettings};
pub use slurm_release::SlurmRelease;
