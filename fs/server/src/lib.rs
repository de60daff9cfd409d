//! The storage host, which `forebayd` runs.
//!
//! This crate connects the I/O-free logic crates to the network and the drives, and leaves all decisions to them. A
//! [`Host`] runs the cluster service (with the cluster group's state, if it has shard 0), the metadata shards that the
//! map assigns to it, its drives and the movers. All hosts run the same code, and the cluster map says which serves
//! what.
//!
//! Invariants:
//!
//! * A mutation is answered only after its log entry is flushed.
//! * A receipt is sent only after its chunk is flushed.
//! * A map is acted on only after it is stored.
#![forbid(unsafe_code)]

mod access;
mod activity;
mod clock;
mod cluster_service;
mod counters;
mod damage;
mod dedup;
mod drives;
mod found;
mod garbage;
mod handler;
mod heartbeat;
mod host;
mod identity;
mod keyring;
pub mod master_key;
mod metadata;
mod metrics;
pub mod mover;
mod new_drive;
mod packer;
mod paths;
mod peers;
mod placement;
mod quota;
mod rebuild;
mod reconcile;
mod recovery;
mod report;
mod scrub;
mod snapshots;
mod store;
mod tiering;
mod upgrade;
pub mod uploads;

pub use forebay_meta::DEFAULT_MAX_LEASES;
pub use host::{Host, HostConfig, HostError};
pub use identity::DriveSpec;
