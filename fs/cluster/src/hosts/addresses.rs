//! Changes the addresses of hosts. Raft groups and placement groups name hosts by id, so nothing else changes.

use forebay_env::Batch;
use forebay_types::HostId;
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;

use crate::Cluster;

/// The first protocol version that understands addresses joined by `+`.
const RAILS_VERSION: u16 = 22;

/// Checks that each of `hosts` is in the map and is listed once, and that no other host has or gets its new address.
pub fn check_addresses(map: &ClusterMap, hosts: &[(HostId, String)]) -> Result<(), ClusterError> {
    let invalid = |reason: String| Err(ClusterError::Invalid { reason });
    for (n, (id, address)) in hosts.iter().enumerate() {
        let host = map.host(*id).ok_or(ClusterError::Removed { host: *id })?;
        let name = &host.name;
        if host.is_lost() {
            return invalid(format!("a recovery has left out host {name}: see 'forebay cluster recover --help'"));
        }
        if let Some(other) = map.hosts.iter().find(|other| other.id != *id && other.address == *address) {
            return invalid(format!(
                "host {name} cannot take {address}, which is the address of host {0}: choose another, or first give {0} \
                 a new one",
                other.name
            ));
        }
        if hosts[..n].iter().any(|(earlier, its)| earlier == id || its == address) {
            return invalid(format!("host {name} or its address {address} is given twice: give one address per host"));
        }
    }
    Ok(())
}

impl Cluster {
    /// Refuses several addresses for one host while a program runs that could not connect to it.
    pub(crate) fn check_rails(&self, address: &str) -> Result<(), ClusterError> {
        let has_older = || self.level_status(true).sessions.iter().any(|(_, version)| *version < RAILS_VERSION);
        if address.contains('+') && (self.level() < Level::FIVE || has_older()) {
            let remedy = "upgrade the hosts and clients that 'forebay cluster upgrade status' lists";
            return Err(ClusterError::Invalid { reason: format!("older programs cannot use {address}: {remedy}") });
        }
        Ok(())
    }

    /// Gives hosts new addresses, all or none.
    pub(crate) fn set_addresses(
        &mut self,
        hosts: &[(HostId, String)],
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        check_addresses(&self.map, hosts)?;
        hosts.iter().try_for_each(|(_, address)| self.check_rails(address))?;
        let mut changed = false;
        for host in &mut self.map.hosts {
            if let Some((_, address)) = hosts.iter().find(|(id, address)| *id == host.id && *address != host.address) {
                host.address.clone_from(address);
                changed = true;
            }
        }
        if changed {
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }
}

/// Describes the change for the event log, given the map before it.
pub(crate) fn describe(map: &ClusterMap, hosts: &[(HostId, String)]) -> String {
    let moved = hosts.iter().filter_map(|(id, to)| Some((map.host(*id).filter(|host| host.address != *to)?, to)));
    let moved: Vec<_> = moved.map(|(host, to)| format!("host {} from {} to {to}", host.name, host.address)).collect();
    format!("changed the address of {}", moved.join(", of "))
}

#[cfg(test)]
#[path = "addresses_tests.rs"]
mod tests;
