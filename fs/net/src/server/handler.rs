//! What a server needs from the program that it serves.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::access::PublicKey;
use forebay_wire::frame::Service;
use tokio::sync::watch;

use crate::handshake::Role;

/// The peer that sent a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    /// The role that a holder of the cluster key claims. A credential is always a client.
    pub role: Role,
    /// The name that it claims.
    pub name: String,
    /// Its remote address.
    pub addr: SocketAddr,
    /// The protocol version of its connection. A reply must not hold a variant that this version lacks.
    pub version: u16,
    /// The id of the credential that it has proved; `None` if it has proved the cluster key.
    pub credential: Option<u32>,
}

/// Where a host lets chunks travel in clear text. Nothing else ever does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClearChunks {
    /// On the connections that carry only chunks.
    pub over_tcp: bool,
    /// On RDMA links. Otherwise they are sealed, and the previous release gets none.
    pub over_rdma: bool,
}

/// Why a public key is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    /// No credential has it.
    #[error("its key is neither a cluster key nor that of a credential")]
    Unknown,
    /// Its credential has been revoked.
    #[error("its credential has been revoked")]
    Revoked,
    /// The host cannot tell at present.
    #[error("its credential cannot be checked until this host hears from the cluster group")]
    NotReady,
}

/// Handles a server's requests. By default it admits only holders of the cluster key.
#[async_trait::async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Returns the encoded reply and its bulk data. The caller waits for `deadline` from now. If the handler panics or
    /// its reply exceeds the frame limits, the connection is closed. A chunk request without a payload runs in the
    /// connection's task, so it must not block.
    async fn handle(
        &self,
        peer: &PeerInfo,
        service: Service,
        body: Bytes,
        payload: Bytes,
        deadline: Duration,
    ) -> (Vec<u8>, Bytes);

    /// Returns the id of the credential with this key.
    async fn find_credential(&self, _key: PublicKey) -> Result<u32, Rejection> {
        Err(Rejection::Unknown)
    }

    /// Where chunks may be clear. The server closes the connections that a change affects, except that a sealed link
    /// stays. By default nothing is clear.
    fn clear_chunks(&self) -> watch::Receiver<ClearChunks> {
        watch::channel(ClearChunks { over_tcp: false, over_rdma: false }).1
    }

    /// Returns, with the reason, when a peer's connection and links must be closed.
    async fn until_expelled(&self, _peer: &PeerInfo) -> &'static str {
        std::future::pending().await
    }
}
