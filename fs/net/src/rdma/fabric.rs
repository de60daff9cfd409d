//! What the link logic needs from an RDMA device. [`forebay_rdma`] documents the methods of the same names.

use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};

use bytes::Bytes;
use forebay_rdma::{Completed, PrivateData, VerbsError};
use forebay_wire::frame::rdma::Remote;

/// A process's access to an RDMA network.
#[async_trait::async_trait]
pub(super) trait Fabric: Send + Sync {
    /// Connects; returns the queue pair and the listener's private data. The peer of a link that `is_sealed` reaches only
    /// the staging area.
    async fn connect(
        &self,
        peer: SocketAddr,
        is_sealed: bool,
        private_data: &PrivateData,
    ) -> Result<(Box<dyn QueuePair>, PrivateData), VerbsError>;

    fn listen(&self, ip: IpAddr) -> Result<Box<dyn Listener>, VerbsError>;

    fn is_crowded(&self) -> bool;
}

#[async_trait::async_trait]
pub(super) trait Listener: Send {
    fn addresses(&self) -> Vec<SocketAddr>;

    async fn request(&mut self) -> Result<Box<dyn ConnectRequest>, VerbsError>;
}

/// Dropping it rejects the request.
pub(super) trait ConnectRequest: Send {
    fn private_data(&self) -> PrivateData;

    fn is_crowded(&self) -> bool;

    fn accept(self: Box<Self>, private_data: &PrivateData) -> Result<Box<dyn QueuePair>, VerbsError>;
}

/// A reliable connection that always has a receive posted for each credit. Dropping it destroys it.
pub(super) trait QueuePair: Send {
    fn registered(&self, data: Bytes) -> Option<(Bytes, Remote)>;

    fn target(&self, len: usize) -> Option<(Box<dyn Target>, Remote)>;

    fn read(&mut self, tag: u64, from: Remote) -> Result<bool, VerbsError>;

    fn send(&mut self, tag: u64, message: Vec<u8>, write: Option<(Bytes, Remote)>) -> Result<(), VerbsError>;

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Completed, VerbsError>>;

    /// Returns whether the peer's access to memory has certainly ended.
    fn destroy(&mut self) -> bool;
}

/// Memory for the peer to write into. Dropping it frees it for reuse.
pub(super) trait Target: Send {
    fn into_bytes(self: Box<Self>, len: usize) -> Bytes;
}
