//! Checks that no client caches an inode while another holds an exclusive lease on it. A fenced client is exempt: it
//! cannot change anything, and keeps caching until it learns of the fence.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, LeaseMode, SessionId};

use super::{Rule, Watch};
use crate::client::Client;

/// Compares all clients' valid leases at this instant, each judged by its own clock.
pub(crate) fn check(watch: &mut Watch, clients: &[Client], ended: &BTreeSet<SessionId>, shards: u16) {
    let mut cached: BTreeMap<InodeId, Vec<(u32, LeaseMode)>> = BTreeMap::new();
    for client in clients.iter().filter(|client| !ended.contains(&client.session)) {
        for (ino, mode) in client.cached_modes(watch.now, shards) {
            cached.entry(ino).or_default().push((client.id, mode));
        }
    }
    for (ino, by) in cached {
        if by.len() > 1 && by.iter().any(|(_, mode)| *mode == LeaseMode::Exclusive) {
            watch.violated(Rule::LeasesExclusive, format!("{ino} at {}: {by:?}", watch.now));
        }
    }
}
