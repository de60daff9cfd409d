//! Forebay's common types: ids, epochs, byte ranges, extents, attributes, errors and limits.
//!
//! Types that cross crate boundaries are defined here once. Ids are newtypes, so they cannot be mixed up. Every limit
//! that another crate enforces is in [`limits`]. This crate does no I/O, reads no clock and contains no codec.
#![forbid(unsafe_code)]

mod acl;
mod attr;
mod backoff;
pub mod certificate;
mod compression;
mod cred;
pub mod device;
mod errno;
mod extent;
pub mod frozen;
pub mod glob;
mod hex;
mod ids;
mod lease;
pub mod limits;
mod lock;
mod planted;
mod quota;
pub mod size;
mod time;

pub use acl::{Acl, Perm};
pub use attr::{Attr, ContentVersion, FileKind, NewMode, Statfs};
pub use backoff::Backoff;
pub use compression::{Codec, Compression};
pub use cred::Cred;
pub use device::DeviceTimes;
pub use errno::Errno;
pub use extent::{ByteRange, Extent, FrameRef, FrameWindow, Location, ObjectRef, StripeRef};
pub use hex::to_hex;
pub use ids::{
    DriveId, Epoch, FsId, Geometry, HostId, InodeId, LifetimeClass, LogPosition, OpId, PgId, SessionId, ShardId,
    StripeId, TaskId, TierId, Uuid,
};
pub use lease::LeaseMode;
pub use lock::{FileLock, LockKind, LockMode, LockSet, LockSpan};
#[cfg(feature = "simulation")]
pub use planted::PLANTED_BUG;
pub use planted::is_planted;
pub use quota::{DEFAULT_GRACE_SECS, Limits, OverSince, Owner, Quota, Space};
pub use size::parse_size;
pub use time::Timestamp;
