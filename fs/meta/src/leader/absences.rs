//! Finds the sessions that have been silent for so long that the shard should stop counting on them.
//!
//! A mount's session outlasts hours of silence, and its node may be dead. Each new leader would wait a lease period for
//! it. So the leader logs [`Input::Leave`](crate::Input::Leave), and the session joins again if it returns.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::SessionId;

/// How long after the end of its leases a session leaves.
const LEAVE_AFTER_NS: u64 = 20_000_000_000;

/// The sessions that have joined a shard, and those that are leaving it.
#[derive(Default, Debug)]
pub struct Absences {
    /// Since when each has been silent, if it is.
    joined: BTreeMap<SessionId, Option<u64>>,
    leaving: BTreeSet<SessionId>,
}

impl Absences {
    /// Records a session that has joined. Returns false while it is leaving: it must then get no leases, because the
    /// next leader would not wait for it.
    pub fn admit(&mut self, session: SessionId) -> bool {
        let may = !self.leaving.contains(&session);
        if may {
            self.joined.insert(session, None);
        }
        may
    }

    /// Returns the sessions that begin to leave now.
    pub fn due(&mut self, now_ns: u64, is_silent: impl Fn(SessionId) -> bool) -> Vec<SessionId> {
        let is_due = |session: &SessionId, since: &mut Option<u64>| {
            *since = is_silent(*session).then(|| since.unwrap_or(now_ns));
            since.is_some_and(|since| now_ns >= since + LEAVE_AFTER_NS)
        };
        let due: Vec<SessionId> = self.joined.extract_if(.., is_due).map(|(session, _)| session).collect();
        self.leaving.extend(&due);
        due
    }

    /// Forgets a session that has ended, or whose `Leave` is no longer in flight.
    pub fn remove(&mut self, session: SessionId) {
        self.joined.remove(&session);
        self.leaving.remove(&session);
    }
}
