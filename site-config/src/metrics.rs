//! `[metrics]`: the daemons' Prometheus listeners.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

/// `[metrics]`: where the daemons serve `/metrics`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Metrics {
    /// Whether they serve it.
    pub enabled: bool,
    /// The local address to listen at.
    pub address: IpAddr,
    /// The port of `forebayd`.
    pub host_port: NonZeroU16,
    /// The port of a compute node's client.
    pub client_port: NonZeroU16,
    pub stager_port: NonZeroU16,
}

impl Default for Metrics {
    fn default() -> Self {
        let [host_port, client_port, stager_port] =
            [9440, 9441, 9442].map(|port| NonZeroU16::new(port).expect("not 0"));
        Self { enabled: false, address: Ipv4Addr::UNSPECIFIED.into(), host_port, client_port, stager_port }
    }
}

impl Metrics {
    /// The listen address with one of the ports; `None` if metrics are off.
    pub fn at(&self, port: NonZeroU16) -> Option<SocketAddr> {
        self.enabled.then(|| SocketAddr::new(self.address, port.get()))
    }
}
