//! Messages between Forebay's processes.
//!
//! Job: say what every service is asked and answers, one file a service, and how a message is framed ([`frame`]).
//! Between hosts and clients: [`meta`] (namespace), [`chunk`] (drives), [`cluster`] (map, sessions, filesystems),
//! [`tier`] (movers), [`lease`] (what clients may believe), [`lock`] (locks of
//! programs), [`raft`] (replicas of a shard to each other), each a postcard body behind a fixed header, with bulk bytes as raw payload. On a node:
//! [`node`] and [`stager`], JSON lines over a unix socket. [`stored`] is the envelope of records on disk.
//!
//! Invariants: a message is refused when its version is not ours ([`VERSION`]); enum variants and struct fields are
//! only ever appended within a version, which the golden files under `tests/golden` watch. This crate knows no I/O.
#![forbid(unsafe_code)]

pub mod chunk;
pub mod cluster;
pub mod frame;
pub mod lease;
pub mod lock;
pub mod map;
pub mod meta;
pub mod node;
pub mod raft;
pub mod scrub;
pub mod stager;
pub mod stats;
pub mod stored;
pub mod tier;

/// Version of the network protocol. Both sides of a connection must have the same one. It is part of what the golden
/// tests here and in `forebay-net` expect.
pub const VERSION: u16 = 19;

/// A body that could not be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("message body of {len} bytes is not a {what}: {reason}")]
pub struct DecodeError {
    /// The type that was expected.
    pub what: &'static str,
    /// Length of the body.
    pub len: usize,
    /// What the decoder said.
    pub reason: String,
}

/// Encodes a body. Fails never: every type here is encodable, and lengths are bounded by [`forebay_types::limits`].
#[must_use]
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    encode_after(Vec::new(), value)
}

/// [`encode`], after bytes that are there already.
#[must_use]
pub fn encode_after<T: serde::Serialize>(bytes: Vec<u8>, value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, After(bytes)).expect("wire types are plain data")
}

/// Encoded bytes go to the end of these.
struct After(Vec<u8>);

impl postcard::ser_flavors::Flavor for After {
    type Output = Vec<u8>;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Vec<u8>> {
        Ok(self.0)
    }
}

/// Decodes a body; trailing bytes are an error, as a peer of our version writes none.
pub fn decode<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, DecodeError> {
    let fail = |reason: String| DecodeError { what: std::any::type_name::<T>(), len: body.len(), reason };
    let (value, rest) = postcard::take_from_bytes(body).map_err(|e| fail(e.to_string()))?;
    if !rest.is_empty() {
        return Err(fail(format!("{} bytes left over", rest.len())));
    }
    Ok(value)
}
