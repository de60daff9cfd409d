//! Which protocol version each message needs.
//!
//! A connection has one version, from [`OLDEST_VERSION`] to [`VERSION`]. Versions differ only in appended enum
//! variants, so a message has the same bytes in every version that has it. A caller does not send a request that is
//! newer than the connection ([`Request::min_version`]). A new reply answers only a new request, but any request can
//! meet a new error, so a host converts those (`for_version`).
//!
//! The matches here have no wildcard, so that whoever appends a variant has to give its version.

use serde::Serialize;

use crate::VERSION;
use crate::chunk::ChunkRequest;
use crate::cluster::{AdminRequest, ClusterRequest};
use crate::lease::LeaseRequest;
use crate::lock::{LockCall, LockRequest};
use crate::meta::{
    FsckRead, MetaCall, MetaRequest, MutateOp, PeerAction, ReadOp, SnapshotOp, SnapshotRead, StripeCall,
};
use crate::raft::RaftRequest;
use crate::tier::{Conflict, ShareKind, ShareStep, TaskSpec, TierRequest};

mod reply;

/// The version of release 0.1.0.
pub const V18: u16 = 18;
/// The version that added RDMA links, and the variants listed under it here.
pub const V19: u16 = 19;
/// The version of release 0.3.0.
pub const V20: u16 = 20;
/// The version of release 0.4.0.
pub const V21: u16 = 21;
/// The oldest version that this program speaks.
pub const OLDEST_VERSION: u16 = V18;

/// Whether this program speaks `version`.
#[must_use]
pub fn is_supported(version: u16) -> bool {
    (OLDEST_VERSION..=VERSION).contains(&version)
}

/// A request, or a part of one.
pub trait Request: Serialize {
    /// The oldest supported version that can decode it.
    fn min_version(&self) -> u16;
}

fn newest<'a, T: Request + 'a>(parts: impl IntoIterator<Item = &'a T>) -> u16 {
    parts.into_iter().map(T::min_version).max().unwrap_or(V18)
}

impl Request for ClusterRequest {
    fn min_version(&self) -> u16 {
        match self {
            Self::Admin { request, .. } => request.min_version(),
            Self::AdminAs { request, .. } => request.min_version().max(V19),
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
            | Self::Scrub { .. } => V18,
            Self::StoreSettings { .. }
            | Self::ReportActivity(_)
            | Self::Activity(_)
            | Self::KeyStatus
            | Self::PrepareDrive { .. }
            | Self::Redirect { .. }
            | Self::Level { .. }
            | Self::HostLevel
            | Self::PrepareLevel(_)
            | Self::RecordEvent { .. }
            | Self::Snapshots { .. }
            | Self::SnapshotNote(_)
            | Self::Events(_) => V19,
            Self::HostReport | Self::FullScrub | Self::Recover(_) => V20,
            Self::AccessPolicy { .. } | Self::ApplyAccess(_) | Self::MountRule { .. } => V20,
            Self::DataKeys { .. } | Self::TryKey(_) | Self::Audit { .. } | Self::S3Catalog { .. } => V20,
            Self::ReportDeduplicated(_) | Self::Deduplicated(_) => V20,
            Self::KeepSession { .. } | Self::GrantSpace(_) | Self::ReportReserved(_) | Self::ReportLoss { .. } => V21,
            Self::Relay { .. }
            | Self::Relayed { .. }
            | Self::Details
            | Self::Space
            | Self::WarmSpace
            | Self::BucketModes => V21,
        }
    }
}

impl Request for AdminRequest {
    fn min_version(&self) -> u16 {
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
            | Self::RemoveDrive { .. } => V18,
            Self::FinishUpgrade(_)
            | Self::SetAddresses(_)
            | Self::ReattachTier { .. }
            | Self::AttachStore { .. }
            | Self::UpdateTier { .. } => V19,
            Self::DeleteFs { .. } | Self::Snapshot(_) => V19,
            Self::Access(_) | Self::CreateOwnedFs(_) => V20,
            Self::SetRack { .. } | Self::SetGeometry(_) | Self::SetPaused(_) | Self::AddWarmDrives { .. } => V21,
        }
    }
}

impl Request for ChunkRequest {
    fn min_version(&self) -> u16 {
        match self {
            Self::Put(_)
            | Self::Get(_)
            | Self::Delete { .. }
            | Self::List { .. }
            | Self::Stats
            | Self::GetChecked(_)
            | Self::PutSpare(_) => V18,
            Self::PutBatch { .. } => V19,
        }
    }
}

impl Request for MetaRequest {
    fn min_version(&self) -> u16 {
        match &self.call {
            MetaCall::Read { op, .. } => op.min_version(),
            MetaCall::Mutate(mutation) => mutation.op.min_version(),
            MetaCall::Peer(step) => step.action.min_version(),
            MetaCall::Stripes(StripeCall::Gone { .. } | StripeCall::Live { .. } | StripeCall::Lost { .. }) => V18,
            MetaCall::Stripes(StripeCall::Users { .. }) => V20,
            MetaCall::Stripes(StripeCall::References { .. }) => V21,
        }
    }
}

impl Request for ReadOp {
    fn min_version(&self) -> u16 {
        match self {
            Self::Fsck(read) => read.min_version(),
            Self::Lookup { .. }
            | Self::GetAttr { .. }
            | Self::ReadDir { .. }
            | Self::ReadLink { .. }
            | Self::GetXattr { .. }
            | Self::ListXattr { .. }
            | Self::Open { .. }
            | Self::Close { .. }
            | Self::Extents { .. }
            | Self::Statfs
            | Self::Register { .. }
            | Self::Exclusive { .. }
            | Self::Delegate { .. }
            | Self::Quotas { .. }
            | Self::OwnerUsage { .. }
            | Self::QuotaDir { .. }
            | Self::Owners { .. }
            | Self::Adopt { .. }
            | Self::Layout { .. }
            | Self::ReadPart { .. }
            | Self::CloseAll { .. }
            | Self::OpenNext { .. }
            | Self::GetAttrs { .. }
            | Self::Above { .. }
            | Self::Movable { .. } => V18,
            Self::WriteLease { .. } | Self::Class { .. } => V19,
            Self::Snapshot(SnapshotRead::Ids | SnapshotRead::Copies) => V21,
            Self::FrozenInodes { .. } | Self::FrozenLookup { .. } | Self::Snapshot(_) => V19,
            Self::Permissions { .. } | Self::ReadSorted { .. } | Self::Dedup(_) => V20,
            Self::Charge { .. } | Self::GrantQuota { .. } => V21,
            Self::ListSubtrees { .. } | Self::DelegateSubtrees { .. } => V21,
        }
    }
}

impl Request for FsckRead {
    fn min_version(&self) -> u16 {
        match self {
            Self::Examine { .. } | Self::Watch { .. } | Self::Look { .. } | Self::Loans { .. } => V18,
            Self::ColdFiles { .. } | Self::EvictedObjects { .. } | Self::FileUse { .. } => V19,
            Self::ImportsInUse { .. } | Self::FreesSpace => V20,
            Self::Writers { .. } | Self::ObjectUses { .. } => V21,
        }
    }
}

impl Request for MutateOp {
    fn min_version(&self) -> u16 {
        match self {
            Self::Logged { ops } => newest(ops.iter().map(|logged| &logged.op)),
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
            | Self::Quota(_)
            | Self::Repair(_)
            | Self::AccessedAll { .. }
            | Self::CommitAll { .. }
            | Self::GiveUpStripes { .. }
            | Self::Share(_) => V18,
            Self::ExchangeAll { .. } | Self::CreateAll { .. } | Self::ShareHotCopy(_) => V19,
            Self::Snapshot(SnapshotOp::CopyAndRecord { .. }) => V21,
            Self::Snapshot(SnapshotOp::CopyFiles { .. }) | Self::CreateTree { .. } => V20,
            Self::AllocateTaggedStripes { .. } | Self::Dedup(_) => V20,
            Self::Replay(_) | Self::Rewritable { .. } | Self::Rewrite(_) | Self::ExchangeUnlessLast { .. } => V21,
            Self::Purge { .. } | Self::Reserve { .. } | Self::Snapshot(_) => V19,
        }
    }
}

impl Request for PeerAction {
    fn min_version(&self) -> u16 {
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
            | Self::Return { .. } => V18,
            Self::LendWhole { .. } => V20,
        }
    }
}

impl Request for LeaseRequest {
    fn min_version(&self) -> u16 {
        match self {
            Self::BackupSubmit { parts, .. } => newest(parts),
            Self::Poll { .. } | Self::Give { .. } | Self::Withdraw { .. } | Self::Offer { .. } => V18,
        }
    }
}

impl Request for LockRequest {
    fn min_version(&self) -> u16 {
        match self.call {
            LockCall::Test { .. }
            | LockCall::Try { .. }
            | LockCall::Wait { .. }
            | LockCall::Withdraw { .. }
            | LockCall::Unlock { .. }
            | LockCall::Close { .. } => V18,
        }
    }
}

impl Request for RaftRequest {
    /// Log entries and rows are opaque here. The cluster level decides what they may hold.
    fn min_version(&self) -> u16 {
        match self {
            Self::Messages(_) | Self::OpenState { .. } | Self::NextRows { .. } => V18,
            Self::Digest { .. } | Self::Replace { .. } => V20,
        }
    }
}

impl Request for TierRequest {
    fn min_version(&self) -> u16 {
        match self {
            Self::Start { spec, .. } => spec.min_version(),
            Self::Poll { .. } | Self::Cancel { .. } | Self::Probe { .. } => V18,
            Self::ReadCold { .. } => V19,
            Self::Generations { .. }
            | Self::FindMarker { .. }
            | Self::MoveData(_)
            | Self::Destination { .. }
            | Self::FindExport(_) => V21,
            Self::Share { step: ShareStep::Start(spec), .. } if spec.kind == ShareKind::ExportParts => V21,
            Self::Identity { .. } | Self::ReadColdOf { .. } => V20,
            Self::Fence { .. } | Self::Survey { .. } | Self::Share { .. } | Self::LeftOut { .. } | Self::Store(_) => {
                V19
            }
        }
    }
}

impl Request for TaskSpec {
    fn min_version(&self) -> u16 {
        match self {
            Self::Import { .. }
            | Self::Recall { .. }
            | Self::Evict { .. }
            | Self::Export { conflict: Conflict::Fail | Conflict::Overwrite, .. }
            | Self::Remove { .. } => V18,
            Self::Export { conflict: Conflict::Version, .. }
            | Self::Deliver(_)
            | Self::Stage(_)
            | Self::ApplyPolicy { .. }
            | Self::Upload { .. }
            | Self::Download { .. }
            | Self::Collect { .. } => V19,
            Self::ReleaseTier { .. } => V20,
            Self::Job(_) | Self::CompactEvicted { .. } | Self::Warm { .. } => V21,
        }
    }
}

#[cfg(test)]
#[path = "compat_tests.rs"]
mod tests;
