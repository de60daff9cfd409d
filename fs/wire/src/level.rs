//! The cluster level: which release's formats and behaviour a cluster uses.
//!
//! A cluster keeps its level until `forebay cluster upgrade finish`. Until then, hosts of the previous release may be
//! members, and any host may be rolled back to it. So nothing may be stored or logged that the release of the current
//! level cannot read, or would apply differently.
//!
//! The `level` methods here give the level that each request needs. Hosts refuse a request above the cluster's level.
//! A caller that has a fallback gets the level from `forebay_client::Cluster::level` or `current_level`. The level only
//! rises, so a process may act on an outdated one.

use forebay_types::{Owner, SessionId, frozen};
use serde::{Deserialize, Serialize};

use crate::cluster::{AdminRequest, ClusterRequest};
use crate::meta::{MutateOp, PeerAction, QuotaChange, SnapshotOp};
use crate::tier::TaskSpec;

/// A cluster level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Level(pub u32);

impl Level {
    /// The level of a cluster that release 0.1.0 created.
    pub const ONE: Self = Self(1);
    /// The level of release 0.2.0.
    pub const TWO: Self = Self(2);
    /// The level of release 0.3.0.
    pub const THREE: Self = Self(3);
    /// The level of release 0.4.0.
    pub const FOUR: Self = Self(4);
    /// The highest level that this program supports, and the level of a new cluster.
    pub const NEWEST: Self = Self::FOUR;

    /// The highest level of a program whose newest protocol version is `version`.
    #[must_use]
    pub fn of_protocol(version: u16) -> Self {
        match version {
            ..=18 => Self::ONE,
            19 => Self::TWO,
            20 => Self::THREE,
            _ => Self::FOUR,
        }
    }

    /// Checks that a cluster at this level allows `what`, which needs the level `needed`.
    pub fn require(self, needed: Self, what: &str) -> Result<(), LevelTooLow> {
        if self >= needed { Ok(()) } else { Err(LevelTooLow { what: what.into(), needed, current: self }) }
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The refusal of a feature before the upgrade is finished.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{what} needs cluster level {needed}, and the cluster is at level {current}: upgrade every host, then run 'forebay cluster upgrade finish'"
)]
pub struct LevelTooLow {
    /// The feature.
    pub what: String,
    /// The level that it needs.
    pub needed: Level,
    /// The cluster's level.
    pub current: Level,
}

impl From<LevelTooLow> for crate::cluster::ClusterError {
    fn from(refusal: LevelTooLow) -> Self {
        Self::Invalid { reason: refusal.to_string() }
    }
}

/// The cluster group's view of an upgrade.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LevelStatus {
    /// The cluster's level.
    pub level: Level,
    /// The protocol version of each session that was opened or renewed at this leader. Empty unless requested.
    pub sessions: Vec<(SessionId, u16)>,
}

/// A host's view of an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct HostLevel {
    /// The highest level that its program supports.
    pub supported: Level,
    /// The level that a program must support to open its store.
    pub store: Level,
    /// The cluster's level, as far as it knows.
    pub cluster: Level,
}

impl ClusterRequest {
    /// The level at which the cluster group accepts this request.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Admin { request, .. } | Self::AdminAs { request, .. } => request.level(),
            Self::Identify
            | Self::GetMap { .. }
            | Self::Form { .. }
            | Self::Heartbeat(_)
            | Self::OpenSession { .. }
            | Self::RenewSession { .. }
            | Self::CloseSession { .. }
            | Self::TierCredentials { .. }
            | Self::Status
            | Self::Join { .. }
            | Self::CurrentMap
            | Self::HostStats
            | Self::Scrub { .. } => Level::ONE,
            // Newer requests that store nothing, or that belong to the upgrade itself.
            Self::StoreSettings { .. }
            | Self::ReportActivity(_)
            | Self::ReportDeduplicated(_)
            | Self::Deduplicated(_)
            | Self::Activity(_)
            | Self::Events(_)
            | Self::Level { .. }
            | Self::KeyStatus
            | Self::PrepareDrive { .. }
            | Self::Redirect { .. }
            | Self::Snapshots { .. }
            | Self::HostReport
            | Self::FullScrub
            | Self::Recover(_)
            | Self::Relay { .. }
            | Self::Relayed { .. }
            | Self::HostLevel
            | Self::PrepareLevel(_) => Level::ONE,
            Self::RecordEvent { .. } | Self::SnapshotNote(_) => Level::TWO,
            Self::AccessPolicy { .. } | Self::ApplyAccess(_) | Self::MountRule { .. } => Level::THREE,
            Self::DataKeys { .. } | Self::TryKey(_) | Self::Audit { .. } | Self::S3Catalog { .. } => Level::THREE,
            Self::Details | Self::Space | Self::WarmSpace | Self::BucketModes => Level::FOUR,
            Self::KeepSession { .. } | Self::GrantSpace(_) | Self::ReportReserved(_) | Self::ReportLoss { .. } => {
                Level::FOUR
            }
        }
    }
}

impl AdminRequest {
    /// The level at which the cluster group accepts this change.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::CreateFs { .. }
            | Self::AttachTier(_)
            | Self::DetachTier { .. }
            | Self::AddHost(_)
            | Self::DrainHost { .. }
            | Self::RemoveHost { .. }
            | Self::UpdateFs { .. }
            | Self::Configure(_)
            | Self::AddDrives { .. }
            | Self::DrainDrive { .. }
            | Self::RemoveDrive { .. }
            | Self::FinishUpgrade(_) => Level::ONE,
            Self::SetAddresses(_) => Level::TWO,
            Self::ReattachTier { .. } | Self::AttachStore { .. } | Self::UpdateTier { .. } => Level::TWO,
            Self::DeleteFs { .. } | Self::Snapshot(_) => Level::TWO,
            Self::Access(_) | Self::CreateOwnedFs(_) => Level::THREE,
            Self::SetRack { .. } | Self::SetGeometry(_) | Self::SetPaused(_) | Self::AddWarmDrives { .. } => {
                Level::FOUR
            }
        }
    }
}

impl MutateOp {
    /// The level at which a shard's leader proposes this operation.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Logged { ops } => ops.iter().map(|logged| logged.op.level()).max().unwrap_or(Level::ONE),
            Self::Quota(change) => change.level(),
            // Release 0.1.0 would store an ordinary attribute instead of freezing the directory.
            Self::SetXattr { name, .. } if name == frozen::XATTR => Level::TWO,
            Self::MakeRoot
            | Self::Create { .. }
            | Self::Mkdir { .. }
            | Self::Unlink { .. }
            | Self::Rmdir { .. }
            | Self::Rename { .. }
            | Self::Link { .. }
            | Self::SetAttr { .. }
            | Self::SetXattr { .. }
            | Self::RemoveXattr { .. }
            | Self::AllocateStripes { .. }
            | Self::Commit { .. }
            | Self::Exchange { .. }
            | Self::EndSession { .. }
            | Self::Tmpfile { .. }
            | Self::Fallocate { .. }
            | Self::CopyRange { .. }
            | Self::Accessed { .. }
            | Self::ReserveInodes { .. }
            | Self::Repair(_)
            | Self::AccessedAll { .. }
            | Self::CommitAll { .. }
            | Self::GiveUpStripes { .. }
            | Self::Share(_) => Level::ONE,
            Self::ExchangeAll { .. } | Self::CreateAll { .. } | Self::ShareHotCopy(_) => Level::TWO,
            Self::Snapshot(SnapshotOp::CopyFiles { .. }) | Self::CreateTree { .. } => Level::THREE,
            Self::AllocateTaggedStripes { .. } | Self::Dedup(_) => Level::THREE,
            Self::Replay(_) | Self::Rewritable { .. } | Self::Snapshot(SnapshotOp::CopyAndRecord { .. }) => Level::FOUR,
            Self::Rewrite(_) | Self::ExchangeUnlessLast { .. } => Level::FOUR,
            Self::Purge { .. } | Self::Reserve { .. } | Self::Snapshot(_) => Level::TWO,
        }
    }
}

impl QuotaChange {
    /// The level at which a shard's leader proposes this change.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            // Release 0.1.0 never proposes these, and would not enforce them.
            Self::Set { owner: Owner::FILESYSTEM, .. } | Self::Share { owner: Owner::FILESYSTEM, .. } => Level::TWO,
            Self::Set { .. }
            | Self::Whole { .. }
            | Self::Unset { .. }
            | Self::Over { .. }
            | Self::Forget { .. }
            | Self::Share { .. }
            | Self::Assign { .. } => Level::ONE,
        }
    }
}

impl PeerAction {
    /// The level at which a shard's leader proposes this step.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::MakeDirectory { .. }
            | Self::KillDirectory { .. }
            | Self::ReviveDirectory { .. }
            | Self::AddLink { .. }
            | Self::DropLink { .. }
            | Self::DropLinks { .. }
            | Self::InsertName { .. }
            | Self::SetParent { .. }
            | Self::Check(_)
            | Self::MoveDone { .. }
            | Self::ReleaseName { .. }
            | Self::MakePart { .. }
            | Self::SetPart { .. }
            | Self::TakeNames { .. }
            | Self::GiveNames { .. }
            | Self::RemoveDirectory { .. }
            | Self::PlaceName(_)
            | Self::Moved { .. }
            | Self::Lend { .. }
            | Self::Return { .. } => Level::ONE,
            Self::LendWhole { .. } => Level::THREE,
        }
    }
}

impl TaskSpec {
    /// The level at which a mover starts this task. Other tasks use only what the cluster's level allows.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Import { .. }
            | Self::Recall { .. }
            | Self::Evict { .. }
            | Self::Export { .. }
            | Self::Remove { .. }
            | Self::Deliver(_)
            | Self::ReleaseTier { .. }
            | Self::Stage(_) => Level::ONE,
            // Both rely on the leader of every shard, and the collector on every mover.
            Self::ApplyPolicy { .. } | Self::Collect { .. } => Level::TWO,
            Self::Upload { .. } | Self::Download { .. } => Level::TWO,
            Self::Job(_) | Self::CompactEvicted { .. } | Self::Warm { .. } => Level::FOUR,
        }
    }
}

#[cfg(test)]
#[path = "level_tests.rs"]
mod tests;
