//! Messages between Forebay's processes.
//!
//! Each service has a module with its requests and replies. [`frame`] defines the framing.
//!
//! * Between hosts and clients, a message is a fixed header, a postcard body, and bulk data as a raw payload. The
//!   services are [`meta`] (namespace), [`chunk`] (drives), [`cluster`] (map, sessions, filesystems), [`tier`]
//!   (movers), [`lease`] (client caching), [`lock`] (file locks) and [`raft`] (shard replication).
//! * [`stored`] is the envelope of records on disk.
//!
//! Enum variants may only be appended, and structs never change, which the golden files in `tests/golden` check.
//! [`compat`] says which level and protocol version each request needs. This crate does no I/O.
#![forbid(unsafe_code)]

pub mod access;
pub mod activity;
pub mod chunk;
pub mod cluster;
pub mod compat;
pub mod details;
pub mod event;
pub mod frame;
pub mod grant;
pub mod keys;
pub mod lease;
pub mod level;
pub mod lock;
pub mod map;
pub mod meta;
pub mod metrics;
pub mod purge;
pub mod raft;
pub mod recovery;
pub mod relay;
pub mod report;
pub mod scrub;
pub mod snapshot;
pub mod stats;
pub mod store;
pub mod stored;
pub mod tier;
pub mod view_path;
pub mod xattr;

/// The newest version of the network protocol. A connection to an older program has an older one: see [`compat`].
pub const VERSION: u16 = 22;

/// A body that could not be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("message body of {len} bytes is not a {what}: {reason}")]
pub struct DecodeError {
    /// The type that was expected.
    pub what: &'static str,
    /// Length of the body.
    pub len: usize,
    /// The decoder's error message.
    pub reason: String,
}

/// Encodes a body. This cannot fail: every type here is encodable, and lengths are bounded by
/// [`forebay_types::limits`].
pub fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    encode_after(Vec::new(), value)
}

/// Like [`encode`], but appends to `bytes`.
#[inline(never)] // So that the crates above share one copy for each type.
pub fn encode_after<T: serde::Serialize>(bytes: Vec<u8>, value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, bytes).expect("wire types are plain data")
}

/// The length of what [`encode`] returns.
pub fn encoded_bytes<T: serde::Serialize>(value: &T) -> usize {
    postcard::serialized_size(value).expect("wire types are plain data")
}

/// Decodes the value at the start of `bytes`, and returns it with the bytes that follow. The error is a cause for
/// people: postcard's own messages are the names of its variants.
#[inline(never)] // As for `encode_after`.
fn take<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), &'static str> {
    use postcard::{DecodeError as Bad, DeserializerError::Decode};
    postcard::take_from_bytes(bytes).map_err(|error| match error {
        Decode(Bad::Pop(_)) => "it ends too early",
        Decode(Bad::BadVarint) => "a number is too large for its field",
        Decode(Bad::BadBool | Bad::BadOption) => "a flag is neither 0 nor 1",
        Decode(Bad::BadUtf8 | Bad::BadChar) => "a text is not UTF-8",
        _ => "a field has a value that this release does not accept",
    })
}

/// Decodes a body. Trailing bytes are an error, because a peer of the same version sends none.
pub fn decode<'a, T: serde::Deserialize<'a>>(body: &'a [u8]) -> Result<T, DecodeError> {
    let fail = |reason: String| DecodeError { what: std::any::type_name::<T>(), len: body.len(), reason };
    let (value, rest) = take(body).map_err(|cause| fail(cause.into()))?;
    if !rest.is_empty() {
        return Err(fail(format!("{} bytes left over", rest.len())));
    }
    Ok(value)
}
