//! A range of IP addresses.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The bits in front of an IPv4 address that is mapped into IPv6.
const MAPPED_BITS: u8 = 96;

/// A network in CIDR notation. An IPv4 network is stored in its mapped form.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Network {
    first: [u8; 16],
    prefix_bits: u8,
}

fn as_v6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

fn first_address(address: IpAddr, prefix_bits: u8) -> [u8; 16] {
    (as_v6(address).to_bits() & !u128::MAX.checked_shr(prefix_bits.into()).unwrap_or(0)).to_be_bytes()
}

impl Network {
    /// Whether an address is in the network.
    pub fn contains(&self, address: IpAddr) -> bool {
        first_address(address, self.prefix_bits) == self.first
    }

    /// Whether every address of `other` is in the network.
    pub fn includes(&self, other: &Self) -> bool {
        other.prefix_bits >= self.prefix_bits && self.contains(other.first.into())
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("'{text}' is not an IP address or network: write it as in 10.0.0.7 or 10.1.0.0/16");
        let (address, prefix) = text.trim().split_once('/').map_or((text.trim(), None), |(a, bits)| (a, Some(bits)));
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let skipped = if address.is_ipv4() { MAPPED_BITS } else { 0 };
        let prefix_bits = prefix.map_or(Some(128), |bits| bits.parse::<u8>().ok()?.checked_add(skipped));
        let prefix_bits = prefix_bits.filter(|bits| *bits <= 128).ok_or_else(invalid)?;
        let network = Self { first: first_address(address, prefix_bits), prefix_bits };
        if network.first != as_v6(address).octets() {
            return Err(format!("'{text}' is not the start of a network: write {network}, or {address} for one host"));
        }
        Ok(network)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = Ipv6Addr::from(self.first);
        match first.to_ipv4_mapped().zip(self.prefix_bits.checked_sub(MAPPED_BITS)) {
            Some((first, bits)) => write!(f, "{first}/{bits}"),
            None => write!(f, "{first}/{}", self.prefix_bits),
        }
    }
}
