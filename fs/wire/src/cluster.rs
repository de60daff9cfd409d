//! The *cluster* service: requests to a host about the cluster map, sessions, filesystems and tiers.
//!
//! Any host serves [`ClusterRequest::Identify`] and [`ClusterRequest::GetMap`]. Most other requests go to the leader of
//! shard 0, the cluster group. Other hosts reply to those with [`ClusterError::NotHere`], which names the leader.

mod heartbeat;
mod parameters;
mod status;

use bytes::Bytes;
use forebay_types::{Compression, DriveId, Epoch, FsId, Geometry, HostId, SessionId, ShardId, TierId, Uuid};
use serde::{Deserialize, Serialize};

pub use self::heartbeat::{DriveFailure, Heartbeat, ReplicaStatus, SlotProgress};
pub use self::parameters::{AttachTier, Formation, FormingHost, TierCredentials};
pub use self::status::{ClusterStatus, RebuildStatus, Waiting, WaitsFor};
use crate::access::{
    AccessChange, AccessPolicy, DataKeys, Denial, MountRule, NewFilesystem, PolicyVersion, S3Catalog, WrappedKey,
};
use crate::activity::{ActivityQuery, ActivityRow, ActivityRows};
use crate::details::{BackgroundWork, ClusterDetails, DriveSpace};
use crate::event::{EventBody, EventPage, EventQuery};
use crate::grant::{SpaceGrant, SpaceRequest};
use crate::keys::KeyStatus;
use crate::level::{HostLevel, Level, LevelStatus};
use crate::map::{ClusterMap, Settings};
use crate::recovery::{RecoveryStep, StoredReplica};
use crate::relay::{Enclosed, Origin};
use crate::report::HostReport;
use crate::scrub::ScrubStatus;
use crate::snapshot::{SnapshotAdmin, SnapshotCatalog, SnapshotNote};
use crate::stats::HostStats;
use crate::store::{StoreOption, StoreSettings};

/// A request to the cluster service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ClusterRequest {
    /// Get the host's identity and drives.
    Identify,
    /// Get the host's map if it is newer than the caller's.
    GetMap {
        /// Epoch the caller has; 0 for none.
        newer_than: Epoch,
    },
    /// Become a member of a new cluster. `forebay cluster create` sends it to every host. Idempotent for the same map.
    Form {
        /// The first map.
        map: Box<ClusterMap>,
        /// The receiver's id in that map.
        you: HostId,
    },
    /// A host's periodic liveness and status report.
    Heartbeat(Heartbeat),
    /// Start a session for a client.
    OpenSession {
        /// The client's host name, for display.
        client: String,
        /// The filesystem it mounts.
        fs: String,
    },
    /// Keep a client's session alive.
    RenewSession { session: SessionId },
    /// End a client's session.
    CloseSession { session: SessionId },
    /// An administrative change.
    Admin {
        /// A random id that the caller keeps across retries. A retry gets the original reply.
        id: Uuid,
        /// The change.
        request: AdminRequest,
    },
    /// Get the credentials of a tier. Allowed for hosts only.
    TierCredentials { tier: TierId },
    /// Get the cluster's health.
    Status,
    /// Become a member of an existing cluster. `forebay cluster host add` sends it to the new host. Idempotent.
    Join {
        /// A map that includes the receiver.
        map: Box<ClusterMap>,
        /// The receiver's id in that map.
        you: HostId,
    },
    /// Get the latest map, which reflects all earlier changes. Only the cluster group serves it.
    CurrentMap,
    /// Get the receiving host's counters since it started. Any host serves it.
    HostStats,
    /// Get the receiving host's scrub status. Any host serves it.
    Scrub {
        /// Whether to start a scrub if none is running.
        begin: bool,
    },
    /// Get the settings of a tier's store, which include its credentials. Allowed for hosts only.
    StoreSettings { tier: TierId },
    /// A mount's per-job I/O counts. Any host takes them, and replies [`ClusterReply::Done`].
    ReportActivity(Vec<ActivityRow>),
    /// Get the per-job I/O counts that the receiving host has. Any host serves it.
    Activity(ActivityQuery),
    /// [`Self::Admin`] on behalf of somebody. The change's event names `actor`, and not the connection's peer.
    AdminAs {
        /// A random id that the caller keeps across retries.
        id: Uuid,
        /// Who makes the change.
        actor: String,
        /// The change.
        request: AdminRequest,
    },
    /// Append an event to the log. Returns [`ClusterReply::EventRecorded`].
    RecordEvent {
        /// A random id that the caller keeps across retries. A retry appends nothing.
        id: Uuid,
        body: EventBody,
    },
    /// Get a page of the event log.
    Events(EventQuery),
    /// Get the cluster's level. Returns [`ClusterReply::Level`].
    Level {
        /// Whether to list the protocol versions of the sessions.
        sessions: bool,
    },
    /// Get the receiving host's levels. Any host serves it.
    HostLevel,
    /// Migrate the receiving host's store, so that only programs of this level open it. Allowed for hosts only.
    /// Idempotent. Returns [`ClusterReply::HostLevel`].
    PrepareLevel(Level),
    /// Get the receiving host's cluster keys by fingerprint. Any host serves it.
    KeyStatus,
    /// Make the receiving host format an empty drive and remember it. Idempotent. Returns [`ClusterReply::Drive`].
    PrepareDrive {
        /// The receiver's id.
        host: HostId,
        /// An absolute path: a block device, or a file to create.
        path: String,
        /// Size in bytes; 0 for the whole block device.
        size_bytes: u64,
    },
    /// Make the receiving host call these hosts at new addresses for a while, so that the cluster group can commit
    /// [`AdminRequest::SetAddresses`] even if most of its members have moved. Nothing is stored.
    Redirect {
        /// The hosts' cluster.
        cluster: Uuid,
        /// Each host and its new address.
        hosts: Vec<(HostId, String)>,
    },
    /// Get the catalog of snapshots. Returns [`ClusterReply::Snapshots`].
    Snapshots {
        /// Only this filesystem's snapshots and schedules, and the copies into it.
        fs: Option<FsId>,
    },
    /// Record a hold on a snapshot, or finished work. Returns [`ClusterReply::Done`].
    SnapshotNote(SnapshotNote),
    /// Get the receiving host's own report. Any host serves it, also outside a cluster.
    HostReport,
    /// Like [`Self::Scrub`] with `begin`, but the scrub also reads all evicted and uploaded data.
    FullScrub,
    /// Take the receiving host through a step of a recovery.
    Recover(RecoveryStep),
    /// Get the credentials and export rules. Returns [`ClusterReply::AccessPolicy`].
    AccessPolicy {
        /// The version that the caller has.
        known: Option<PolicyVersion>,
    },
    /// Make the receiving host apply the access policy of this epoch, or a later one. Returns [`ClusterReply::Done`].
    ApplyAccess(Epoch),
    /// Get the export rule for the caller's credential and address. Any host serves it.
    MountRule {
        /// The filesystem's name.
        fs: String,
    },
    /// Get the keys of an encrypted filesystem. Any host serves it. Returns [`ClusterReply::DataKeys`].
    DataKeys {
        fs: FsId,
        /// The epoch of the caller's map.
        epoch: Epoch,
    },
    /// Make the receiving host unwrap a key, to show that it can. Returns [`ClusterReply::Done`].
    TryKey(WrappedKey),
    /// Append an event about a credential to the log. Allowed for hosts only. Returns [`ClusterReply::EventRecorded`].
    Audit {
        /// Events with the same id are merged.
        id: Uuid,
        /// The credential; `None` for a holder of the cluster key.
        credential: Option<u32>,
        /// The filesystem whose organization sees the event; `None` for that of the credential.
        fs: Option<FsId>,
        /// What happened.
        text: String,
    },
    /// Get the buckets and keys of the S3 gateway. Returns [`ClusterReply::S3Catalog`].
    S3Catalog {
        /// The epoch of the catalog that the caller has.
        known: Epoch,
        /// Whether to include the secrets. The cluster key then gets only what the organization root has.
        secrets: bool,
    },
    /// The bytes that deduplication has saved in rows of an earlier [`Self::ReportActivity`], by the rows' ids.
    ReportDeduplicated(Vec<(u64, u64)>),
    /// Get those bytes for rows that [`Self::Activity`] has returned. Returns [`ClusterReply::Deduplicated`].
    Deduplicated(Vec<u64>),
    /// [`Self::RenewSession`] of a session that outlasts an outage: without renewal it becomes dormant, and ends only
    /// hours later.
    KeepSession { session: SessionId },
    /// Request or return space on the drives. Returns [`ClusterReply::SpaceGrant`].
    GrantSpace(SpaceRequest),
    /// A host reports the unwritten bytes that `fallocate` has reserved in each shard that it leads.
    ReportReserved(Vec<(ShardId, u64)>),
    /// Record the event that a client has lost acknowledged work.
    ReportLoss {
        /// Makes a repeated request harmless.
        id: Uuid,
        /// The client's session.
        session: SessionId,
        /// What was lost.
        text: String,
    },
    /// Pass a client's request on to another host. Returns [`ClusterReply::Relayed`].
    Relay {
        /// That host's address in the map.
        to: String,
        request: Enclosed,
    },
    /// A request that another host has passed on. Returns [`ClusterReply::Relayed`].
    Relayed {
        /// Its sender.
        origin: Origin,
        request: Enclosed,
    },
    /// Get the racks, and what steers background work. Returns [`ClusterReply::Details`].
    Details,
    /// Get the space of the hot drives. Returns [`ClusterReply::Space`].
    Space,
    /// The same for the warm drives.
    WarmSpace,
    /// Get the modes of the buckets that have some. Returns [`ClusterReply::BucketModes`].
    BucketModes,
    /// List the sessions of a filesystem's mounts, the dormant ones too. Returns [`ClusterReply::Mounts`].
    Mounts(FsId),
    /// Report the waits in rows of [`Self::ReportActivity`], by their ids.
    ReportWaits(Vec<(u64, crate::activity::Waits)>),
    /// Get the waits in rows that [`Self::Activity`] has returned. Returns [`ClusterReply::Waits`].
    Waits(Vec<u64>),
}

/// An administrative change to the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum AdminRequest {
    /// Create a filesystem.
    CreateFs {
        name: String,
        /// Its compression setting.
        compression: Compression,
    },
    /// Attach a cold tier to a filesystem.
    AttachTier(AttachTier),
    /// Detach a cold tier from a filesystem that has no extents in it.
    DetachTier {
        /// The filesystem's name.
        fs: String,
        /// The tier's name.
        name: String,
    },
    /// Add a host to the map. It becomes active once it has received [`ClusterRequest::Join`] and sends heartbeats.
    /// Adding a host again with the same address and drives returns the same reply.
    AddHost(FormingHost),
    /// Start or stop draining a host. A draining host gets no new data, and its metadata replicas move away.
    DrainHost {
        /// The host's name.
        name: String,
        /// Whether to drain it.
        drain: bool,
    },
    /// Remove an empty host from the map.
    RemoveHost {
        /// The host's name.
        name: String,
        /// Remove it even if its drives hold chunks or are unreachable, provided all data is readable without them.
        force: bool,
    },
    /// Change a filesystem's compression setting for future writes.
    UpdateFs {
        name: String,
        /// The new setting.
        compression: Compression,
    },
    /// Replace the cluster settings.
    Configure(Settings),
    /// Add drives of a host to the map. They become active once the host reports them working. Drives that are already
    /// in the map are ignored.
    AddDrives {
        /// The host's name.
        host: String,
        /// Each drive's identity from its superblock, and its size in bytes.
        drives: Vec<(Uuid, u64)>,
    },
    /// Start or stop draining a drive. A draining drive gets no new data, and its chunks move away.
    DrainDrive {
        drive: DriveId,
        /// Whether to drain it.
        drain: bool,
    },
    /// Remove an empty drive from the map.
    RemoveDrive {
        drive: DriveId,
        /// Remove it even if it holds chunks or is unreachable, provided all data is readable without it.
        force: bool,
    },
    /// Attach a tier under the id of a detached one that cold extents still reference. The reply is the same as for
    /// [`Self::AttachTier`].
    ReattachTier {
        /// The detached tier's id.
        id: TierId,
        /// The tier. Its URL may differ from the previous one.
        tier: AttachTier,
    },
    /// Attach a tier with any settings. The reply is the same as for [`Self::AttachTier`].
    AttachStore {
        /// The filesystem's name.
        fs: String,
        /// The tier's name.
        name: String,
        /// URL of its root.
        url: String,
        /// The id of a detached tier to take, as for [`Self::ReattachTier`].
        id: Option<TierId>,
        settings: Box<StoreSettings>,
    },
    /// Change the settings of an attached tier, which keeps its id and URL. Returns [`ClusterReply::Tier`].
    UpdateTier {
        /// The filesystem's name.
        fs: String,
        /// The tier's name.
        name: String,
        /// The changes.
        options: Vec<StoreOption>,
    },
    /// Raise the cluster's level, if every host is up and supports it. Idempotent.
    FinishUpgrade(Level),
    /// Change the addresses of hosts. Refused if another host has one of them.
    SetAddresses(Vec<(HostId, String)>),
    /// Delete a filesystem, in two steps. The first fails while clients use it. Otherwise it ends the hosts' sessions
    /// and [marks](crate::map::FsEntry::is_being_deleted) the filesystem; it is idempotent. The caller then purges the
    /// shards and collects the evicted objects. The second step removes the filesystem and its tiers from the map.
    DeleteFs {
        fs: FsId,
        /// Whether this is the second step.
        finish: bool,
    },
    /// Change the catalog of snapshots. Returns [`ClusterReply::Snapshot`].
    Snapshot(SnapshotAdmin),
    /// Change the credentials, the export rules or the mode. Returns [`ClusterReply::AccessChanged`].
    Access(AccessChange),
    /// Create a filesystem in an organization or a group, or an encrypted one. Returns [`ClusterReply::Filesystem`].
    CreateOwnedFs(Box<NewFilesystem>),
    /// Put hosts into a rack.
    SetRack {
        /// The hosts' names.
        hosts: Vec<String>,
        /// The rack's name; `None` takes them out of their racks.
        rack: Option<String>,
    },
    /// Change the erasure code to one with at least as many data and parity chunks.
    SetGeometry(Geometry),
    /// Pause or resume background work.
    SetPaused(Vec<(BackgroundWork, bool)>),
    /// [`Self::AddDrives`] for the warm tier.
    AddWarmDrives {
        /// The host's name.
        host: String,
        /// Each drive's identity and size.
        drives: Vec<(Uuid, u64)>,
    },
}

/// The latency reported for a host that has not replied to repeated requests for 3 s.
pub const NO_ANSWER_US: u32 = u32::MAX;

/// Most entries of [`Heartbeat::rebuilds`]. Unfinished slots come first.
pub const REBUILDS_PER_HEARTBEAT: usize = 8192;

/// A reply of the cluster service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ClusterReply {
    /// Reply to [`ClusterRequest::Identify`].
    Identity(Identity),
    /// Reply to [`ClusterRequest::GetMap`] and [`ClusterRequest::CurrentMap`]. For `GetMap`, it is `None` if the
    /// caller's map is up to date or the host is in no cluster.
    Map(Option<Box<ClusterMap>>),
    /// Done.
    Done {
        /// Map epoch after the change.
        epoch: Epoch,
    },
    /// Reply to [`ClusterRequest::Heartbeat`].
    Heartbeat {
        /// Current map epoch. The host refetches the map if its own is older.
        epoch: Epoch,
        /// The reported sessions that have ended.
        ended: Vec<SessionId>,
        /// The reported replicas that have been removed from their Raft groups.
        unwanted: Vec<UnwantedReplica>,
    },
    /// A session.
    Session {
        session: SessionId,
        /// It ends this long after the last renewal, in milliseconds.
        timeout_ms: u64,
    },
    /// A filesystem was created or already existed.
    Filesystem {
        fs: FsId,
        /// Map epoch after the change.
        epoch: Epoch,
    },
    /// A tier was attached.
    Tier {
        tier: TierId,
        /// Map epoch after the change.
        epoch: Epoch,
    },
    /// Reply to [`ClusterRequest::TierCredentials`].
    Credentials(TierCredentials),
    /// Reply to [`ClusterRequest::Status`].
    Status(Box<ClusterStatus>),
    /// Refused.
    Error(ClusterError),
    /// A host was added to the map, or was already in it.
    Host {
        host: HostId,
        /// Epoch of a map that includes the host.
        epoch: Epoch,
    },
    /// Reply to [`ClusterRequest::HostStats`].
    HostStats(HostStats),
    /// Reply to [`ClusterRequest::Scrub`].
    Scrub(Box<ScrubStatus>),
    /// Reply to [`ClusterRequest::StoreSettings`].
    StoreSettings(Box<StoreSettings>),
    /// Reply to [`ClusterRequest::Activity`].
    Activity(ActivityRows),
    /// Reply to [`ClusterRequest::RecordEvent`]: the event's sequence number.
    EventRecorded(u64),
    /// Reply to [`ClusterRequest::Events`].
    Events(EventPage),
    /// Reply to [`ClusterRequest::Level`].
    Level(LevelStatus),
    /// Reply to [`ClusterRequest::HostLevel`] and [`ClusterRequest::PrepareLevel`].
    HostLevel(HostLevel),
    /// Reply to [`ClusterRequest::KeyStatus`].
    KeyStatus(KeyStatus),
    /// Reply to [`ClusterRequest::PrepareDrive`].
    Drive {
        /// The drive's identity.
        uuid: Uuid,
        size_bytes: u64,
    },
    /// Reply to [`AdminRequest::Snapshot`].
    Snapshot {
        /// The snapshot, or the clone or restore; 0 for a schedule.
        id: FsId,
    },
    /// Reply to [`ClusterRequest::Snapshots`].
    Snapshots(Box<SnapshotCatalog>),
    /// Reply to [`ClusterRequest::HostReport`].
    HostReport(Box<HostReport>),
    /// Reply to [`ClusterRequest::Recover`]: the host's replicas after the step.
    Replicas(Vec<StoredReplica>),
    /// Reply to [`ClusterRequest::AccessPolicy`]; `None` if the caller's is up to date.
    AccessPolicy(Option<Box<AccessPolicy>>),
    /// Reply to [`AdminRequest::Access`].
    AccessChanged {
        /// The credential, rule, organization, group or user's tier; 0 for any other change.
        id: u32,
        /// Map epoch after the change.
        epoch: Epoch,
    },
    /// Reply to [`ClusterRequest::MountRule`].
    MountRule(Box<MountRule>),
    /// Reply to [`ClusterRequest::OpenSession`] for an encrypted filesystem.
    EncryptedSession {
        session: SessionId,
        /// It ends this long after the last renewal, in milliseconds.
        timeout_ms: u64,
    },
    /// Reply to [`ClusterRequest::DataKeys`].
    DataKeys(DataKeys),
    /// Reply to [`ClusterRequest::S3Catalog`]; `None` if the caller has the current one.
    S3Catalog(Option<Box<S3Catalog>>),
    /// A session was opened or renewed on a filesystem that deduplicates.
    DedupSession {
        session: SessionId,
        /// It ends this long after the last renewal, in milliseconds.
        timeout_ms: u64,
        /// Whether the filesystem is encrypted.
        is_encrypted: bool,
        /// The filesystem's setting.
        mode: crate::meta::dedup::DedupMode,
    },
    /// The ids of those requested rows in which deduplication has saved bytes, each with the bytes.
    Deduplicated(Vec<(u64, u64)>),
    /// Space on the drives.
    SpaceGrant(SpaceGrant),
    /// The encoded reply to a relayed request.
    Relayed(Bytes),
    /// Reply to [`ClusterRequest::Details`].
    Details(Box<ClusterDetails>),
    /// Reply to [`ClusterRequest::Space`]; `None` until half of the drives have reported.
    Space(Option<DriveSpace>),
    /// Reply to [`ClusterRequest::BucketModes`], by bucket.
    BucketModes(std::collections::BTreeMap<String, crate::access::BucketModes>),
    /// Reply to [`ClusterRequest::Mounts`]: each session, its client, and whether it has missed a renewal.
    Mounts(Vec<(SessionId, String, bool)>),
    /// Reply to [`ClusterRequest::Waits`], by row.
    Waits(Vec<(u64, crate::activity::Waits)>),
}

/// A replica that has been removed from its Raft group. The removal is committed, the leader has applied it, and the
/// other members know of it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct UnwantedReplica {
    pub shard: ShardId,
    /// Term of the leader that reported the removal.
    pub term: u64,
    /// Index of the last entry that this leader had applied.
    pub applied: u64,
}

/// A host's description of itself.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Identity {
    pub name: String,
    /// Version of `forebayd`.
    pub version: String,
    /// The cluster it is in; [`Uuid::NIL`] for none.
    pub cluster: Uuid,
    /// Its id in the cluster; 0 for none.
    pub host: HostId,
    /// Its drives: identity and size in bytes.
    pub drives: Vec<(Uuid, u64)>,
}

/// Why a cluster request failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum ClusterError {
    /// The host is not in a cluster yet.
    #[error(
        "host {name} is not in a cluster yet: run 'forebay cluster create' first, or 'forebay cluster recover' if it has lost its metadata"
    )]
    NotFormed {
        /// The host.
        name: String,
    },
    /// The host already belongs to another cluster.
    #[error("host {name} already belongs to cluster {cluster}: use an empty data directory")]
    OtherCluster {
        /// The host.
        name: String,
        /// The cluster it is in.
        cluster: Uuid,
    },
    /// Another host leads the cluster group, or none does at present.
    #[error("this host is not the leader of the cluster group")]
    NotHere {
        /// The leader, if known.
        leader: Option<HostId>,
    },
    /// No filesystem of that name.
    #[error("there is no filesystem '{name}'; there are: {have}")]
    NoFilesystem {
        /// The requested name.
        name: String,
        /// The names of the existing filesystems.
        have: String,
    },
    /// A host or a drive is still needed.
    #[error("{name} cannot be taken out of service: {reason}")]
    InUse {
        /// The host or drive.
        name: String,
        /// What is on it, and what to do.
        reason: String,
    },
    /// The calling host has been removed from the cluster.
    #[error("{host} has been removed from this cluster")]
    Removed { host: HostId },
    /// The name is already in use.
    #[error("{what} '{name}' exists already")]
    Exists {
        /// Kind of object.
        what: String,
        name: String,
    },
    /// The named object does not exist.
    #[error("there is no {what} '{name}'")]
    NotFound {
        /// Kind of object.
        what: String,
        name: String,
    },
    /// The session has ended.
    #[error("{session} has ended: mount again")]
    SessionEnded { session: SessionId },
    /// The request is invalid.
    #[error("{reason}")]
    Invalid {
        /// What is wrong and how to fix it.
        reason: String,
    },
    /// Only hosts may send this request.
    #[error("only storage hosts may send this request")]
    HostsOnly,
    /// The map could not be stored.
    #[error("the cluster map could not be stored: {reason}")]
    Storage {
        /// The store's error message.
        reason: String,
    },
    /// The caller's credential does not allow the request.
    #[error(transparent)]
    Denied(Denial),
}
