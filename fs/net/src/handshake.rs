//! What the two ends tell each other when a connection begins.
//!
//! Every connection begins with TLS, and then each side sends a greeting, which `tls.rs` lays out. Its first 10 bytes,
//! the *prefix*, are `"forebay\n"` and a version (2, little-endian) in every release.
//!
//! The connector chooses the version of the connection. An acceptor that speaks it answers with the same one. Otherwise
//! it sends only a prefix with its newest version, and closes. The connector then dials again with that version if it
//! can, or reports both.
//!
//! Earlier releases begin with a prefix and 32 more bytes in clear text. They get only a prefix back: with the version
//! 65535 if theirs is supported, on which they dial again with TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use forebay_wire::frame::{FrameError, Service};
use forebay_wire::{VERSION, compat};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::{NetError, version_remedy};
use crate::key::ClusterKey;
use crate::server::Rejection;
use crate::stream::{ReadHalf, WriteHalf};

/// Timeout for a handshake.
pub const DEADLINE: Duration = Duration::from_secs(5);
/// Longest name, in bytes.
pub const NAME_MAX_BYTES: usize = 255;
/// The version with which an acceptor demands TLS.
pub(crate) const TLS_REQUIRED: u16 = u16::MAX;
const MAGIC: [u8; 8] = *b"forebay\n";
const PREFIX_BYTES: usize = MAGIC.len() + 2;
/// What an earlier release sends after its clear prefix.
const NONCE_BYTES: usize = 32;
/// Added to the connector's role for [`Purpose::Chunks`], since version 22.
const CHUNKS_FLAG: u8 = 0x80;

/// A process's role in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Role {
    /// A storage host: forebayd.
    Host = 1,
    /// A client daemon, the stager or the command-line tool.
    Client = 2,
}

/// The identity of one end of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub role: Role,
    /// Its display name, truncated to [`NAME_MAX_BYTES`] when sent.
    pub name: String,
}

/// What a connection is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// Any request. It always stays under TLS.
    General,
    /// Only chunk requests. It leaves TLS after the greetings, and is sealed unless the network is trusted.
    Chunks,
}

impl Purpose {
    /// Fails unless such a connection may carry a request for `service`.
    pub fn admit(self, service: Service) -> Result<(), FrameError> {
        if self == Self::Chunks && service != Service::Chunk {
            return Err(FrameError::Field { field: "service", value: service as u64 });
        }
        Ok(())
    }
}

/// Why a handshake failed on the accepting side. The connecting side gets a [`NetError`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    /// Connection lost.
    #[error("connection lost in the handshake: {0}")]
    Io(#[from] io::Error),
    /// Not our protocol.
    #[error("not a Forebay program: something else is using this port")]
    Foreign,
    /// Another version.
    #[error("it speaks protocol version {theirs}, this program {VERSION}: {}", version_remedy(*theirs))]
    Version {
        /// The connector's version.
        theirs: u16,
    },
    /// The role or name is invalid.
    #[error("it sent an invalid identity in the handshake")]
    Endpoint,
    /// The connector must dial again with TLS.
    #[error("it must use TLS")]
    NeedsTls,
    /// The connector trusts none of this host's keys.
    #[error("it has another cluster key, or does not know this host's: is its key file the cluster's, and up to date?")]
    Untrusted,
    /// The connector's key is not that of a valid credential.
    #[error(transparent)]
    Credential(Rejection),
}

/// A connection whose handshake has ended, on the side that connected.
pub(crate) struct Connected {
    pub halves: (ReadHalf, WriteHalf),
    pub them: Endpoint,
    pub version: u16,
    /// The secret with which both ends prove and seal an RDMA link.
    pub link_key: ClusterKey,
    /// False if the host has proved another key than its current one to a credential.
    pub is_current_key: bool,
    /// Whether its frames are in clear text.
    pub is_clear: bool,
}

/// The same on the side that accepted.
pub(crate) struct Accepted {
    pub halves: (ReadHalf, WriteHalf),
    pub them: Endpoint,
    pub version: u16,
    /// The cluster key that this host has proved.
    pub key: ClusterKey,
    pub link_key: ClusterKey,
    pub credential: Option<u32>,
    pub purpose: Purpose,
    /// Whether its frames are in clear text.
    pub is_clear: bool,
}

pub(crate) fn prefix(version: u16) -> [u8; PREFIX_BYTES] {
    let mut out = [0; PREFIX_BYTES];
    out[..MAGIC.len()].copy_from_slice(&MAGIC);
    out[MAGIC.len()..].copy_from_slice(&version.to_le_bytes());
    out
}

/// Reads the peer's prefix. Returns its version, or `None` if it uses another protocol.
pub(crate) async fn read_version(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<u16>> {
    let mut theirs = [0; PREFIX_BYTES];
    stream.read_exact(&mut theirs).await?;
    let version = u16::from_le_bytes([theirs[MAGIC.len()], theirs[MAGIC.len() + 1]]);
    Ok((theirs[..MAGIC.len()] == MAGIC).then_some(version))
}

pub(crate) fn encode_endpoint(endpoint: &Endpoint, purpose: Purpose) -> Vec<u8> {
    let mut end = endpoint.name.len().min(NAME_MAX_BYTES);
    while !endpoint.name.is_char_boundary(end) {
        end -= 1;
    }
    let flag = if purpose == Purpose::Chunks { CHUNKS_FLAG } else { 0 };
    let mut out = vec![endpoint.role as u8 | flag, end as u8];
    out.extend_from_slice(&endpoint.name.as_bytes()[..end]);
    out
}

/// Fails unless the acceptor has answered with the version that was offered.
pub(crate) fn expect_version(theirs: Option<u16>, offered: u16, peer: &str) -> Result<(), NetError> {
    match theirs {
        Some(theirs) if theirs == offered => Ok(()),
        Some(theirs) => Err(NetError::Version { peer: peer.to_owned(), theirs, ours: VERSION }),
        None => Err(foreign(peer)),
    }
}

/// Reads an endpoint as raw bytes.
pub(crate) async fn read_endpoint(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut raw = vec![0; 2];
    stream.read_exact(&mut raw).await?;
    raw.resize(2 + usize::from(raw[1]), 0);
    stream.read_exact(&mut raw[2..]).await?;
    Ok(raw)
}

pub(crate) fn decode_endpoint(raw: &[u8]) -> Option<(Endpoint, Purpose)> {
    let role = match raw[0] & !CHUNKS_FLAG {
        1 => Role::Host,
        2 => Role::Client,
        _ => return None,
    };
    let purpose = if raw[0] & CHUNKS_FLAG == 0 { Purpose::General } else { Purpose::Chunks };
    Some((Endpoint { role, name: String::from_utf8(raw[2..].to_vec()).ok()? }, purpose))
}

pub(crate) fn foreign(peer: &str) -> NetError {
    NetError::Frame { peer: peer.to_owned(), error: Arc::new(FrameError::Magic(*b"??")) }
}

/// Answers a connector that has not begun with TLS, and returns why it is refused.
pub(crate) async fn refuse_clear(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<Refusal> {
    let (answer, refusal) = match read_version(stream).await? {
        Some(theirs) if compat::is_supported(theirs) => (TLS_REQUIRED, Refusal::NeedsTls),
        Some(theirs) => (VERSION, Refusal::Version { theirs }),
        None => return Ok(Refusal::Foreign),
    };
    stream.write_all(&prefix(answer)).await?;
    Ok(refusal)
}

/// Asks an acceptor that has broken off TLS for its version, because the first releases had no TLS. Returns the error
/// if it is such a host, or no host at all.
pub(crate) async fn probe(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), peer: &str) -> Option<NetError> {
    stream.write_all(&[&prefix(VERSION)[..], &[0; NONCE_BYTES]].concat()).await.ok()?;
    match read_version(stream).await.ok()? {
        Some(theirs) if theirs == TLS_REQUIRED || compat::is_supported(theirs) => None,
        theirs => expect_version(theirs, VERSION, peer).err(),
    }
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
