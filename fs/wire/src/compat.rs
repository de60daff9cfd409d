//! Which cluster level each request needs, and so which protocol version.
//!
//! A connection has one version, from [`OLDEST_VERSION`] to [`VERSION`]. Versions differ only in appended enum
//! variants, so a message has the same bytes in every version that has it. A caller does not send a request that is
//! newer than the connection, and a host refuses one above the cluster's level. A new reply may answer only a new
//! request, unless it is [converted](crate::tier::TierReply::downgraded) for an older connection.
//!
//! The table below lists the requests that need another level than [`Level::SERVING`]:
//!
//! * A variant that is newer than the previous release gets an arm with [`Level::NEWEST`]. A test in `tests/golden`
//!   fails until it has one.
//! * The requests that an older cluster needs to finish its upgrade, also with dead hosts, have [`Level::ONE`].

use serde::Serialize;

use crate::VERSION;
use crate::chunk::ChunkRequest;
use crate::cluster::{AdminRequest, ClusterRequest};
use crate::lease::LeaseRequest;
use crate::level::Level;
use crate::lock::{LockCall, LockRequest};
use crate::meta::{MetaCall, MetaRequest, MutateOp, PeerAction, ReadOp};
use crate::raft::RaftRequest;
use crate::tier::{TaskSpec, TierRequest};

/// The oldest version that this program speaks: that of the previous release.
pub const OLDEST_VERSION: u16 = 21;

/// Whether this program speaks `version`.
#[must_use]
pub fn is_supported(version: u16) -> bool {
    (OLDEST_VERSION..=VERSION).contains(&version)
}

/// A request, or a part of one.
pub trait Request: Serialize {
    /// The lowest cluster level at which a host accepts it.
    fn level(&self) -> Level {
        Level::SERVING
    }

    /// The oldest supported version that can decode it.
    fn min_version(&self) -> u16 {
        if self.level() > Level::SERVING { VERSION } else { OLDEST_VERSION }
    }
}

fn highest<'a, T: Request + 'a>(parts: impl IntoIterator<Item = &'a T>) -> Level {
    parts.into_iter().map(T::level).fold(Level::SERVING, Level::max)
}

impl Request for ClusterRequest {
    fn level(&self) -> Level {
        match self {
            Self::Admin { request, .. } | Self::AdminAs { request, .. } => request.level(),
            Self::Identify
            | Self::GetMap { .. }
            | Self::CurrentMap
            | Self::Heartbeat(_)
            | Self::AccessPolicy { .. }
            | Self::Status
            | Self::Level { .. }
            | Self::HostLevel
            | Self::PrepareLevel(_)
            | Self::Join { .. }
            | Self::Recover(_) => Level::ONE,
            Self::Mounts(_) => Level::NEWEST,
            Self::ReportWaits(_) | Self::Waits(_) => Level::NEWEST,
            _ => Level::SERVING,
        }
    }
}

impl Request for AdminRequest {
    fn level(&self) -> Level {
        match self {
            Self::FinishUpgrade(_) => Level::ONE,
            // A dead host blocks the upgrade. Its removal needs a drain, and the drain may need a new host.
            Self::AddHost(_) | Self::DrainHost { .. } | Self::RemoveHost { force: true, .. } => Level::ONE,
            _ => Level::SERVING,
        }
    }
}

impl Request for RaftRequest {
    /// Log entries and rows are opaque here. Their leader has checked them against the cluster's level.
    fn level(&self) -> Level {
        match self {
            Self::Messages(_) | Self::OpenState { .. } | Self::NextRows { .. } => Level::ONE,
            _ => Level::SERVING,
        }
    }
}

impl Request for MetaRequest {
    fn level(&self) -> Level {
        match &self.call {
            MetaCall::Read { op, .. } => op.level(),
            MetaCall::Mutate(mutation) => mutation.op.level(),
            MetaCall::Peer(step) => step.action.level(),
            MetaCall::Stripes(_) => Level::SERVING,
        }
    }
}

impl Request for MutateOp {
    fn level(&self) -> Level {
        let is_link = |logged: &crate::meta::LoggedOp| matches!(logged.op, Self::Link { .. });
        match self {
            Self::ReplaceUnchanged { .. } => Level::NEWEST,
            Self::Logged { ops } if ops.iter().any(is_link) => Level::NEWEST,
            Self::Logged { ops } => highest(ops.iter().map(|logged| &logged.op)),
            Self::Replay(replay) if replay.ops.iter().any(|it| is_link(&it.logged)) => Level::NEWEST,
            Self::Replay(replay) if replay.ops.iter().any(|it| it.overlap == crate::meta::Overlap::Appended) => {
                Level::NEWEST
            }
            _ => Level::SERVING,
        }
    }
}

impl Request for ReadOp {
    fn level(&self) -> Level {
        match self {
            Self::Split { .. } | Self::PartAttr { .. } => Level::NEWEST,
            Self::Snapshot(crate::meta::SnapshotRead::Unsent { .. }) | Self::CheckUse { .. } | Self::Acquire { .. } => {
                Level::NEWEST
            }
            _ => Level::SERVING,
        }
    }
}

impl Request for LeaseRequest {
    fn level(&self) -> Level {
        match self {
            Self::BackupSubmit { parts, .. } => highest(parts),
            _ => Level::SERVING,
        }
    }
}

impl Request for TierRequest {
    fn level(&self) -> Level {
        match self {
            Self::Start { spec, .. } => spec.level(),
            _ => Level::SERVING,
        }
    }
}

impl Request for ChunkRequest {
    fn level(&self) -> Level {
        match self {
            Self::GetBatch(_) => Level::NEWEST,
            _ => Level::SERVING,
        }
    }
}

impl Request for PeerAction {
    fn level(&self) -> Level {
        if matches!(self, Self::DropUnchanged { .. } | Self::Relink { .. }) { Level::NEWEST } else { Level::SERVING }
    }
}

impl Request for LockRequest {
    fn level(&self) -> Level {
        if matches!(self.call, LockCall::Lease { .. } | LockCall::Return { .. }) {
            Level::NEWEST
        } else {
            Level::SERVING
        }
    }
}

impl Request for TaskSpec {
    fn level(&self) -> Level {
        match self {
            Self::Own { .. } => Level::NEWEST,
            _ => Level::SERVING,
        }
    }
}
