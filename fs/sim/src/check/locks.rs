//! Checks that no two programs hold conflicting locks while both clients' leases are valid. A client whose leases
//! expired may have lost locks without knowing. Once it has registered again, it must know of every lock that it lost
//! to another client.

use std::collections::BTreeSet;

use forebay_types::{FileLock, InodeId, SessionId};

use super::{Rule, Watch};
use crate::client::Client;

/// A lock that another client took while its holder's leases were expired.
#[derive(Clone, Debug)]
pub(crate) struct Taken {
    ino: InodeId,
    lock: FileLock,
    by: FileLock,
}

struct CachedLock {
    client: u32,
    ino: InodeId,
    lock: FileLock,
    good: bool,
}

/// Compares all programs' locks at this instant, each judged by its client's clock.
pub(crate) fn check(watch: &mut Watch, clients: &[Client], ended: &BTreeSet<SessionId>, shards: u16) {
    let mut all: Vec<CachedLock> = Vec::new();
    for client in clients.iter().filter(|client| !ended.contains(&client.session)) {
        let of = client.locks(watch.now, shards).into_iter();
        all.extend(of.map(|(ino, lock, good)| CachedLock { client: client.id, ino, lock, good }));
    }
    let mut found = Vec::new();
    for (place, a) in all.iter().enumerate() {
        for b in all.iter().skip(place + 1).filter(|b| b.ino == a.ino && b.lock.conflicts(&a.lock)) {
            match (a.good, b.good) {
                (true, true) => found.push(format!(
                    "{} at {}: client {} has {:?} and client {} {:?}",
                    a.ino, watch.now, a.client, a.lock, b.client, b.lock
                )),
                (false, true) => note(&mut watch.taken, a, b),
                (true, false) => note(&mut watch.taken, b, a),
                (false, false) => {}
            }
        }
    }
    let has = |ino: InodeId, lock: &FileLock| {
        all.iter().find(|other| other.ino == ino && other.lock.same_owner(lock) && other.lock.overlaps(lock))
    };
    watch.taken.retain(|taken| {
        // The lock was released, or its holder knows of the loss.
        let Some(cached) = has(taken.ino, &taken.lock) else { return false };
        if !cached.good {
            return true;
        }
        let (now, client, Taken { ino, lock, by }) = (watch.now, cached.client, taken);
        found.push(format!("{ino} at {now}: client {client} was not notified that {by:?} took its lock {lock:?}"));
        false
    });
    found.into_iter().for_each(|detail| watch.violated(Rule::LocksExclusive, detail));
}

fn note(taken: &mut Vec<Taken>, from: &CachedLock, by: &CachedLock) {
    if !taken.iter().any(|known| known.ino == from.ino && known.lock == from.lock) {
        taken.push(Taken { ino: from.ino, lock: from.lock, by: by.lock });
    }
}
