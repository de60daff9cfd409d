//! Grants space on the drives, so that a client can store every write that it has acknowledged.
//!
//! Sessions that hold a grant renew it every few seconds, and so tell a new leader. A mount's grant is also stored, and
//! stays while its session is dormant, because its node may return with that much data. It is set aside once that node has
//! mounted again.

use std::collections::{BTreeMap, VecDeque};

use forebay_env::Batch;
use forebay_types::{Epoch, HostId, SessionId, ShardId};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::details::DriveSpace;
use forebay_wire::grant::{SpaceGrant, SpaceRequest};
use forebay_wire::map::DriveClass;
use forebay_wire::stats;

use crate::Cluster;
use crate::space::{usable_space, writable_bytes};

/// A grant is at most this fraction of the unpromised space. The rest covers padding, and serves the other sessions.
const PART: u64 = 4;
/// The least time for which stored bytes may be missing from the measured space.
const REPORT_DELAY_MS: u64 = 1_000;
/// How long a measurement of the space is used.
const MEASUREMENT_MS: u64 = 200;

/// The promises that the cluster group has made, in bytes of file data.
#[derive(Default, Debug)]
pub(crate) struct SpaceGrants {
    promises: BTreeMap<SessionId, u64>,
    /// The promises to mounts that their nodes have replaced. They count again if such a mount returns after all.
    set_aside: BTreeMap<SessionId, u64>,
    /// Stored bytes, by the time at which sessions have told of them.
    unreported: VecDeque<(u64, u64)>,
    /// The unwritten bytes that `fallocate` has reserved in each shard.
    pub reserved: BTreeMap<ShardId, u64>,
    /// When the drives' space was last measured, and the result.
    measured: Option<(u64, u64)>,
    /// The same for the usable space of each class, with the map that it holds for.
    usable: [Option<(u64, Epoch, DriveSpace)>; 2],
    /// When each host's last two reports have arrived.
    reports_ms: BTreeMap<HostId, [u64; 2]>,
}

impl SpaceGrants {
    pub fn of(promises: impl Iterator<Item = (SessionId, u64)>) -> Self {
        Self { promises: promises.collect(), ..Self::default() }
    }

    /// Drops the grants of all other sessions.
    pub fn retain(&mut self, is_live: impl Fn(SessionId) -> bool) {
        self.promises.retain(|session, _| is_live(*session));
        self.set_aside.retain(|session, _| is_live(*session));
    }

    pub fn note_report(&mut self, now_ms: u64, host: HostId) {
        let times = self.reports_ms.entry(host).or_default();
        *times = [times[1], now_ms];
    }

    /// Forgets the stored bytes that all `hosts` have reported. A host measures only after it has sent the report before.
    fn forget_reported(&mut self, now_ms: u64, hosts: impl Iterator<Item = HostId>) {
        let covered_ms = hosts.map(|host| self.reports_ms.get(&host).map_or(0, |times| times[0])).min();
        let is_reported = |at_ms| Some(at_ms) < covered_ms && now_ms >= at_ms + REPORT_DELAY_MS;
        while self.unreported.pop_front_if(|(at_ms, _)| is_reported(*at_ms)).is_some() {}
    }

    fn grant(&mut self, now_ms: u64, room_bytes: u64, request: SpaceRequest) -> SpaceGrant {
        let SpaceRequest { session, demand, stored_bytes } = request;
        self.promises.remove(&session);
        self.set_aside.remove(&session);
        match self.unreported.back_mut() {
            Some((at_ms, bytes)) if *at_ms == now_ms => *bytes = bytes.saturating_add(stored_bytes),
            _ => self.unreported.push_back((now_ms, stored_bytes)),
        }
        let promised_bytes = self.promises.values().copied().fold(demand.held_bytes, u64::saturating_add);
        let reserved = self.reserved.values().copied().fold(0, u64::saturating_add);
        let taken = self.unreported.iter().map(|(_, bytes)| *bytes).chain([promised_bytes, reserved]);
        let free = taken.fold(room_bytes, u64::saturating_sub);
        let bytes =
            if free < demand.need_bytes { 0 } else { (free / PART).min(demand.want_bytes).max(demand.need_bytes) };
        self.promises.insert(session, bytes.saturating_add(demand.held_bytes));
        // A refusal without promises lets the client write through, and it tells of those bytes only afterwards. So it is
        // final only if the reports themselves leave no room.
        let is_incomplete =
            promised_bytes == 0 && reserved == 0 && free < demand.need_bytes && demand.need_bytes <= room_bytes;
        SpaceGrant { bytes, promised_bytes, has_reservations: reserved > 0, is_incomplete }
    }
}

impl Cluster {
    /// Drops the grants of ended sessions, and sets aside those of replaced mounts.
    pub(crate) fn review_grants(&mut self, now_ms: u64, stores: &mut Batch) {
        let (grants, sessions) = (&mut self.grants, &mut self.sessions);
        grants.retain(|session| sessions.get(session).is_some());
        let returned = Vec::from_iter(grants.set_aside.extract_if(.., |id, _| !sessions.is_replaced(now_ms, *id)));
        let replaced = Vec::from_iter(grants.promises.extract_if(.., |id, _| sessions.is_replaced(now_ms, *id)));
        returned.iter().for_each(|(id, bytes)| sessions.note_grant(*id, *bytes, stores));
        replaced.iter().for_each(|(id, _)| sessions.note_grant(*id, 0, stores));
        grants.promises.extend(returned);
        grants.set_aside.extend(replaced);
    }

    /// The bytes that are promised to silent sessions, which will not return them soon.
    fn silent_bytes(&self, now_ms: u64) -> u64 {
        let silent = self.grants.promises.iter().filter(|(id, _)| self.sessions.is_silent(now_ms, **id));
        silent.map(|(_, bytes)| *bytes).fold(0, u64::saturating_add)
    }

    /// The leader's counters of promised space.
    pub fn promise_counts(&self, now_ms: u64) -> [(&'static str, u64); 3] {
        [
            (stats::GRANTED_BYTES, self.grants.promises.values().copied().fold(0, u64::saturating_add)),
            (stats::SILENT_GRANTED_BYTES, self.silent_bytes(now_ms)),
            (stats::RESERVED_BYTES, self.grants.reserved.values().copied().fold(0, u64::saturating_add)),
        ]
    }

    /// The usable space of a class of drives, less the grants of silent sessions.
    pub(crate) fn space(&mut self, now_ms: u64, class: DriveClass) -> Option<DriveSpace> {
        let is_recent = |it: &(u64, Epoch, DriveSpace)| now_ms < it.0 + MEASUREMENT_MS && it.1 == self.map.epoch;
        if let Some((.., space)) = self.grants.usable[class as usize].filter(is_recent) {
            return Some(space);
        }
        let mut space = usable_space(&self.map, class, self.drives.values().flatten())?;
        if class == DriveClass::Hot {
            space.free_bytes = space.free_bytes.saturating_sub(self.silent_bytes(now_ms));
        }
        self.grants.usable[class as usize] = Some((now_ms, self.map.epoch, space));
        Some(space)
    }

    pub(crate) fn grant_space(
        &mut self,
        now_ms: u64,
        request: SpaceRequest,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        self.sessions.get(request.session).ok_or(ClusterError::SessionEnded { session: request.session })?;
        let recent = self.grants.measured.filter(|(at_ms, _)| now_ms < at_ms + MEASUREMENT_MS);
        let measured = recent.unwrap_or_else(|| (now_ms, writable_bytes(&self.map, self.drives.values().flatten())));
        let mut up = self.map.hosts.iter().filter(|host| host.state == forebay_wire::map::HostState::Up);
        if recent.is_none() {
            self.grants.forget_reported(now_ms, up.clone().map(|host| host.id));
        }
        let is_incomplete = up.any(|host| !self.drives.contains_key(&host.id));
        self.grants.measured = (!is_incomplete).then_some(measured);
        let grant = self.grants.grant(now_ms, measured.1, request);
        self.sessions.note_grant(request.session, self.grants.promises[&request.session], stores);
        Ok(ClusterReply::SpaceGrant(SpaceGrant { is_incomplete: is_incomplete || grant.is_incomplete, ..grant }))
    }
}

#[cfg(test)]
#[path = "grants_tests.rs"]
mod tests;
