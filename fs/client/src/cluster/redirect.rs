//! Temporary addresses of hosts that have moved, until the cluster map has them.
//!
//! The map changes only while most members of the cluster group reach each other. If most of them have moved, they
//! must be told the new addresses first.

use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use forebay_types::HostId;
use forebay_wire::map::ClusterMap;
use tokio::time::Instant;

/// How long a redirection lasts. It covers an election, the commit of the new map and a heartbeat that fetches it.
const LIFETIME: Duration = Duration::from_secs(60);

/// The redirections of a process, at most one for each host.
#[derive(Default)]
pub(crate) struct Redirects(RwLock<Vec<Redirect>>);

struct Redirect {
    host: HostId,
    from: String,
    to: String,
    until: Instant,
}

impl Redirects {
    /// Redirects the address that each of `hosts` has in `map` to its new one.
    pub fn set(&self, map: &ClusterMap, hosts: &[(HostId, String)], now: Instant) {
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        for (host, to) in hosts {
            all.retain(|redirect| redirect.host != *host);
            if let Some(entry) = map.host(*host).filter(|entry| entry.address != *to) {
                all.push(Redirect { host: *host, from: entry.address.clone(), to: to.clone(), until: now + LIFETIME });
            }
        }
    }

    /// Returns the address to use in place of `address`. `holder` returns the host that has it in the newest map: once
    /// that is another host, the redirection no longer applies.
    pub fn get(&self, address: &str, holder: impl FnOnce() -> Option<HostId>) -> Option<String> {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let mut found = all.iter().filter(|one| one.from == address && Instant::now() < one.until).peekable();
        found.peek()?;
        let holder = holder();
        found.find(|one| holder.is_none_or(|holder| holder == one.host)).map(|one| one.to.clone())
    }
}

#[cfg(test)]
#[path = "redirect_tests.rs"]
mod tests;
