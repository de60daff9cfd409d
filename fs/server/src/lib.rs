//! The storage host, which `forebayd` runs.
//!
//! This crate connects the I/O-free logic crates to the network and the drives, and leaves all decisions to them. A
//! [`Host`] runs the cluster service (with the cluster group's state, if it has shard 0), the metadata shards that the
//! map assigns to it, its drives and a [`forebay_mover::Mover`]. All hosts run the same code, and the cluster map
//! says which serves what.
//!
//! Invariants:
//!
//! * A mutation is answered only after its log entry is flushed.
//! * A receipt is sent only after its chunk is flushed.
//! * A map is acted on only after it is stored.
#![forbid(unsafe_code)]

mod access;
mod cluster;
mod dedup;
mod drives;
mod garbage;
mod handler;
mod host;
mod keyring;
pub mod master_key;
mod metadata;
mod monitoring;
mod packer;
pub mod program;
mod purge;
mod rebuild;
mod relay;
mod rewrite;
mod scrub;
mod tiering;

pub use forebay_drive::DriveSpec;
pub use forebay_meta::DEFAULT_MAX_LEASES;
pub use host::memory::HostMemory;
pub use host::new_store::replace_if_needed;
#[cfg(feature = "simulation")]
pub use host::store::SIMULATED_STORE;
pub use host::{Host, HostConfig, HostError};

/// The file in a host's directory that describes its last panic. The host raises an alert while the file exists, so
/// that a quick restart does not hide the panic.
pub const PANIC_RECORD: &str = "last-panic";
