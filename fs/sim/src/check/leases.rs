//! Checks that no client caches an inode while another holds an exclusive or range lease on it, and that no byte is in
//! two clients' range leases. A fenced client is exempt: it cannot change anything, and keeps caching until it learns
//! of the fence.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{ByteRange, InodeId, LeaseMode, SessionId};

use super::{Rule, Watch};
use crate::client::Client;

/// Compares all clients' valid leases at this instant, each judged by its own clock.
pub(crate) fn check(watch: &mut Watch, clients: &[Client], ended: &BTreeSet<SessionId>, shards: u16) {
    let mut cached: BTreeMap<InodeId, Vec<(u32, LeaseMode)>> = BTreeMap::new();
    let mut ranges: Vec<(InodeId, u32, ByteRange)> = Vec::new();
    for client in clients.iter().filter(|client| !ended.contains(&client.session)) {
        for (ino, mode) in client.cached_modes(watch.now, shards) {
            cached.entry(ino).or_default().push((client.id, mode));
        }
        ranges.extend(client.held_ranges(watch.now).into_iter().map(|(ino, range)| (ino, client.id, range)));
    }
    for (ino, holder, range) in &ranges {
        let mut others = ranges.iter().filter(|(of, other, _)| of == ino && other != holder);
        let overlap = others.find(|(.., theirs)| theirs.intersect(*range).is_some());
        let caching = cached.get(ino).into_iter().flatten().find(|(other, _)| other != holder);
        if overlap.is_some() || caching.is_some() {
            let detail =
                format!("{ino} at {}: client {holder} has {range:?} despite {overlap:?} {caching:?}", watch.now);
            watch.violated(Rule::LeasesExclusive, detail);
        }
    }
    for (ino, by) in cached {
        if by.len() > 1 && by.iter().any(|(_, mode)| *mode == LeaseMode::Exclusive) {
            watch.violated(Rule::LeasesExclusive, format!("{ino} at {}: {by:?}", watch.now));
        }
    }
}
