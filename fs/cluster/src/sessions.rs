//! Client sessions and their expiry.
//!
//! A session ends permanently if it is not renewed for [`SESSION_TIMEOUT_MS`], and its id is never reused. The table is
//! stored, so a restart of the cluster group ends no session: each one gets a full timeout.
//!
//! A mount's session is *kept*: after that time it only becomes *dormant*, so that its node can still return with its
//! unsent work. A dormant session is in no list, and prevents nothing.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::SessionId;
use serde::{Deserialize, Serialize};

use crate::records::{Table, parse_number};

/// A session ends after this many milliseconds without renewal. Clients renew at 1/3 of this interval.
pub const SESSION_TIMEOUT_MS: u64 = 30_000;

/// A kept session ends after this many milliseconds without renewal.
pub const DORMANT_TIMEOUT_MS: u64 = 2 * 3_600_000;

/// Prefix of a record for each kept session, by id: one byte, which is 1 while it is dormant, and its grant of space
/// in 8 bytes.
const KEPT_PREFIX: &[u8] = b"c/kept-session/";
/// Key of the next session id.
const NEXT_KEY: &[u8] = b"c/next-session";
/// Prefix of an empty record for each session of a storage host, by id.
const OF_HOST_PREFIX: &[u8] = b"c/host-session/";
/// Live sessions, by id.
pub(crate) const SESSIONS: Table<Stored> = Table::new("session", b"c/session/");

/// The stored record of a session.
#[derive(Clone, Serialize, Deserialize, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub client: String,
    pub fs: String,
}

#[derive(Debug)]
struct Live {
    stored: Stored,
    renewed_ms: u64,
    /// Whether its client has reached this leader.
    is_heard: bool,
    /// The protocol version of its client, once that has reached this leader.
    protocol: Option<u16>,
    /// Whether it is known to belong to a storage host.
    is_of_host: bool,
    persistence: Persistence,
    /// At least its grant of space, if it is kept.
    granted_bytes: u64,
    /// Whether its node has mounted the filesystem again since the last renewal.
    has_successor: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Persistence {
    Plain,
    Kept,
    Dormant,
}

impl Live {
    fn deadline_ms(&self) -> u64 {
        self.renewed_ms + if self.persistence == Persistence::Dormant { DORMANT_TIMEOUT_MS } else { SESSION_TIMEOUT_MS }
    }

    fn is_late(&self, now_ms: u64) -> bool {
        !self.is_heard || self.is_silent(now_ms)
    }

    /// Whether it has missed a renewal.
    fn is_silent(&self, now_ms: u64) -> bool {
        self.persistence == Persistence::Dormant || now_ms > self.renewed_ms + SESSION_TIMEOUT_MS * 2 / 5
    }

    fn set_persistence(&mut self, id: SessionId, persistence: Persistence, stores: &mut Batch) {
        if std::mem::replace(&mut self.persistence, persistence) != persistence {
            self.store_kept(id, stores);
        }
    }

    fn store_kept(&self, id: SessionId, stores: &mut Batch) {
        let is_dormant = [u8::from(self.persistence == Persistence::Dormant)];
        stores.put(kept_key(id), [&is_dormant[..], &self.granted_bytes.to_be_bytes()].concat());
    }
}

fn kept_key(id: SessionId) -> Vec<u8> {
    [KEPT_PREFIX, &id.0.to_be_bytes()[..]].concat()
}

fn of_host_key(id: SessionId) -> Vec<u8> {
    [OF_HOST_PREFIX, &id.0.to_be_bytes()[..]].concat()
}

/// The table of live sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    live: BTreeMap<SessionId, Live>,
    next: u64,
}

impl Sessions {
    /// Loads the stored sessions, treating each as renewed at `now_ms`.
    pub fn load(now_ms: u64, kv: &dyn Kv) -> Result<Self, KvError> {
        let mut live = BTreeMap::new();
        for (id, stored) in SESSIONS.load(kv, parse_number)? {
            let is_of_host = kv.get(&of_host_key(SessionId(id)))?.is_some();
            let kept = kv.get(&kept_key(SessionId(id)))?;
            let granted_bytes = kept.as_ref().and_then(|kept| parse_number(kept.get(1..)?)).unwrap_or(0);
            let persistence = match kept.as_deref() {
                None => Persistence::Plain,
                Some([1, ..]) => Persistence::Dormant,
                Some(_) => Persistence::Kept,
            };
            live.insert(
                SessionId(id),
                Live {
                    stored,
                    renewed_ms: now_ms,
                    is_heard: false,
                    protocol: None,
                    is_of_host,
                    persistence,
                    granted_bytes,
                    has_successor: false,
                },
            );
        }
        Ok(Self { live, next: kv.get(NEXT_KEY)?.and_then(|bytes| parse_number(&bytes)).unwrap_or(1) })
    }

    pub fn open(
        &mut self,
        now_ms: u64,
        credential: u32,
        (client, fs): (String, String),
        stores: &mut Batch,
    ) -> SessionId {
        let id = SessionId::of_credential(credential, self.next.max(1));
        self.next = id.number() + 1;
        let stored = Stored { client, fs };
        stores.put(NEXT_KEY, self.next.to_be_bytes());
        SESSIONS.put(stores, &id.0.to_be_bytes(), &stored);
        self.live.insert(
            id,
            Live {
                stored,
                renewed_ms: now_ms,
                is_heard: true,
                protocol: None,
                is_of_host: false,
                persistence: Persistence::Plain,
                granted_bytes: 0,
                has_successor: false,
            },
        );
        id
    }

    /// Renews a session, which with `keep` is kept from now on. Returns `false` if it has ended.
    pub fn renew(&mut self, now_ms: u64, id: SessionId, keep: bool, stores: &mut Batch) -> bool {
        let Some(session) = self.live.get_mut(&id) else { return false };
        (session.renewed_ms, session.is_heard, session.has_successor) = (now_ms, true, false);
        let new_mount = (keep && session.persistence == Persistence::Plain).then(|| session.stored.clone());
        if keep || session.persistence == Persistence::Dormant {
            session.set_persistence(id, Persistence::Kept, stores);
        }
        if let Some(mount) = new_mount {
            for (earlier, session) in self.live.range_mut(..id) {
                session.has_successor |= earlier.credential() == id.credential() && session.stored == mount;
            }
        }
        true
    }

    pub fn is_silent(&self, now_ms: u64, id: SessionId) -> bool {
        self.live.get(&id).is_some_and(|session| session.is_silent(now_ms))
    }

    /// Whether a mount is silent, although its node has reached the cluster to mount again. It has then died.
    pub fn is_replaced(&self, now_ms: u64, id: SessionId) -> bool {
        self.live.get(&id).is_some_and(|session| session.has_successor && session.is_silent(now_ms))
    }

    /// Stores a kept session's grant with some headroom, so that most renewals write nothing.
    pub fn note_grant(&mut self, id: SessionId, bytes: u64, stores: &mut Batch) {
        if let Some(session) = self.live.get_mut(&id).filter(|session| session.persistence != Persistence::Plain)
            && !(bytes..=bytes.saturating_mul(2)).contains(&session.granted_bytes)
        {
            session.granted_bytes = bytes.saturating_add(bytes / 4);
            session.store_kept(id, stores);
        }
    }

    /// The stored grants.
    pub fn grants(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.live.iter().map(|(id, live)| (*id, live.granted_bytes)).filter(|(_, bytes)| *bytes > 0)
    }

    /// The record of a session that has not ended.
    pub fn get(&self, id: SessionId) -> Option<&Stored> {
        self.live.get(&id).map(|live| &live.stored)
    }

    fn active(&self) -> impl Iterator<Item = (&SessionId, &Live)> {
        self.live.iter().filter(|(_, live)| live.persistence != Persistence::Dormant)
    }

    pub fn close(&mut self, id: SessionId, stores: &mut Batch) {
        let Some(closed) = self.live.remove(&id) else { return };
        SESSIONS.delete(stores, &id.0.to_be_bytes());
        if closed.persistence != Persistence::Plain {
            stores.delete(kept_key(id));
        }
        if closed.is_of_host {
            stores.delete(of_host_key(id));
        }
    }

    /// Records that a session belongs to a storage host.
    pub fn mark_of_host(&mut self, id: SessionId, stores: &mut Batch) {
        if let Some(session) = self.live.get_mut(&id).filter(|session| !session.is_of_host) {
            session.is_of_host = true;
            stores.put(of_host_key(id), Vec::<u8>::new());
        }
    }

    /// The name of a session's filesystem.
    pub fn filesystem_of(&self, id: SessionId) -> Option<&str> {
        self.live.get(&id).map(|live| live.stored.fs.as_str())
    }

    /// The client names of a filesystem's sessions, except those of storage hosts.
    pub fn clients_of<'a>(&'a self, fs: &'a str) -> impl Iterator<Item = &'a str> {
        let of_clients = self.active().filter(move |(_, live)| live.stored.fs == fs && !live.is_of_host);
        of_clients.map(|(_, live)| live.stored.client.as_str())
    }

    pub fn close_all_of(&mut self, fs: &str, stores: &mut Batch) {
        let all: Vec<SessionId> =
            self.live.iter().filter(|(_, live)| live.stored.fs == fs).map(|(id, _)| *id).collect();
        all.into_iter().for_each(|id| self.close(id, stores));
    }

    pub fn close_all_of_credential(&mut self, credential: u32, stores: &mut Batch) {
        let all: Vec<SessionId> = self.live.keys().copied().filter(|id| id.credential() == credential).collect();
        all.into_iter().for_each(|id| self.close(id, stores));
    }

    /// Ends all sessions, and never gives out the next `skipped` ids.
    pub fn close_all(&mut self, skipped: u64, stores: &mut Batch) {
        let all: Vec<SessionId> = self.live.keys().copied().collect();
        all.into_iter().for_each(|id| self.close(id, stores));
        self.next += skipped;
        stores.put(NEXT_KEY, self.next.to_be_bytes());
    }

    pub fn expire(&mut self, now_ms: u64, stores: &mut Batch) {
        let mut ended = Vec::new();
        for (id, session) in self.live.iter_mut().filter(|(_, session)| now_ms > session.deadline_ms()) {
            match session.persistence {
                Persistence::Kept => session.set_persistence(*id, Persistence::Dormant, stores),
                Persistence::Plain | Persistence::Dormant => ended.push(*id),
            }
        }
        ended.into_iter().for_each(|id| self.close(id, stores));
    }

    /// Extends every session by `for_ms`, during which this host was stalled and could accept no renewals.
    pub fn record_stall(&mut self, for_ms: u64) {
        self.live.values_mut().for_each(|session| session.renewed_ms += for_ms);
    }

    /// Returns the sessions in `told` that have ended.
    pub fn ended_of(&self, mut told: Vec<SessionId>) -> Vec<SessionId> {
        // Each host reports thousands of ids twice a second, already sorted, so check them in one pass over the table.
        told.sort_unstable();
        let mut live = self.live.keys().peekable();
        told.retain(|id| {
            while live.next_if(|live| *live < id).is_some() {}
            live.peek() != Some(&id)
        });
        told
    }

    pub fn list(&self, now_ms: u64) -> Vec<(SessionId, String, String, u64)> {
        self.active()
            .map(|(id, s)| (*id, s.stored.client.clone(), s.stored.fs.clone(), now_ms.saturating_sub(s.renewed_ms)))
            .collect()
    }

    /// The clients of the mounts that have missed a renewal or have not reached this leader, and may still return.
    pub fn absent(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        let kept = self.live.values().filter(|live| live.persistence != Persistence::Plain);
        kept.filter(move |live| live.is_late(now_ms)).map(|live| live.stored.client.as_str())
    }

    /// The mounts of a filesystem, each with its client and whether it is [absent](Self::absent).
    pub fn mounts(&self, now_ms: u64, fs: &str) -> Vec<(SessionId, String, bool)> {
        let kept = self.live.iter().filter(|(_, live)| live.persistence != Persistence::Plain && live.stored.fs == fs);
        kept.map(|(id, live)| (*id, live.stored.client.clone(), live.is_late(now_ms))).collect()
    }

    pub fn note_protocol(&mut self, id: SessionId, version: u16) {
        self.live.entry(id).and_modify(|session| session.protocol = Some(version));
    }

    pub fn protocols(&self) -> Vec<(SessionId, u16)> {
        self.active().filter_map(|(id, session)| Some((*id, session.protocol?))).collect()
    }

    /// Moves every record to its versioned key.
    pub fn migrate(&self, stores: &mut Batch) {
        self.live.iter().for_each(|(id, session)| SESSIONS.put_migrated(stores, &id.0.to_be_bytes(), &session.stored));
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.live.values().map(|session| session.deadline_ms() + 1).min()
    }
}
