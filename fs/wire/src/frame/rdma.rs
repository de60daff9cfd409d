//! Messages that set up an RDMA link, and those that travel on it.
//!
//! A caller sends an empty frame of [`Kind::RdmaOffer`](super::Kind::RdmaOffer) over TCP and gets an [`Offer`]. On the
//! link, each [`Request`] and each [`Reply`] is one SEND. The adapter checks their integrity, so they have no frame
//! header; the TCP handshake has already compared versions. On a sealed link an optional [`Seal`] follows each, and the
//! two are encrypted together.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Most bytes of an encoded [`Request`] or [`Reply`].
pub const MESSAGE_BYTES: usize = 8 * 1024;
/// Largest payload that travels inside a message.
pub const INLINE_BYTES: usize = 4 * 1024;
/// Most requests without a reply on one link; each side keeps this many receives posted.
pub const CREDITS: usize = 32;

/// A random value that is used for one connection attempt.
pub type Nonce = [u8; 12];

/// A host's reply to a request for an RDMA link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Offer {
    /// The host accepts one link with this nonce, for a few seconds.
    Listening {
        /// Where it listens, most promising first.
        addresses: Vec<SocketAddr>,
        /// Identifies the offer in the connection request.
        nonce: Nonce,
    },
    /// The host does not use RDMA.
    Unavailable {
        /// Why not.
        reason: String,
    },
    /// As [`Self::Listening`], for a link that is encrypted. Since version 22.
    Sealed {
        /// Where it listens, most promising first.
        addresses: Vec<SocketAddr>,
        /// Identifies the offer in the connection request.
        nonce: Nonce,
    },
}

/// What opens the [`Payload::Remote`] of a message on a sealed link. It holds a secret, so it has no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Seal {
    /// Drawn for this payload alone.
    pub key: [u8; 32],
    /// The length and the tag of each of the payload's records.
    pub records: Vec<(u32, [u8; 16])>,
}

/// A range of the caller's registered memory.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Remote {
    /// Address of the first byte.
    pub address: u64,
    /// Length in bytes.
    pub len: u32,
    /// The memory region's remote key.
    pub key: u32,
}

/// Where the payload of a message is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Payload {
    /// In the message.
    Inline(Bytes),
    /// In the caller's memory: the host reads a request's payload there, and has written a reply's there.
    Remote(Remote),
}

/// A chunk request on an RDMA link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Request {
    /// Chosen by the caller, and never used again on the link.
    pub id: u64,
    /// How long the caller waits, in milliseconds.
    pub deadline_ms: u32,
    /// The encoded [`ChunkRequest`](crate::chunk::ChunkRequest). Since version 22 it may be empty: the host then only
    /// returns the inline payload.
    pub body: Bytes,
    /// The bytes to store.
    pub payload: Payload,
    /// Where the host may write the reply's payload.
    pub target: Option<Remote>,
}

/// The reply to a [`Request`]. The host does not touch that request's memory after it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Reply {
    /// [`Request::id`].
    pub id: u64,
    /// The result of the request.
    pub outcome: Outcome,
}

/// The result of a [`Request`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Outcome {
    /// The host executed the request.
    Done {
        /// The encoded [`ChunkReply`](crate::chunk::ChunkReply).
        body: Bytes,
        /// The bytes read.
        payload: Payload,
    },
    /// The host had no registered memory for it, or the reply does not fit. The caller repeats it over TCP.
    UseTcp {
        /// Whether the host executed the request anyway.
        handled: bool,
    },
}
