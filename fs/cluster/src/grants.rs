//! Grants space on the drives, so that a client can store every write that it has acknowledged.
//!
//! Sessions that hold a grant renew it every few seconds, and so tell a new leader. A mount's grant is also stored, and
//! stays while its session is dormant, because its node may return with that much data.

use std::collections::{BTreeMap, VecDeque};

use forebay_env::Batch;
use forebay_types::{DriveId, HostId, SessionId, ShardId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::grant::{SpaceGrant, SpaceRequest};
use forebay_wire::map::ClusterMap;

use crate::Cluster;

/// A grant is at most this fraction of the unpromised space. The rest covers padding, and serves the other sessions.
const PART: u64 = 4;
/// The least time for which stored bytes may be missing from the measured space.
const REPORT_DELAY_MS: u64 = 1_000;
/// How long a measurement of the space is used.
const MEASUREMENT_MS: u64 = 200;
/// What the ends of 128 segments can waste. A drive with more segments wastes less than 1%.
const SEGMENT_ENDS_BYTES: u64 = 34 << 20;

/// The promises that the cluster group has made, in bytes of file data.
#[derive(Default, Debug)]
pub(crate) struct SpaceGrants {
    promises: BTreeMap<SessionId, u64>,
    /// Stored bytes, by the time at which sessions have told of them.
    unreported: VecDeque<(u64, u64)>,
    /// The unwritten bytes that `fallocate` has reserved in each shard.
    pub reserved: BTreeMap<ShardId, u64>,
    /// When the drives' space was last measured, and the result.
    measured: Option<(u64, u64)>,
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

/// The free bytes of a drive that are certain to take chunks. Its report includes the unused end of each segment,
/// which is up to a quarter of a very small drive.
fn certain_bytes(map: &ClusterMap, drive: &DriveStats) -> u64 {
    let margin = (drive.capacity_bytes / 10 * 3).min(SEGMENT_ENDS_BYTES).max(drive.capacity_bytes / 100);
    drive.free_bytes.saturating_sub(map.settings.spare_bytes(drive.capacity_bytes) + margin)
}

/// Whether a drive has too little room for clients to be granted any.
pub fn is_full(map: &ClusterMap, drive: &DriveStats) -> bool {
    certain_bytes(map, drive) <= (drive.capacity_bytes / 50).min(2 << 20)
}

/// The file data that fits into the writable groups. Each group has an equal part of its drives, and takes stripes
/// while a write quorum of them has space.
fn room_bytes<'a>(map: &ClusterMap, drives: impl Iterator<Item = &'a DriveStats>) -> u64 {
    let free: BTreeMap<DriveId, u64> = drives.map(|drive| (drive.drive, certain_bytes(map, drive))).collect();
    let groups = || map.groups.iter().filter(|group| group.writable);
    let mut slots: BTreeMap<DriveId, u64> = BTreeMap::new();
    groups().flat_map(|group| &group.drives).for_each(|drive| *slots.entry(*drive).or_default() += 1);
    let mut room = 0;
    for group in groups() {
        let mut parts: Vec<u64> =
            group.drives.iter().map(|it| free.get(it).map_or(0, |free| free / slots[it])).collect();
        parts.sort_unstable_by(|one, other| other.cmp(one));
        room += parts.get(group.geometry.write_quorum() - 1).map_or(0, |part| part * u64::from(group.geometry.data));
    }
    room
}

impl Cluster {
    pub(crate) fn grant_space(
        &mut self,
        now_ms: u64,
        request: SpaceRequest,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        self.sessions.get(request.session).ok_or(ClusterError::SessionEnded { session: request.session })?;
        let recent = self.grants.measured.filter(|(at_ms, _)| now_ms < at_ms + MEASUREMENT_MS);
        let measured = recent.unwrap_or_else(|| (now_ms, room_bytes(&self.map, self.drives.values().flatten())));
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
