//! Loads the verbs library and wraps its C table in safe types.
//!
//! An [`Adapter`] registers the process's buffer pool with the machine's RDMA devices. It connects to peers, or
//! accepts them through a [`Listener`]; either way the result is a [`QueuePair`]. A queue pair keeps the memory of
//! every work request that it has posted until the request completes or the queue pair is destroyed.
//!
//! A machine that can forge the packets of a connection has its peer's [access](Access) to memory.
//! This crate knows nothing of requests, credits or authentication, which belong to `forebay-net`.

mod adapter;
mod endpoint;
mod error;
mod interface;
mod library;
mod listener;
mod queue_pair;
pub mod table;

pub use adapter::{Access, Adapter, Counts};
pub use error::VerbsError;
pub use library::{LIBRARY, find_device};
pub use listener::{ConnectRequest, Listener};
pub use queue_pair::{Completed, QueuePair, Target};

/// What each side sends the other while connecting.
pub type PrivateData = [u8; table::PRIVATE_DATA_BYTES];
