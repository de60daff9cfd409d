//! Clients' sessions: who has mounted, and who has gone silent.
//!
//! A session that has not been renewed for [`SESSION_TIMEOUT_MS`] has ended, for good: its id is never given again.
//! The table is stored, so that a restart of the cluster group ends nobody's session: everyone gets a full timeout.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::SessionId;
use serde::{Deserialize, Serialize};

use crate::records::{Table, parse_number};

/// A session not renewed for this long has ended, in milliseconds. Clients renew at a third of it.
pub const SESSION_TIMEOUT_MS: u64 = 30_000;

/// Key of the next session id.
const NEXT_KEY: &[u8] = b"c/next-session";
/// Live sessions, by id.
pub(crate) const SESSIONS: Table<Stored> = Table::new("session", b"c/session/");

/// What is stored of a session.
#[derive(Clone, Serialize, Deserialize, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub client: String,
    pub fs: String,
}

#[derive(Debug)]
struct Live {
    stored: Stored,
    renewed_ms: u64,
}

/// The table.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    live: BTreeMap<SessionId, Live>,
    next: u64,
}

impl Sessions {
    /// The table as stored, every session renewed now.
    pub fn load(now_ms: u64, kv: &dyn Kv) -> Result<Self, KvError> {
        let stored = SESSIONS.load(kv, parse_number)?.into_iter();
        let live = stored.map(|(id, stored)| (SessionId(id), Live { stored, renewed_ms: now_ms })).collect();
        Ok(Self { live, next: kv.get(NEXT_KEY)?.and_then(|bytes| parse_number(&bytes)).unwrap_or(1) })
    }

    pub fn open(&mut self, now_ms: u64, client: String, fs: String, stores: &mut Batch) -> SessionId {
        let id = SessionId(self.next.max(1));
        self.next = id.0 + 1;
        let stored = Stored { client, fs };
        stores.put(NEXT_KEY, self.next.to_be_bytes());
        SESSIONS.put(stores, &id.0.to_be_bytes(), &stored);
        self.live.insert(id, Live { stored, renewed_ms: now_ms });
        id
    }

    /// Whether the session was alive.
    pub fn renew(&mut self, now_ms: u64, id: SessionId) -> bool {
        match self.live.get_mut(&id) {
            Some(session) => {
                session.renewed_ms = now_ms;
                true
            }
            None => false,
        }
    }

    pub fn close(&mut self, id: SessionId, stores: &mut Batch) {
        if self.live.remove(&id).is_some() {
            SESSIONS.delete(stores, &id.0.to_be_bytes());
        }
    }

    pub fn expire(&mut self, now_ms: u64, stores: &mut Batch) {
        let silent = |session: &Live| now_ms.saturating_sub(session.renewed_ms) > SESSION_TIMEOUT_MS;
        let ended: Vec<SessionId> = self.live.iter().filter(|(_, s)| silent(s)).map(|(id, _)| *id).collect();
        ended.into_iter().for_each(|id| self.close(id, stores));
    }

    /// Nobody could renew for so long.
    pub fn stood_still(&mut self, for_ms: u64) {
        self.live.values_mut().for_each(|session| session.renewed_ms += for_ms);
    }

    /// Those of some sessions that have ended.
    pub fn ended_of(&self, mut told: Vec<SessionId>) -> Vec<SessionId> {
        // Every host tells of thousands twice a second, in this order: one look at the table for all of them.
        told.sort_unstable();
        let mut live = self.live.keys().peekable();
        told.retain(|id| {
            while live.next_if(|live| *live < id).is_some() {}
            live.peek() != Some(&id)
        });
        told
    }

    pub fn list(&self, now_ms: u64) -> Vec<(SessionId, String, String, u64)> {
        self.live
            .iter()
            .map(|(id, s)| (*id, s.stored.client.clone(), s.stored.fs.clone(), now_ms.saturating_sub(s.renewed_ms)))
            .collect()
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.live.values().map(|session| session.renewed_ms + SESSION_TIMEOUT_MS + 1).min()
    }
}
