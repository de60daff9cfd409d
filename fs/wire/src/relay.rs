//! Requests that one host passes on to another, for a client that cannot reach that host itself.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An encoded request. Its payload travels as that of the request that carries it, and so does that of its reply.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Enclosed {
    /// The number of its [`Service`](crate::frame::Service).
    pub service: u8,
    pub body: Bytes,
}

/// The client, as the relaying host has authenticated it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Origin {
    /// The name that it claims.
    pub name: String,
    /// Its address and port, to which export rules apply.
    pub address: String,
    /// The protocol version of its connection.
    pub version: u16,
    /// The credential that it has proved; `None` for the cluster key.
    pub credential: Option<u32>,
}
