//! The fabric of real devices.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use forebay_rdma::{Access, Adapter, Completed, Counts, PrivateData, VerbsError};
use forebay_wire::frame::rdma::Remote;

use super::fabric::{ConnectRequest, Fabric, Listener, QueuePair, Target};
use super::{RdmaMode, TURNED_OFF};

/// Opens this machine's devices, or says why RDMA is not used.
pub(super) async fn open(mode: RdmaMode, access: Access, counts: Arc<Counts>) -> Result<Arc<dyn Fabric>, String> {
    open_to_serve(mode, access, counts, Vec::new()).await
}

/// As [`open`], for a fabric whose listeners offer only these interfaces, if there are any.
pub(super) async fn open_to_serve(
    mode: RdmaMode,
    access: Access,
    counts: Arc<Counts>,
    interfaces: Vec<String>,
) -> Result<Arc<dyn Fabric>, String> {
    if mode == RdmaMode::Off {
        return Err(TURNED_OFF.to_owned());
    }
    // A machine without a device starts no thread, loads no library and pins no memory.
    forebay_rdma::find_device().map_err(|error| error.to_string())?;
    match tokio::task::spawn_blocking(move || Adapter::open(access, counts)).await {
        Ok(Ok(adapter)) => Ok(Arc::new(Devices { adapter, interfaces })),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(format!("opening the RDMA devices was interrupted: {error}")),
    }
}

/// Returns a fabric as soon as `open` does, which is tried at intervals: a device may get its address after the daemon
/// has started. Passes each new reason for a failure to `failed`.
pub(super) async fn open_later<F: Future<Output = Result<Arc<dyn Fabric>, String>>>(
    open: impl Fn() -> F,
    interval: std::time::Duration,
    failed: impl Fn(String),
) -> Arc<dyn Fabric> {
    loop {
        tokio::time::sleep(interval).await;
        match open().await {
            Ok(fabric) => {
                tracing::info!("RDMA has become available");
                return fabric;
            }
            Err(reason) => failed(reason),
        }
    }
}

struct Devices {
    adapter: Arc<Adapter>,
    interfaces: Vec<String>,
}

#[async_trait::async_trait]
impl Fabric for Devices {
    async fn connect(
        &self,
        peer: SocketAddr,
        is_sealed: bool,
        private_data: &PrivateData,
    ) -> Result<(Box<dyn QueuePair>, PrivateData), VerbsError> {
        let access = if is_sealed { Access::Staged } else { Access::Exposed };
        let (pair, theirs) = self.adapter.connect(peer, access, private_data).await?;
        Ok((Box::new(pair), theirs))
    }

    fn listen(&self, ip: IpAddr) -> Result<Box<dyn Listener>, VerbsError> {
        Ok(Box::new(forebay_rdma::Listener::bind(&self.adapter, ip, &self.interfaces)?))
    }

    fn is_crowded(&self) -> bool {
        self.adapter.is_crowded()
    }
}

#[async_trait::async_trait]
impl Listener for forebay_rdma::Listener {
    fn addresses(&self) -> Vec<SocketAddr> {
        Self::addresses(self).to_vec()
    }

    async fn request(&mut self) -> Result<Box<dyn ConnectRequest>, VerbsError> {
        Ok(Box::new(forebay_rdma::Listener::request(self).await?))
    }
}

impl ConnectRequest for forebay_rdma::ConnectRequest {
    fn private_data(&self) -> PrivateData {
        *Self::private_data(self)
    }

    fn is_crowded(&self) -> bool {
        Self::is_crowded(self)
    }

    fn accept(self: Box<Self>, private_data: &PrivateData) -> Result<Box<dyn QueuePair>, VerbsError> {
        Ok(Box::new(Self::accept(*self, private_data)?))
    }
}

impl QueuePair for forebay_rdma::QueuePair {
    fn registered(&self, data: Bytes) -> Option<(Bytes, Remote)> {
        Self::registered(self, data)
    }

    fn target(&self, len: usize) -> Option<(Box<dyn Target>, Remote)> {
        let (target, remote) = Self::target(self, len)?;
        Some((Box::new(target), remote))
    }

    fn read(&mut self, tag: u64, from: Remote) -> Result<bool, VerbsError> {
        Self::read(self, tag, from)
    }

    fn send(&mut self, tag: u64, message: Vec<u8>, write: Option<(Bytes, Remote)>) -> Result<(), VerbsError> {
        Self::send(self, tag, message, write)
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Completed, VerbsError>> {
        Self::poll_next(self, context)
    }

    fn destroy(&mut self) -> bool {
        Self::destroy(self)
    }
}

impl Target for forebay_rdma::Target {
    fn into_bytes(self: Box<Self>, len: usize) -> Bytes {
        Self::into_bytes(*self, len)
    }
}
