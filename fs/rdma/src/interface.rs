//! Chooses the network interfaces on which a host offers RDMA.
//!
//! udev loads an RDMA driver for many ordinary Ethernet ports, so a management network often has a device too.

use std::net::IpAddr;
use std::path::Path;

use crate::error::VerbsError;

/// An address of an RDMA device.
pub(crate) struct Interface {
    name: String,
    ip: IpAddr,
    /// Unknown while the link is down, and on some virtual devices.
    speed_mbps: Option<u64>,
}

impl Interface {
    /// Looks the speed up in `sysfs`. The `label` of an address is its interface's name, or that with `:ALIAS`.
    pub fn read(sysfs: &Path, label: &str, ip: IpAddr) -> Self {
        let name = label.split(':').next().unwrap_or(label).to_owned();
        let speed = std::fs::read_to_string(sysfs.join(&name).join("speed")).unwrap_or_default();
        Self { name, ip, speed_mbps: speed.trim().parse().ok() }
    }
}

/// The addresses to offer when listening at `ip`: those of the interfaces in `names`, or without names all that have at
/// least half the speed of the fastest.
pub(crate) fn offered(mut all: Vec<Interface>, ip: IpAddr, names: &[String]) -> Result<Vec<IpAddr>, VerbsError> {
    all.retain(|it| it.ip == ip || (ip.is_unspecified() && (ip.is_ipv6() || it.ip.is_ipv4())));
    if all.is_empty() {
        return Err(VerbsError::OtherInterface(ip));
    }
    let fastest = all.iter().filter_map(|it| it.speed_mbps).max().unwrap_or(0);
    let is_wanted = |it: &&Interface| match names {
        [] => it.speed_mbps.is_none_or(|speed| speed >= fastest / 2),
        _ => names.contains(&it.name),
    };
    let chosen: Vec<IpAddr> = all.iter().filter(is_wanted).map(|it| it.ip).collect();
    if chosen.is_empty() {
        return Err(VerbsError::NotNamed(all.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")));
    }
    Ok(chosen)
}

#[cfg(test)]
#[path = "interface_tests.rs"]
mod tests;
