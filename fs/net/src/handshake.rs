//! The handshake that begins a connection without TLS.
//!
//! ```text
//! connector → acceptor   "forebay\n"  version (2, little-endian)  nonce (32, random)
//! acceptor  → connector  "forebay\n"  version (2, little-endian)  nonce (32, random)
//! connector → acceptor   role (1)  name length (1)  name  proof (32)
//! acceptor  → connector  1  role (1)  name length (1)  name  proof (32)       or  0, where the proof is wrong
//! ```
//! With `key` derived from the cluster's key for this purpose alone, and `t` the version, the connector's nonce, the
//! acceptor's nonce and the connector's role, name length and name, as they were sent:
//!
//! * connector's proof = BLAKE3 keyed with `key` over `"C"`, `t`
//! * acceptor's proof = BLAKE3 keyed with `key` over `"A"`, `t`, its own role, name length and name
//!
//! Each proof covers a nonce chosen by the other side, so it cannot be replayed, and the letter keeps one side's proof
//! from serving as the other's. Proofs are compared in constant time. An unauthenticated peer learns only the version
//! and that its proof was wrong.
//!
//! The connector chooses the version of the connection. An acceptor that speaks it answers with the same one. Otherwise
//! it sends only the first 10 bytes, which have the same layout in every version, with its newest version, and closes.
//! The connector then dials again with that version if it can, or reports both.
//!
//! This handshake authenticates the peer at the start of the connection. It does not encrypt, and later frames carry
//! checksums, not MACs. An acceptor that requires TLS answers with the version 65535, and the connector dials again
//! with TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use forebay_wire::frame::FrameError;
use forebay_wire::{VERSION, compat};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::{AuthFailure, NetError, version_remedy};
use crate::key::ClusterKey;
use crate::server::Rejection;
use crate::socket::TcpStream;
use crate::stream::{ReadHalf, WriteHalf, split};

/// Timeout for a handshake.
pub const DEADLINE: Duration = Duration::from_secs(5);
/// Longest name, in bytes.
pub const NAME_MAX_BYTES: usize = 255;
/// The version with which an acceptor demands TLS.
pub(crate) const TLS_REQUIRED: u16 = u16::MAX;
const CONTEXT: &str = "forebay 2026 network handshake proof";
const MAGIC: [u8; 8] = *b"forebay\n";
const PREFIX_BYTES: usize = MAGIC.len() + 2;
const NONCE_BYTES: usize = 32;
const PROOF_BYTES: usize = 32;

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
    /// Its role.
    pub role: Role,
    /// Its display name, truncated to [`NAME_MAX_BYTES`] when sent.
    pub name: String,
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
    /// Wrong proof.
    #[error("it has another cluster key: is its key file the cluster's?")]
    Proof,
    /// The role or name is invalid.
    #[error("it sent an invalid identity in the handshake")]
    Endpoint,
    /// The connector must dial again with TLS.
    #[error("it must use TLS")]
    NeedsTls,
    /// The connector trusts none of this host's keys.
    #[error("it does not know this host's key: is its key file the cluster's, and up to date?")]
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
    /// The secret with which both ends prove an RDMA link.
    pub link_key: ClusterKey,
    /// False if the host has proved another key than its current one to a credential.
    pub is_current_key: bool,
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
    pub is_encrypted: bool,
}

/// The prefix and nonce that one side opens with.
struct Hello {
    nonce: [u8; NONCE_BYTES],
}

impl Hello {
    fn draw() -> io::Result<Self> {
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(|e| io::Error::other(e.to_string()))?;
        Ok(Self { nonce })
    }

    fn encode(&self, version: u16) -> [u8; PREFIX_BYTES + NONCE_BYTES] {
        let mut out = [0; PREFIX_BYTES + NONCE_BYTES];
        out[..PREFIX_BYTES].copy_from_slice(&prefix(version));
        out[PREFIX_BYTES..].copy_from_slice(&self.nonce);
        out
    }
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

async fn read_nonce(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    stream.read_exact(&mut nonce).await?;
    Ok(nonce)
}

pub(crate) fn encode_endpoint(endpoint: &Endpoint) -> Vec<u8> {
    let mut end = endpoint.name.len().min(NAME_MAX_BYTES);
    while !endpoint.name.is_char_boundary(end) {
        end -= 1;
    }
    let mut out = vec![endpoint.role as u8, end as u8];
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

/// Reads an endpoint and its proof. The endpoint is parsed only after the proof has been verified.
async fn read_proof(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Vec<u8>, blake3::Hash)> {
    let raw = read_endpoint(stream).await?;
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await?;
    Ok((raw, blake3::Hash::from_bytes(proof)))
}

pub(crate) fn decode_endpoint(raw: &[u8]) -> Option<Endpoint> {
    let role = match raw[0] {
        1 => Role::Host,
        2 => Role::Client,
        _ => return None,
    };
    Some(Endpoint { role, name: String::from_utf8(raw[2..].to_vec()).ok()? })
}

/// Computes a proof over `side` (`C` or `A`), the version, and the transcript in `parts`.
fn proof(key: &ClusterKey, side: u8, version: u16, parts: &[&[u8]]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(&key.derive(CONTEXT));
    hasher.update(&[side]).update(&version.to_le_bytes());
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// Runs the connecting side of the handshake in `version`. `peer` is the address, for errors. The caller must apply a
/// timeout.
pub(crate) async fn connect(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    key: &ClusterKey,
    us: &Endpoint,
    peer: &str,
    version: u16,
) -> Result<Endpoint, NetError> {
    let lost = |e: io::Error| NetError::NotSent {
        peer: peer.to_owned(),
        reason: format!("connection lost in the handshake: {e}"),
    };
    let hello = Hello::draw().map_err(lost)?;
    stream.write_all(&hello.encode(version)).await.map_err(lost)?;
    expect_version(read_version(stream).await.map_err(lost)?, version, peer)?;
    let nonce = read_nonce(stream).await.map_err(lost)?;
    let ours = encode_endpoint(us);
    let mut message = ours.clone();
    message.extend_from_slice(proof(key, b'C', version, &[&hello.nonce, &nonce, &ours]).as_bytes());
    stream.write_all(&message).await.map_err(lost)?;
    let fail = |failure| NetError::Auth { peer: peer.to_owned(), failure };
    match stream.read_u8().await.map_err(lost)? {
        1 => {}
        0 => return Err(fail(AuthFailure::Refused)),
        _ => return Err(foreign(peer)),
    }
    let (theirs, their_proof) = read_proof(stream).await.map_err(lost)?;
    if their_proof != proof(key, b'A', version, &[&hello.nonce, &nonce, &ours, &theirs]) {
        return Err(fail(AuthFailure::Impostor));
    }
    decode_endpoint(&theirs).ok_or_else(|| foreign(peer))
}

pub(crate) fn foreign(peer: &str) -> NetError {
    NetError::Frame { peer: peer.to_owned(), error: Arc::new(FrameError::Magic(*b"??")) }
}

/// Runs the accepting side of the handshake, and returns the peer, the connection's version and the key that the peer
/// proved. The caller must apply a timeout.
pub(crate) async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    key: &ClusterKey,
    us: &Endpoint,
    requires_tls: bool,
) -> Result<(Endpoint, u16, ClusterKey), Refusal> {
    let version = match read_version(stream).await? {
        Some(theirs) if requires_tls && compat::is_supported(theirs) => {
            stream.write_all(&prefix(TLS_REQUIRED)).await?;
            return Err(Refusal::NeedsTls);
        }
        Some(theirs) if compat::is_supported(theirs) => theirs,
        Some(theirs) => {
            stream.write_all(&prefix(VERSION)).await?;
            return Err(Refusal::Version { theirs });
        }
        None => return Err(Refusal::Foreign),
    };
    let nonce = read_nonce(stream).await?;
    let hello = Hello::draw()?;
    stream.write_all(&hello.encode(version)).await?;
    let (theirs, their_proof) = read_proof(stream).await?;
    let is_proved = |key: &ClusterKey| their_proof == proof(key, b'C', version, &[&nonce, &hello.nonce, &theirs]);
    let Some(key) = key.each().into_iter().find(is_proved) else {
        stream.write_all(&[0]).await?;
        return Err(Refusal::Proof);
    };
    let endpoint = decode_endpoint(&theirs).ok_or(Refusal::Endpoint)?;
    let ours = encode_endpoint(us);
    let mut message = vec![1];
    message.extend_from_slice(&ours);
    message.extend_from_slice(proof(&key, b'A', version, &[&nonce, &hello.nonce, &theirs, &ours]).as_bytes());
    stream.write_all(&message).await?;
    Ok((endpoint, version, key))
}

impl Connected {
    /// A connection on which [`connect`] has succeeded with `key`.
    pub(crate) fn plain(stream: TcpStream, them: Endpoint, version: u16, key: &ClusterKey) -> Self {
        Self { halves: split(stream, None), them, version, link_key: key.clone(), is_current_key: true }
    }
}

impl Accepted {
    /// A connection on which [`accept`] has returned this.
    pub(crate) fn plain(stream: TcpStream, (them, version, key): (Endpoint, u16, ClusterKey)) -> Self {
        let (halves, link_key) = (split(stream, None), key.clone());
        Self { halves, them, version, key, link_key, credential: None, is_encrypted: false }
    }
}

#[cfg(test)]
#[path = "handshake_tests.rs"]
mod tests;
