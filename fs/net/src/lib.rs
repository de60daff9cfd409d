//! Encrypted, framed connections over TCP, and chunk transfers over RDMA.
//!
//! Carries a request for a [`forebay_wire::frame::Service`] from a caller to a [`Handler`] and the reply back, with
//! many requests in flight on one connection. Every failure says whether the request may have been executed
//! ([`NetError`]). A caller holds a [`Peer`] for each address; a host runs one [`Server`].
//!
//! A connection starts with TLS and the [`handshake`], followed by frames ([`forebay_wire::frame`]) in both
//! directions: requests from the side that connected, and replies, in any order, from the other. Connections and links
//! for chunks then leave TLS, and are sealed with keys exported from it.
//!
//! Chunk reads and writes ([`call_chunk`]) prefer an RDMA link after [`Connector::use_rdma`], and are repeated over
//! TCP if it fails.
//!
//! Invariants: no request is read from or sent to a peer that has not proved the cluster key or a credential. Only
//! chunks ever travel in clear text, and only where the host says so ([`ClearChunks`]). Every wait has a deadline, and
//! every queue is bounded. Any unexpected input closes the connection. This crate knows the services' names but nothing
//! of what they do.
#![forbid(unsafe_code)]

mod address;
mod call;
mod connection;
mod error;
mod frame_io;
pub mod handshake;
pub mod https;
mod in_place;
mod key;
#[cfg(test)]
mod lib_tests;
pub mod metrics;
mod payload;
mod peer;
mod rails;
mod rdma;
mod seal;
mod send_queue;
mod server;
#[cfg(feature = "simulation")]
pub mod simulation;
mod socket;
mod stream;
mod tls;
mod zero_copy;

pub use address::{DEFAULT_PORT, host_address};
pub use call::{
    call_chunk, call_cluster, call_lease, call_lock, call_meta, call_raft, call_tier, get_chunk_in_place, send_raft,
};
pub use connection::{Answer, Connection, Connector};
pub use error::{AuthFailure, NetError};
pub use handshake::{Endpoint, Role};
pub use in_place::{Destination, SharedMemory};
pub use key::{ClusterKey, KeyError, KeyFile};
pub use payload::Payload;
pub use peer::Peer;
pub use rails::rails;
pub use rdma::{ChunkTraffic, RdmaMode, RdmaPort, RdmaRequired, ServedChunks};
pub use server::{ClearChunks, Handler, PeerInfo, Rejection, Server, ServerLimits};
pub use socket::listen;
pub use zero_copy::zero_copy_bytes;
