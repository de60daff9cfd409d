//! The cluster group's state machine.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::{Compression, DriveId, Epoch, FsId, HostId, Uuid};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{
    AdminRequest, ClusterError, ClusterReply, ClusterRequest, ClusterStatus, Heartbeat, ReplicaStatus,
};
use forebay_wire::compat::Request;
use forebay_wire::details::{BackgroundWork, ClusterDetails};
use forebay_wire::level::Level;
use forebay_wire::map::{ClusterMap, DriveClass, DriveHealth, DriveState, FsEntry, HostEntry, HostState};

use crate::access::Access;
use crate::answers::StoredReplies;
use crate::drives::balance;
use crate::drives::health::Health;
use crate::drives::is_full;
use crate::events::EventLog;
use crate::events::event_text::{self, MapSummary};
use crate::extensions::MapExtensions;
use crate::grants::SpaceGrants;
use crate::hosts::Ids;
use crate::hosts::slow::Detector;
use crate::hosts::stalls::Stalls;
use crate::placement::targets::Conditions;
use crate::rebuild::Rebuilds;
use crate::records::Table;
use crate::sessions::Sessions;
use crate::snapshots::Catalog;
use crate::tiers::Tiers;
use crate::upgrade::Upgrade;
use crate::{placement, racks};

/// A host is down after this many milliseconds without a heartbeat. Hosts send heartbeats at 1/6 of this interval.
pub const HOST_TIMEOUT_MS: u64 = 3_000;

/// Interval between balancing passes, in milliseconds.
const BALANCE_EVERY_MS: u64 = 5_000;

pub(crate) const MAP: Table<ClusterMap> = Table::new("cluster map", b"c/map");

/// The result of a request. The caller must write and flush the batch before it sends the reply.
#[derive(Debug)]
pub struct Outcome {
    /// The reply to send.
    pub reply: ClusterReply,
    /// Writes that must be durable first; may be empty.
    pub stores: Batch,
}

/// Who sends a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A storage host.
    Host,
    /// Another holder of the cluster key.
    KeyHolder,
    /// The credential with this id. The host has authorized its request.
    Credential(u32),
}

/// The state of the cluster group.
pub struct Cluster {
    pub(crate) map: ClusterMap,
    pub(crate) sessions: Sessions,
    pub(crate) grants: SpaceGrants,
    stalls: Stalls,
    pub(crate) heard_ms: BTreeMap<HostId, u64>,
    pub(crate) drives: BTreeMap<HostId, Vec<DriveStats>>,
    /// The map epoch in each host's last heartbeat, and so the map that its drive stats refer to.
    pub(crate) reported_epochs: BTreeMap<HostId, Epoch>,
    pub(crate) replicas: BTreeMap<HostId, Vec<ReplicaStatus>>,
    pub(crate) ids: Ids,
    pub(crate) slow: Detector,
    health: Health,
    pub(crate) rebuilds: Rebuilds,
    pub(crate) answers: StoredReplies,
    pub(crate) events: EventLog,
    /// The map as of the last events about it.
    summary: MapSummary,
    pub(crate) tiers: Tiers,
    pub(crate) snapshots: Catalog,
    pub(crate) access: Access,
    /// The highest id that a deleted filesystem had. Ids are never reused.
    pub(crate) last_deleted_fs: u32,
    pub(crate) extensions: MapExtensions,
    pub(crate) upgrade: Upgrade,
    /// When the next balancing pass is due.
    balance_at_ms: u64,
    /// Whether this leader has looked at the layout. An earlier release may have computed it.
    has_regrouped: bool,
}

impl Cluster {
    /// Returns the initial writes of a new cluster, which must be stored before anything else.
    pub fn first_batch(map: &ClusterMap) -> Batch {
        Self::first_batch_at(Level::NEWEST, map)
    }

    /// Loads the stored map. Returns `None` if the store belongs to no cluster yet.
    pub fn load_map(kv: &dyn Kv) -> Result<Option<ClusterMap>, KvError> {
        Ok(MAP.get(kv, b"")?.map(|(map, _)| map))
    }

    /// Loads the stored state. The timeouts of all hosts and sessions start at `now_ms`.
    pub fn load(now_ms: u64, kv: &dyn Kv) -> Result<Option<Self>, KvError> {
        let Some((map, extensions)) = MAP.get(kv, b"")? else { return Ok(None) };
        let sessions = Sessions::load(now_ms, kv)?;
        let heard_ms = map.hosts.iter().map(|host| (host.id, now_ms)).collect();
        Ok(Some(Self {
            ids: Ids::load(kv, &map)?,
            slow: Detector::new(&map),
            health: Health::new(now_ms, &map),
            rebuilds: Rebuilds::default(),
            answers: StoredReplies::load(kv)?,
            events: EventLog::load(kv)?,
            summary: MapSummary::of(&map),
            map,
            grants: SpaceGrants::of(sessions.grants()),
            sessions,
            stalls: Stalls::default(),
            heard_ms,
            drives: BTreeMap::new(),
            reported_epochs: BTreeMap::new(),
            replicas: BTreeMap::new(),
            tiers: Tiers::load(kv)?,
            snapshots: Catalog::load(kv)?,
            access: Access::load(kv)?,
            last_deleted_fs: crate::filesystems::load_last_deleted(kv)?,
            extensions: MapExtensions::decode(extensions)?,
            upgrade: Upgrade::load(kv)?,
            balance_at_ms: now_ms + BALANCE_EVERY_MS,
            has_regrouped: false,
        }))
    }

    /// The current map.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// Returns the names of the mounts that are paused or cut off.
    pub fn absent_mounts(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        self.sessions.absent(now_ms)
    }

    /// Returns the earliest time at which a host or session times out, for scheduling [`Self::tick`].
    pub fn next_deadline(&self) -> Option<u64> {
        let up = self.map.hosts.iter().filter(|host| host.state == HostState::Up);
        let silent = up.filter_map(|host| self.heard_ms.get(&host.id).map(|at| at + HOST_TIMEOUT_MS + 1)).min();
        silent.into_iter().chain(self.sessions.next_deadline()).min()
    }

    /// Sets the time of the following events, in seconds since 1970. Only snapshot schedules depend on it.
    pub fn set_wall_clock(&mut self, time_s: i64) {
        self.events.time_s = time_s;
    }

    /// Records that this host stalled for `for_ms`. It could receive nothing meanwhile, so that time counts against no
    /// host's or session's timeout.
    pub fn record_stall(&mut self, for_ms: u64) {
        self.heard_ms.values_mut().for_each(|at| *at += for_ms);
        self.sessions.record_stall(for_ms);
    }

    /// Runs periodic work and returns the writes to commit.
    ///
    /// * Expires sessions, and marks silent or unreachable hosts as down.
    /// * Reassigns the slots of lost drives, and moves slots from fuller drives to emptier ones.
    /// * Marks slow hosts so that they give up shard leadership, and moves metadata replicas one at a time.
    /// * Runs the snapshot schedules.
    ///
    /// Below [`Level::SERVING`] hosts neither take snapshots nor rebuild, so schedules and slots are left alone. A move
    /// that cannot end would keep a dead host from being removed.
    pub fn tick(&mut self, now_ms: u64) -> Batch {
        let mut stores = Batch::default();
        self.sessions.expire(now_ms, &mut stores);
        self.review_grants(now_ms, &mut stores);
        self.snapshots.expire_upload_holds(now_ms, &mut stores);
        let is_serving = self.level() >= Level::SERVING;
        if is_serving {
            self.run_schedules(&mut stores);
        }
        let heard = &self.heard_ms;
        let silent = |id| now_ms.saturating_sub(heard.get(&id).copied().unwrap_or(0)) > HOST_TIMEOUT_MS;
        let mut changed = false;
        let gone = |host: &&HostEntry| {
            host.state == HostState::Up && (silent(host.id) || self.slow.is_cut_off(host.id, &self.map))
        };
        let gone: Vec<HostId> = self.map.hosts.iter().filter(gone).map(|host| host.id).collect();
        for host in &mut self.map.hosts {
            if gone.contains(&host.id) {
                host.state = HostState::Down;
                changed = true;
            }
        }
        changed |= self.health.judge(now_ms, &mut self.map);
        changed |= is_serving && self.move_slots(now_ms, changed);
        if !std::mem::replace(&mut self.has_regrouped, true) || changed {
            changed |= self.regroup();
        }
        changed |= self.slow.judge(now_ms, &mut self.map);
        changed |= self.move_replicas(now_ms);
        if changed {
            self.store_map(&mut stores);
        }
        self.at_level(stores)
    }

    /// Reassigns the slots of lost drives. If there are none, moves slots to other racks or to emptier drives. Returns
    /// whether the map has changed.
    fn move_slots(&mut self, now_ms: u64, has_changed: bool) -> bool {
        let reports: BTreeMap<_, _> = self.drives.values().flatten().map(|stats| (stats.drive, stats)).collect();
        let full = reports.values().filter(|stats| is_full(stats, 0)).map(|stats| stats.drive);
        let unwell = self.map.drives.iter().filter(|drive| drive.health != DriveHealth::Well).map(|drive| drive.id);
        let avoided: BTreeSet<DriveId> = full.chain(unwell).collect();
        let mut conditions =
            Conditions { racks: self.extensions.racks.clone(), reports, avoided, stuck: BTreeSet::new() };
        if self.rebuilds.tick(now_ms, &mut self.map, &conditions) {
            return true;
        }
        // The hosts' drive stats must match the map.
        let mut up = self.map.hosts.iter().filter(|host| host.state == HostState::Up);
        if has_changed
            || now_ms < self.balance_at_ms
            || self.extensions.paused.contains(&BackgroundWork::Balance)
            || up.any(|host| self.reported_epochs.get(&host.id) != Some(&self.map.epoch))
        {
            return false;
        }
        conditions.stuck = self.rebuilds.stuck_groups(now_ms, &self.map);
        if !conditions.racks.is_empty() && racks::spread_groups(&mut self.map, &conditions) > 0 {
            return true;
        }
        self.balance_at_ms = now_ms + BALANCE_EVERY_MS;
        let above_percent = self.map.settings.balance_above_percent;
        let moved = |class| balance::rebalance(&mut self.map, &conditions, (class, above_percent));
        above_percent > 0 && DriveClass::ALL.map(moved) != [0, 0]
    }

    /// Updates the writable groups, and returns whether the map has changed.
    pub(crate) fn regroup(&mut self) -> bool {
        placement::regroup_in(&mut self.map, &self.extensions.racks)
    }

    fn details(&self) -> ClusterDetails {
        ClusterDetails {
            racks: self.extensions.racks.clone(),
            paused: self.extensions.paused.clone(),
            oversized_groups: placement::oversized_groups(&self.map, self.drives.values().flatten()),
            has_older_clients: false,
        }
    }

    /// Handles a request of a holder of the cluster key. `is_host` says whether that is a storage host.
    pub fn handle(&mut self, now_ms: u64, request: ClusterRequest, is_host: bool) -> Outcome {
        self.handle_as(now_ms, request, if is_host { Caller::Host } else { Caller::KeyHolder })
    }

    /// Handles a request.
    pub fn handle_as(&mut self, now_ms: u64, request: ClusterRequest, caller: Caller) -> Outcome {
        let mut stores = Batch::default();
        let reply = self.answer(now_ms, request, caller, &mut stores).unwrap_or_else(ClusterReply::Error);
        Outcome { reply, stores: self.at_level(stores) }
    }

    fn answer(
        &mut self,
        now_ms: u64,
        request: ClusterRequest,
        caller: Caller,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let is_host = caller == Caller::Host;
        self.level().require(request.level(), "this request")?;
        match request {
            ClusterRequest::Level { sessions } => Ok(ClusterReply::Level(self.level_status(sessions))),
            ClusterRequest::GetMap { newer_than } => {
                Ok(ClusterReply::Map((self.map.epoch > newer_than).then(|| Box::new(self.map.clone()))))
            }
            ClusterRequest::CurrentMap => Ok(ClusterReply::Map(Some(Box::new(self.map.clone())))),
            ClusterRequest::Heartbeat(_)
            | ClusterRequest::TierCredentials { .. }
            | ClusterRequest::StoreSettings { .. }
            | ClusterRequest::ReportReserved(_)
            | ClusterRequest::Audit { .. }
                if !is_host =>
            {
                Err(ClusterError::HostsOnly)
            }
            ClusterRequest::Heartbeat(beat) => self.heartbeat(now_ms, beat, stores),
            ClusterRequest::TierCredentials { tier } => self.tiers.credentials(tier),
            ClusterRequest::StoreSettings { tier } => {
                Ok(ClusterReply::StoreSettings(self.store_settings(tier)?.into()))
            }
            ClusterRequest::OpenSession { client, fs } => self.open_session(now_ms, (client, fs), caller, stores),
            ClusterRequest::RenewSession { session } | ClusterRequest::KeepSession { session } => {
                match self.sessions.renew(
                    now_ms,
                    session,
                    matches!(request, ClusterRequest::KeepSession { .. }),
                    stores,
                ) {
                    true => Ok(self.grant_session(session, is_host, stores)),
                    false => Err(ClusterError::SessionEnded { session }),
                }
            }
            ClusterRequest::GrantSpace(request) => self.grant_space(now_ms, request, stores),
            ClusterRequest::ReportReserved(shards) => {
                self.grants.reserved.extend(shards);
                Ok(ClusterReply::Done { epoch: self.map.epoch })
            }
            ClusterRequest::ReportLoss { id, session, text } => self.record_loss((id, caller), session, &text, stores),
            ClusterRequest::CloseSession { session } => {
                self.grants.retain(|of| of != session);
                self.sessions.close(session, stores);
                Ok(ClusterReply::Done { epoch: self.map.epoch })
            }
            ClusterRequest::Admin { id, request } => {
                self.administer_once(id, (caller, "unknown".into()), request, stores)
            }
            ClusterRequest::AdminAs { id, actor, request } => {
                self.administer_once(id, (caller, actor), request, stores)
            }
            ClusterRequest::RecordEvent { id, body } => {
                let (body, organization) = (self.sign(caller, body), self.organization_of(caller));
                Ok(ClusterReply::EventRecorded(self.events.append_for(organization, Some(id), body, stores)))
            }
            ClusterRequest::Audit { id, credential, fs, text } => {
                let (body, organization) = self.audit_event(credential, fs, text);
                Ok(ClusterReply::EventRecorded(self.events.append_for(organization, Some(id), body, stores)))
            }
            ClusterRequest::Events(query) if matches!(caller, Caller::Credential(_)) => {
                Ok(ClusterReply::Events(self.events.page_of(self.organization_of(caller), &query)))
            }
            ClusterRequest::Events(query) => Ok(ClusterReply::Events(self.events.page(&query))),
            ClusterRequest::Snapshots { fs } => Ok(ClusterReply::Snapshots(Box::new(self.snapshots.list(fs)))),
            ClusterRequest::SnapshotNote(note) => self.note_snapshot(note, is_host, stores),
            ClusterRequest::AccessPolicy { known } => Ok(ClusterReply::AccessPolicy(self.access_policy(known))),
            ClusterRequest::S3Catalog { known, secrets } => Ok(ClusterReply::S3Catalog(
                (known != self.map.epoch).then(|| Box::new(self.s3_catalog(caller, secrets))),
            )),
            ClusterRequest::BucketModes => Ok(ClusterReply::BucketModes(self.bucket_modes(caller))),
            ClusterRequest::Mounts(fs) => {
                let entry = self.map.filesystems.iter().find(|entry| entry.id == fs);
                Ok(ClusterReply::Mounts(self.sessions.mounts(now_ms, entry.map_or("", |entry| entry.given_name()))))
            }
            ClusterRequest::Details => Ok(ClusterReply::Details(Box::new(self.details()))),
            ClusterRequest::Space => Ok(ClusterReply::Space(self.space(now_ms, DriveClass::Hot))),
            ClusterRequest::WarmSpace => Ok(ClusterReply::Space(self.space(now_ms, DriveClass::Warm))),
            ClusterRequest::Status => Ok(ClusterReply::Status(Box::new(ClusterStatus {
                map: self.map.clone(),
                drives: self.drives.values().flatten().cloned().collect(),
                sessions: self.sessions.list(now_ms),
                replicas: self.replicas.iter().map(|(host, all)| (*host, self.stalls.working(*host, all))).collect(),
                rebuild: self.rebuilds.status(now_ms, &self.map),
            }))),
            ClusterRequest::Identify
            | ClusterRequest::Form { .. }
            | ClusterRequest::Join { .. }
            | ClusterRequest::HostStats
            | ClusterRequest::Relay { .. }
            | ClusterRequest::Relayed { .. }
            | ClusterRequest::KeyStatus
            | ClusterRequest::PrepareDrive { .. }
            | ClusterRequest::Redirect { .. }
            | ClusterRequest::HostReport
            | ClusterRequest::FullScrub
            | ClusterRequest::Recover(_)
            | ClusterRequest::ApplyAccess(_)
            | ClusterRequest::MountRule { .. }
            | ClusterRequest::DataKeys { .. }
            | ClusterRequest::TryKey(_)
            | ClusterRequest::HostLevel
            | ClusterRequest::PrepareLevel(_)
            | ClusterRequest::ReportActivity(_)
            | ClusterRequest::Activity(_)
            | ClusterRequest::ReportDeduplicated(_)
            | ClusterRequest::Deduplicated(_)
            | ClusterRequest::ReportWaits(_)
            | ClusterRequest::Waits(_)
            | ClusterRequest::Scrub { .. } => Err(ClusterError::Invalid {
                reason: "this request is served by each host, not the cluster group".into(),
            }),
        }
    }

    /// Executes an administrative request unless it is a retry. If it changes anything, that is an event of `actor`.
    fn administer_once(
        &mut self,
        id: Uuid,
        (caller, actor): (Caller, String),
        request: AdminRequest,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        if let Some(reply) = self.answers.get(id) {
            return Ok(reply.clone());
        }
        let organization = self.need_rights(caller, &request)?;
        let event = self.sign(caller, event_text::of_request(&self.map, &self.snapshots, actor, &request));
        let writes = stores.writes.len();
        let reply = self.administer(request, self.organization_of(caller), stores)?;
        if stores.writes.len() > writes {
            self.events.append_for(organization, None, event, stores);
        }
        self.answers.keep(id, &reply, stores);
        Ok(reply)
    }

    /// Executes an administrative request. An error changes nothing and is not stored, so a retry is evaluated again.
    fn administer(
        &mut self,
        request: AdminRequest,
        own: u32,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        match request {
            AdminRequest::CreateFs { name, compression } => self.create_fs(name, compression, stores),
            AdminRequest::UpdateFs { name, compression } => self.update_fs(&name, compression, stores),
            AdminRequest::DeleteFs { fs, finish } => self.delete_fs(fs, finish, stores),
            AdminRequest::Snapshot(request) => self.administer_snapshot(request, stores),
            AdminRequest::Access(change) => self.change_access(change, own, stores),
            AdminRequest::CreateOwnedFs(new) => self.create_owned_fs(*new, own, stores),
            AdminRequest::AttachTier(tier) => self.attach_tier(tier, None, stores),
            AdminRequest::ReattachTier { id, tier } => self.attach_tier(tier, Some(id), stores),
            AdminRequest::AttachStore { fs, name, url, id, settings } => {
                self.attach_store((fs, name, url), id, *settings, stores)
            }
            AdminRequest::UpdateTier { fs, name, options } => self.update_tier(&fs, &name, options, stores),
            AdminRequest::DetachTier { fs, name } => self.detach_tier(&fs, &name, stores),
            AdminRequest::AddHost(host) => self.add_host(host, stores),
            AdminRequest::SetAddresses(hosts) => self.set_addresses(&hosts, stores),
            AdminRequest::DrainHost { name, drain } => self.drain_host(&name, drain, stores),
            AdminRequest::RemoveHost { name, force } => self.remove_host(&name, force, stores),
            AdminRequest::AddDrives { host, drives } => self.add_drives(&host, (drives, DriveClass::Hot), stores),
            AdminRequest::AddWarmDrives { host, drives } => self.add_drives(&host, (drives, DriveClass::Warm), stores),
            AdminRequest::DrainDrive { drive, drain } => self.drain_drive(drive, drain, stores),
            AdminRequest::RemoveDrive { drive, force } => self.remove_drive(drive, force, stores),
            AdminRequest::FinishUpgrade(level) => self.finish_upgrade(level, stores),
            AdminRequest::Configure(settings) => self.configure(settings, stores),
            AdminRequest::SetRack { hosts, rack } => self.set_rack(&hosts, rack, stores),
            AdminRequest::SetGeometry(code) => self.set_geometry(code, stores),
            AdminRequest::SetPaused(changes) => Ok(self.set_paused(&changes, stores)),
        }
    }

    pub(crate) fn store_map(&mut self, stores: &mut Batch) {
        self.map.epoch = self.map.epoch.next();
        MAP.rewrite(stores, b"", &self.map, &self.extensions.encode());
        for event in self.summary.advance(&self.map) {
            self.events.append(None, event, stores);
        }
    }

    fn heartbeat(&mut self, now_ms: u64, beat: Heartbeat, stores: &mut Batch) -> Result<ClusterReply, ClusterError> {
        let cut_off = self.slow.is_cut_off(beat.host, &self.map);
        let host = self.map.hosts.iter_mut().find(|host| host.id == beat.host);
        let host = host.ok_or(ClusterError::Removed { host: beat.host })?;
        self.heard_ms.insert(beat.host, now_ms);
        let mut changed = host.state == HostState::Down && !cut_off;
        if changed {
            host.state = HostState::Up;
        }
        for drive in self.map.drives.iter_mut().filter(|drive| drive.host == beat.host) {
            let works = beat.drives.iter().any(|stats| stats.drive == drive.id && stats.failure.is_empty());
            let state = if works { DriveState::Active } else { DriveState::Failed };
            changed |= drive.state != state;
            drive.state = state;
        }
        if changed {
            self.regroup();
            self.store_map(stores);
        }
        self.slow.note(beat.host, beat.flush_us, beat.answers_us);
        beat.drives.iter().for_each(|stats| self.health.note(now_ms, stats));
        self.rebuilds.note(&self.map, beat.rebuilds, beat.lacking);
        self.drives.insert(beat.host, beat.drives);
        self.grants.note_report(now_ms, beat.host);
        self.reported_epochs.insert(beat.host, beat.epoch);
        let unwanted = self.unwanted(beat.host, &beat.replicas);
        self.stalls.note(now_ms, beat.host, &beat.replicas);
        self.replicas.insert(beat.host, beat.replicas);
        let ended = self.sessions.ended_of(beat.sessions);
        Ok(ClusterReply::Heartbeat { epoch: self.map.epoch, ended, unwanted })
    }

    pub(crate) fn filesystem(&self, name: &str) -> Result<FsId, ClusterError> {
        self.need_in_service(name)?;
        self.map.filesystem(name).map(|fs| fs.id).ok_or_else(|| ClusterError::NoFilesystem {
            name: name.into(),
            have: match self.map.filesystems.as_slice() {
                [] => "none; create one with 'forebay fs create'".into(),
                all => all.iter().map(|fs| fs.name.as_str()).collect::<Vec<_>>().join(", "),
            },
        })
    }

    fn create_fs(
        &mut self,
        name: String,
        compression: Compression,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let fs = self.new_filesystem_id(&name)?;
        self.map.filesystems.push(FsEntry { id: fs, name, compression });
        self.tag_filesystem(fs, None, stores);
        self.store_map(stores);
        Ok(ClusterReply::Filesystem { fs, epoch: self.map.epoch })
    }

    fn update_fs(
        &mut self,
        name: &str,
        compression: Compression,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let fs = self.filesystem(name)?;
        if let Some(entry) = self.map.filesystems.iter_mut().find(|entry| entry.id == fs)
            && entry.compression != compression
        {
            entry.compression = compression;
            self.store_map(stores);
        }
        Ok(ClusterReply::Filesystem { fs, epoch: self.map.epoch })
    }
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod tests;
