//! The errors inside `ClientError` in release 0.3.0, at any depth. A new variant breaks a match, and a new field a
//! literal. `ClientError` itself and `Errno` are as in 0.2.0, whose module matches them.

use std::sync::Arc;

use forebay_net::{AuthFailure, NetError};
use forebay_types::{Epoch, Errno, HostId, InodeId, SessionId, ShardId, StripeId, TierId, Uuid};
use forebay_wire::access::Denial;
use forebay_wire::cluster::ClusterError;
use forebay_wire::frame::FrameError;
use forebay_wire::meta::MetaError;
use forebay_wire::tier::TierError;

use crate::any;

fn use_net_error() {
    match any::<NetError>() {
        NetError::NotSent { .. }
        | NetError::Unknown { .. }
        | NetError::Version { .. }
        | NetError::Unsupported { .. }
        | NetError::Auth { .. }
        | NetError::Frame { .. } => {}
    }
    _ = NetError::NotSent { peer: any::<String>(), reason: any::<String>() };
    _ = NetError::Unknown { peer: any::<String>(), reason: any::<String>() };
    _ = NetError::Version { peer: any::<String>(), theirs: any::<u16>(), ours: any::<u16>() };
    _ = NetError::Unsupported { peer: any::<String>(), theirs: any::<u16>(), needs: any::<u16>() };
    _ = NetError::Auth { peer: any::<String>(), failure: any::<AuthFailure>() };
    _ = NetError::Frame { peer: any::<String>(), error: any::<Arc<FrameError>>() };
}

fn use_auth_failure() {
    match any::<AuthFailure>() {
        AuthFailure::Refused
        | AuthFailure::Impostor
        | AuthFailure::UnknownCredential
        | AuthFailure::Revoked
        | AuthFailure::UnknownHost => {}
    }
}

fn use_frame_error() {
    match any::<FrameError>() {
        FrameError::Magic(..) | FrameError::Version { .. } | FrameError::Field { .. } | FrameError::Checksum => {}
    }
    _ = FrameError::Magic(any::<[u8; 2]>());
    _ = FrameError::Version { theirs: any::<u16>(), ours: any::<u16>() };
    _ = FrameError::Field { field: any::<&'static str>(), value: any::<u64>() };
}

fn use_cluster_error() {
    match any::<ClusterError>() {
        ClusterError::NotFormed { .. }
        | ClusterError::OtherCluster { .. }
        | ClusterError::NotHere { .. }
        | ClusterError::NoFilesystem { .. }
        | ClusterError::InUse { .. }
        | ClusterError::Removed { .. }
        | ClusterError::Exists { .. }
        | ClusterError::NotFound { .. }
        | ClusterError::SessionEnded { .. }
        | ClusterError::Invalid { .. }
        | ClusterError::HostsOnly
        | ClusterError::Storage { .. }
        | ClusterError::Denied(..) => {}
    }
    _ = ClusterError::NotFormed { name: any::<String>() };
    _ = ClusterError::OtherCluster { name: any::<String>(), cluster: any::<Uuid>() };
    _ = ClusterError::NotHere { leader: any::<Option<HostId>>() };
    _ = ClusterError::NoFilesystem { name: any::<String>(), have: any::<String>() };
    _ = ClusterError::InUse { name: any::<String>(), reason: any::<String>() };
    _ = ClusterError::Removed { host: any::<HostId>() };
    _ = ClusterError::Exists { what: any::<String>(), name: any::<String>() };
    _ = ClusterError::NotFound { what: any::<String>(), name: any::<String>() };
    _ = ClusterError::SessionEnded { session: any::<SessionId>() };
    _ = ClusterError::Invalid { reason: any::<String>() };
    _ = ClusterError::Storage { reason: any::<String>() };
    _ = ClusterError::Denied(any::<Denial>());
}

fn use_tier_error() {
    match any::<TierError>() {
        TierError::Missing { .. }
        | TierError::Forbidden { .. }
        | TierError::Changed { .. }
        | TierError::Exists { .. }
        | TierError::Unavailable { .. }
        | TierError::Verify { .. }
        | TierError::BadName { .. }
        | TierError::Filesystem { .. }
        | TierError::Held { .. }
        | TierError::NoTier { .. }
        | TierError::NoTask
        | TierError::TooManyTasks { .. }
        | TierError::Invalid { .. }
        | TierError::NoOutput { .. }
        | TierError::NotCopyable { .. }
        | TierError::Archived { .. }
        | TierError::Rejected { .. } => {}
    }
    _ = TierError::Missing { url: any::<String>() };
    _ = TierError::Forbidden { url: any::<String>(), reason: any::<String>() };
    _ = TierError::Changed { url: any::<String>(), expected: any::<String>(), found: any::<String>() };
    _ = TierError::Exists { url: any::<String>() };
    _ = TierError::Unavailable { url: any::<String>(), reason: any::<String>() };
    _ = TierError::Verify { url: any::<String>(), reason: any::<String>() };
    _ = TierError::BadName { url: any::<String>(), reason: any::<String>() };
    _ = TierError::Filesystem { path: any::<String>(), errno: any::<Errno>() };
    _ = TierError::Held { path: any::<String>(), holder: any::<String>() };
    _ = TierError::NoTier { tier: any::<TierId>() };
    _ = TierError::TooManyTasks { limit: any::<u32>() };
    _ = TierError::Invalid { reason: any::<String>() };
    _ = TierError::NoOutput { path: any::<String>() };
    _ = TierError::NotCopyable { path: any::<String>(), reason: any::<String>() };
    _ = TierError::Archived { url: any::<String>() };
    _ = TierError::Rejected { url: any::<String>(), reason: any::<String>() };
}

fn use_meta_error() {
    match any::<MetaError>() {
        MetaError::Posix(..)
        | MetaError::NotServed { .. }
        | MetaError::Busy
        | MetaError::SessionEnded(..)
        | MetaError::NoPlacement
        | MetaError::NotDurable { .. }
        | MetaError::Storage { .. }
        | MetaError::NotIntroduced { .. }
        | MetaError::Split { .. }
        | MetaError::Denied(..) => {}
    }
    _ = MetaError::Posix(any::<Errno>());
    _ = MetaError::NotServed { shard: any::<ShardId>(), epoch: any::<Epoch>(), leader: any::<Option<HostId>>() };
    _ = MetaError::SessionEnded(any::<SessionId>());
    _ = MetaError::NotDurable { stripe: any::<StripeId>(), have: any::<u8>(), need: any::<u8>() };
    _ = MetaError::Storage { reason: any::<String>() };
    _ = MetaError::NotIntroduced { shard: any::<ShardId>() };
    _ = MetaError::Split { dir: any::<InodeId>() };
    _ = MetaError::Denied(any::<Denial>());
}

fn use_denial() {
    _ = Denial { errno: any::<Errno>(), reason: any::<String>() };
}
