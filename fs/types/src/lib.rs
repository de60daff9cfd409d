//! The words of Forebay: ids, epochs, byte ranges, extents, attributes, errors and limits.
//!
//! Job: one definition of every noun that crosses a room. Invariants: ids are newtypes and never mixed; every
//! limit that another room enforces is named in [`limits`]. This crate knows no I/O, no clock and no codec.
#![forbid(unsafe_code)]

mod acl;
mod attr;
mod compression;
mod cred;
mod device;
mod errno;
mod extent;
pub mod frozen;
mod ids;
mod lease;
pub mod limits;
mod lock;
mod quota;
mod size;
mod time;

pub use acl::{Acl, Perm};
pub use attr::{Attr, FileKind, NewMode, Statfs};
pub use compression::{Codec, Compression};
pub use cred::Cred;
pub use device::DeviceTimes;
pub use errno::Errno;
pub use extent::{ByteRange, Extent, FrameRef, FrameWindow, Location, ObjectRef, StripeRef};
pub use ids::{
    DriveId, Epoch, FsId, Geometry, HostId, InodeId, LifetimeClass, LogPosition, OpId, PgId, SessionId, ShardId,
    StripeId, TaskId, TierId, Uuid,
};
pub use lease::LeaseMode;
pub use lock::{FileLock, LockKind, LockMode, LockSet, LockSpan};
pub use quota::{DEFAULT_GRACE_SECS, Limits, OverSince, Owner, Quota, Space};
pub use size::parse_size;
pub use time::Timestamp;
