//! Tracks which sessions are alive. It stands in for the `cluster` core, which is simulated separately, and is always
//! right but not always reachable.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::SessionId;

use crate::net::Body;

/// A session that is silent for this long has ended.
const SILENCE_NS: u64 = 30_000_000_000;

/// The last renewal of each session, and the sessions that have ended.
#[derive(Default)]
pub(crate) struct Registry {
    heard: BTreeMap<SessionId, u64>,
    /// Sessions that have ended.
    pub ended: BTreeSet<SessionId>,
}

impl Registry {
    /// Handles a message and returns its reply, if any.
    pub fn receive(&mut self, body: Body, now: u64) -> Option<Body> {
        let silent = |(_, heard): &(&SessionId, &u64)| **heard + SILENCE_NS <= now;
        let late: Vec<SessionId> = self.heard.iter().filter(silent).map(|(session, _)| *session).collect();
        self.ended.extend(late);
        match body {
            Body::Renew(session) => {
                self.heard.insert(session, now);
                None
            }
            Body::Heartbeat(sessions) => {
                let ended: Vec<SessionId> = sessions.into_iter().filter(|s| self.ended.contains(s)).collect();
                (!ended.is_empty()).then_some(Body::Ended(ended))
            }
            _ => None,
        }
    }
}
