//! The handshake of a connection: mutual TLS 1.3 with raw Ed25519 keys, and then a greeting.
//!
//! ```text
//! connector → acceptor   "forebay\n"  version (2)  role (1)  name length (1)  name
//! acceptor  → connector  "forebay\n"  version (2)  verdict (1)
//!                        and if that is 1:  role (1)  name length (1)  name  count (1)  the host's public keys (32 each)
//! ```
//!
//! A connector adds 128 to its role if it will send only chunk requests. In place of 1 it then gets the verdict 5, and
//! the frames follow in [sealed records](crate::seal::records), or on a trusted network 4, and they follow in clear text.
//! Neither side has anything else in flight at that point.
//!
//! A holder of the cluster key derives its key pair from it. A credential has a pair of its own, and lists the hosts'
//! public keys. There is no certificate authority, no expiry and no resumption.
//!
//! During a rotation a host has several pairs. The connector names the public keys that it trusts in its ALPN list, and
//! the host proves the first of its own among them. The greeting lists all, so that a credential learns the next one.

pub(crate) mod keys;

use std::io;

use forebay_wire::access::PublicKey;
use forebay_wire::{VERSION, compat};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::rustls::{self, Connection};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

pub(crate) use self::keys::public_key;
use crate::error::{AuthFailure, NetError};
use crate::handshake::{self, Accepted, Connected, Endpoint, Purpose, Refusal, Role};
use crate::key::ClusterKey;
use crate::seal::{Ciphers, Side};
use crate::server::{Handler, Rejection};
use crate::socket::TcpStream;
use crate::stream::{Protection, split};

/// The first byte of a TLS handshake.
pub(crate) const FIRST_BYTE: u8 = 0x16;
/// The label of the exported key with which the ends of an RDMA link prove that they are those of this connection.
const LINK_LABEL: &[u8] = b"EXPORTER-forebay-rdma-link";
/// The label of the exported secret of a sealed connection.
const CHUNKS_LABEL: &[u8] = b"EXPORTER-forebay-sealed-chunks";

const UNKNOWN: u8 = 0;
const ACCEPTED: u8 = 1;
const REVOKED: u8 = 2;
const NOT_READY: u8 = 3;
const ACCEPTED_CLEAR: u8 = 4;
const ACCEPTED_SEALED: u8 = 5;

fn export(session: &Connection, label: &[u8]) -> io::Result<[u8; 32]> {
    session.export_keying_material([0; 32], label, None).map_err(io::Error::other)
}

/// What follows the greetings of a connection that was accepted with `verdict`.
fn protection(session: Connection, verdict: u8, us: Side) -> io::Result<Protection> {
    Ok(match verdict {
        ACCEPTED_CLEAR => Protection::Clear,
        ACCEPTED_SEALED => Protection::Sealed(Box::new(Ciphers::new(&export(&session, CHUNKS_LABEL)?, us))),
        _ => Protection::Tls(Box::new(session)),
    })
}

fn link_key(session: &Connection) -> io::Result<ClusterKey> {
    export(session, LINK_LABEL).map(ClusterKey::from_bytes)
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), parts: &[&[u8]]) -> io::Result<()> {
    stream.write_all(&parts.concat()).await?;
    stream.flush().await
}

fn is_untrusted_key(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|cause| cause.downcast_ref()), Some(rustls::Error::InvalidCertificate(_)))
}

/// Why the connecting side has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The peer has broken off TLS itself, which it may not speak.
    NoTls(NetError),
    Other(NetError),
}

impl From<NetError> for Failure {
    fn from(error: NetError) -> Self {
        Self::Other(error)
    }
}

/// Runs the connecting side in `version`, with a credential or with one cluster key. The caller must apply a timeout.
pub(crate) async fn connect(
    stream: TcpStream,
    key: &ClusterKey,
    (us, purpose): (&Endpoint, Purpose),
    peer: &str,
    version: u16,
) -> Result<Connected, Failure> {
    let not_sent = |reason: String| NetError::NotSent { peer: peer.to_owned(), reason };
    let lost = |error: io::Error| not_sent(format!("connection lost in the TLS handshake: {error}"));
    let fail = |of_credential| {
        let failure = if key.is_credential() { of_credential } else { AuthFailure::Refused };
        NetError::Auth { peer: peer.to_owned(), failure }
    };
    let connector = TlsConnector::from(
        keys::client_config(&key.private_key(), key.host_keys(), &key.offered_host_keys()).map_err(lost)?,
    );
    // An address as the name makes the connector send none.
    let name = ServerName::from(std::net::IpAddr::from([0; 4]));
    let mut stream = connector.connect(name, stream).await.map_err(|error| match is_untrusted_key(&error) {
        true => Failure::Other(fail(AuthFailure::UnknownHost)),
        false => Failure::NoTls(lost(error)),
    })?;
    // The previous release knows no purposes.
    let purpose = if version < VERSION { Purpose::General } else { purpose };
    send(&mut stream, &[&handshake::prefix(version), &handshake::encode_endpoint(us, purpose)]).await.map_err(lost)?;
    handshake::expect_version(handshake::read_version(&mut stream).await.map_err(lost)?, version, peer)?;
    let verdict = stream.read_u8().await.map_err(lost)?;
    let is_clear = match verdict {
        ACCEPTED => Ok(false),
        ACCEPTED_CLEAR | ACCEPTED_SEALED if purpose == Purpose::Chunks => Ok(verdict == ACCEPTED_CLEAR),
        UNKNOWN => Err(fail(AuthFailure::UnknownCredential)),
        REVOKED => Err(fail(AuthFailure::Revoked)),
        NOT_READY => {
            Err(not_sent("the host cannot check credentials, because it has not heard from the cluster group".into()))
        }
        _ => Err(handshake::foreign(peer)),
    }?;
    let them = handshake::read_endpoint(&mut stream).await.map_err(lost)?;
    let (them, _) = handshake::decode_endpoint(&them).ok_or_else(|| handshake::foreign(peer))?;
    let mut host_keys = vec![PublicKey::default(); stream.read_u8().await.map_err(lost)?.into()];
    stream.read_exact(host_keys.as_flattened_mut()).await.map_err(lost)?;
    let (stream, session) = stream.into_inner();
    let session = Connection::from(session);
    let is_current_key = keys::of_peer(&session).as_ref() == host_keys.first();
    key.learn_host_keys(host_keys).await;
    let link_key = link_key(&session).map_err(lost)?;
    let halves = split(stream, protection(session, verdict, Side::Caller).map_err(lost)?);
    Ok(Connected { halves, them, version, link_key, is_current_key, is_clear })
}

/// Runs the accepting side. The caller must apply a timeout.
pub(crate) async fn accept(
    stream: TcpStream,
    held: &ClusterKey,
    us: &Endpoint,
    handler: &dyn Handler,
) -> Result<Accepted, Refusal> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let held = held.each();
    let public_keys: Vec<PublicKey> = held.iter().map(ClusterKey::public_key).collect();
    let trusted = start.client_hello().alpn().and_then(|offered| {
        let offered: Vec<&[u8]> = offered.collect();
        public_keys.iter().position(|key| offered.contains(&key.as_slice()))
    });
    let key = held[trusted.unwrap_or(0)].clone();
    let accepted = start.into_stream(keys::server_config(&key.private_key())?).await;
    let mut stream = accepted.map_err(|error| if trusted.is_none() { Refusal::Untrusted } else { error.into() })?;
    let version = handshake::read_version(&mut stream).await?.ok_or(Refusal::Foreign)?;
    let them = handshake::read_endpoint(&mut stream).await?;
    if !compat::is_supported(version) {
        send(&mut stream, &[&handshake::prefix(VERSION)]).await?;
        return Err(Refusal::Version { theirs: version });
    }
    let (mut them, purpose) = handshake::decode_endpoint(&them).ok_or(Refusal::Endpoint)?;
    let theirs = keys::of_peer(stream.get_ref().1).ok_or(Refusal::Endpoint)?;
    let credential =
        if theirs == key.public_key() { Ok(None) } else { handler.find_credential(theirs).await.map(Some) };
    let credential = match credential {
        Ok(credential) => credential,
        Err(rejection) => {
            let verdict = match rejection {
                Rejection::Unknown => UNKNOWN,
                Rejection::Revoked => REVOKED,
                Rejection::NotReady => NOT_READY,
            };
            send(&mut stream, &[&handshake::prefix(version), &[verdict]]).await?;
            return Err(Refusal::Credential(rejection));
        }
    };
    if credential.is_some() {
        them.role = Role::Client;
    }
    let is_clear = purpose == Purpose::Chunks && handler.clear_chunks().borrow().over_tcp;
    let verdict = match purpose {
        Purpose::General => ACCEPTED,
        Purpose::Chunks if is_clear => ACCEPTED_CLEAR,
        Purpose::Chunks => ACCEPTED_SEALED,
    };
    let (us, count) = (handshake::encode_endpoint(us, Purpose::General), [public_keys.len() as u8]);
    send(&mut stream, &[&handshake::prefix(version), &[verdict], &us, &count, public_keys.as_flattened()]).await?;
    let (stream, session) = stream.into_inner();
    let session = Connection::from(session);
    let link_key = link_key(&session)?;
    let halves = split(stream, protection(session, verdict, Side::Host)?);
    Ok(Accepted { halves, them, version, key, link_key, credential, purpose, is_clear })
}

#[cfg(test)]
#[path = "tls_tests.rs"]
mod tests;
