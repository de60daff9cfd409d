//! The frame every network message travels in.
//!
//! ```text
//!  0  2 magic "fb"        2  2 version       4 1 service   5 1 kind   6 2 zero
//!  8  8 request id       16  4 body bytes   20 4 payload bytes
//! 24  4 deadline, milliseconds from now that the caller waits (0 in replies)
//! 28  4 CRC32C of header (this field zero) and body
//! ```
//! All integers are little-endian. The postcard body follows, then the raw payload. The payload has its own checksums
//! in the body, one CRC32C per 4 KiB.

pub mod rdma;

use forebay_types::limits;

/// Bytes of a header.
pub const HEADER_BYTES: usize = 32;
const MAGIC: [u8; 2] = *b"fb";

/// Which service a message belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Service {
    /// [`crate::meta`]
    Meta = 1,
    /// [`crate::chunk`]
    Chunk = 2,
    /// [`crate::cluster`]
    Cluster = 3,
    /// [`crate::tier`]
    Tier = 4,
    /// [`crate::raft`]
    Raft = 5,
    /// [`crate::lease`]
    Lease = 6,
    /// [`crate::lock`]
    Lock = 7,
}

impl Service {
    /// All services.
    pub const ALL: [Self; 7] =
        [Self::Meta, Self::Chunk, Self::Cluster, Self::Tier, Self::Raft, Self::Lease, Self::Lock];
}

/// Direction of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// A request. Its reply has the same request id.
    Request = 1,
    /// A reply to a request.
    Reply = 2,
    /// A one-way message, with no reply. Those of one connection are handled sequentially.
    Notice = 3,
    /// Requests an RDMA link for chunks. The server itself replies, with an [`rdma::Offer`].
    RdmaOffer = 4,
}

/// A decoded header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub service: Service,
    /// Request or reply.
    pub kind: Kind,
    /// Chosen by the caller, unique among its requests in flight on the connection.
    pub request_id: u64,
    /// Bytes of the body, at most [`limits::BODY_MAX_BYTES`].
    pub body_bytes: u32,
    /// Bytes of the payload, at most [`limits::PAYLOAD_MAX_BYTES`].
    pub payload_bytes: u32,
    /// How long the caller waits, in milliseconds. The receiver starts no work once the caller has stopped waiting.
    pub deadline_ms: u32,
}

/// A header that cannot be accepted. The connection is closed: nothing after it can be trusted.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    /// Not our protocol.
    #[error("not a Forebay message (magic {0:02x?}): is this the port of another service?")]
    Magic([u8; 2]),
    /// Not the version that the handshake agreed on.
    #[error("message of protocol version {theirs} on a connection of version {ours}")]
    Version {
        /// The message's version.
        theirs: u16,
        /// The connection's version.
        ours: u16,
    },
    /// A field has a value that no peer of this version sends.
    #[error("message header has {field} {value}")]
    Field {
        /// Which field.
        field: &'static str,
        value: u64,
    },
    /// The message was corrupted in transit.
    #[error("message header and body fail their checksum")]
    Checksum,
}

impl Header {
    /// Writes the header for `body` on a connection of `version`, checksum included.
    pub fn encode(&self, version: u16, body: &[u8]) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[0..2].copy_from_slice(&MAGIC);
        out[2..4].copy_from_slice(&version.to_le_bytes());
        out[4] = self.service as u8;
        out[5] = self.kind as u8;
        out[8..16].copy_from_slice(&self.request_id.to_le_bytes());
        out[16..20].copy_from_slice(&self.body_bytes.to_le_bytes());
        out[20..24].copy_from_slice(&self.payload_bytes.to_le_bytes());
        out[24..28].copy_from_slice(&self.deadline_ms.to_le_bytes());
        let crc = checksum(&out, body);
        out[28..32].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a header on a connection of `version`. [`Self::verify`] checks the checksum once the body has arrived.
    pub fn decode(version: u16, raw: &[u8; HEADER_BYTES]) -> Result<Self, FrameError> {
        let u32_at = |i: usize| u32::from_le_bytes([raw[i], raw[i + 1], raw[i + 2], raw[i + 3]]);
        if raw[0..2] != MAGIC {
            return Err(FrameError::Magic([raw[0], raw[1]]));
        }
        let theirs = u16::from_le_bytes([raw[2], raw[3]]);
        if theirs != version {
            return Err(FrameError::Version { theirs, ours: version });
        }
        let field = |field, value: u64| Err(FrameError::Field { field, value });
        let service = match raw[4] {
            1 => Service::Meta,
            2 => Service::Chunk,
            3 => Service::Cluster,
            4 => Service::Tier,
            5 => Service::Raft,
            6 => Service::Lease,
            7 => Service::Lock,
            n => return field("service", n.into()),
        };
        let kind = match raw[5] {
            1 => Kind::Request,
            2 => Kind::Reply,
            3 => Kind::Notice,
            4 => Kind::RdmaOffer,
            n => return field("kind", n.into()),
        };
        let (body_bytes, payload_bytes) = (u32_at(16), u32_at(20));
        if body_bytes as usize > limits::BODY_MAX_BYTES {
            return field("body bytes", body_bytes.into());
        }
        if payload_bytes as usize > limits::PAYLOAD_MAX_BYTES {
            return field("payload bytes", payload_bytes.into());
        }
        let request_id = u64::from_le_bytes(raw[8..16].try_into().expect("eight bytes"));
        Ok(Self { service, kind, request_id, body_bytes, payload_bytes, deadline_ms: u32_at(24) })
    }

    /// Checks header and body against the checksum in `raw`.
    pub fn verify(raw: &[u8; HEADER_BYTES], body: &[u8]) -> Result<(), FrameError> {
        let mut zeroed = *raw;
        zeroed[28..32].fill(0);
        let crc = u32::from_le_bytes(raw[28..32].try_into().expect("four bytes"));
        if checksum(&zeroed, body) == crc { Ok(()) } else { Err(FrameError::Checksum) }
    }
}

fn checksum(header: &[u8; HEADER_BYTES], body: &[u8]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(header);
    digest.update(body);
    digest.finalize() as u32
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
