//! The mount: a filesystem of a cluster under a directory of this node.
//!
//! Job: translate between the kernel's FUSE requests and the client library ([`fuse`]), bring a mount up and take it
//! down ([`daemon`], [`launch`], [`guard`], what `forebay-client` is made of), and answer the node's own
//! callers: Prolog, Epilog and `forebay local` ([`node`]).
//!
//! Invariants: the kernel believes no more than the client does under its leases, and reads by itself only what never changes ([`Passthrough`]);
//! every request ends at the client's deadline; no
//! thread that reads requests waits for one. Nothing outside this crate knows FUSE, and this crate knows neither
//! shards nor drives.
#![forbid(unsafe_code)]

mod cache_file;
pub mod daemon;
mod datasets;
mod error;
pub mod fuse;
pub mod guard;
pub mod launch;
pub mod mounts;
pub mod node;
mod options;
mod passthrough;
mod traffic;

pub use error::MountError;
pub use options::{DEFAULT_KEY, DEFAULT_LOG, DEFAULT_PORT, Datasets, MountOptions, MountSource};
pub use passthrough::Passthrough;
pub use traffic::Traffic;
