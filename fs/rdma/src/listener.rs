//! Accepts RDMA connections.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::PrivateData;
use crate::adapter::Adapter;
use crate::endpoint::{Endpoint, Identifier};
use crate::error::VerbsError;
use crate::queue_pair::QueuePair;

/// A listening endpoint.
pub struct Listener {
    endpoint: Endpoint,
    adapter: Arc<Adapter>,
    addresses: Vec<SocketAddr>,
}

impl Listener {
    /// Listens on a free port at `ip`, or on every device if `ip` is unspecified. Its addresses are those of the named
    /// `interfaces`, or else of the fastest.
    pub fn bind(adapter: &Arc<Adapter>, ip: IpAddr, interfaces: &[String]) -> Result<Self, VerbsError> {
        let all = adapter.interfaces()?.into_iter().map(|(interface, _)| interface).collect();
        let own = crate::interface::offered(all, ip, interfaces)?;
        let mut endpoint = Endpoint::watch(Identifier::open(adapter.table)?)?;
        endpoint.id.bind(SocketAddr::new(ip, 0))?;
        endpoint.id.listen()?;
        let port = endpoint.id.info().port;
        let addresses = own.into_iter().map(|own| SocketAddr::new(own, port)).collect();
        Ok(Self { endpoint, adapter: adapter.clone(), addresses })
    }

    /// The addresses at which peers can connect.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Waits for a connection request. After an error, the listener is of no further use.
    pub async fn request(&mut self) -> Result<ConnectRequest, VerbsError> {
        loop {
            let progress = poll_fn(|context| self.endpoint.poll_event(context)).await?;
            if let Some(id) = progress.request {
                return Ok(ConnectRequest { id, adapter: self.adapter.clone(), private_data: progress.private_data });
            }
        }
    }
}

/// A connection request, which has no queue pair yet. Dropping it rejects it.
pub struct ConnectRequest {
    id: Identifier,
    adapter: Arc<Adapter>,
    private_data: PrivateData,
}

impl ConnectRequest {
    /// What the peer sent with the request.
    pub fn private_data(&self) -> &PrivateData {
        &self.private_data
    }

    /// [`Adapter::is_crowded`] of the listener's adapter.
    pub fn is_crowded(&self) -> bool {
        self.adapter.is_crowded()
    }

    /// Creates the queue pair, posts its receives and accepts.
    pub fn accept(self, private_data: &PrivateData) -> Result<QueuePair, VerbsError> {
        QueuePair::connect(&self.adapter, Endpoint::watch(self.id)?, self.adapter.access, private_data)
    }
}
