//! The FUSE wire format: decodes requests, and encodes replies and notifications.
//!
//! [`decode`] parses one read from `/dev/fuse`; [`encode`] and [`Notification::encode`] build what is written to it. Layouts
//! and constants follow `linux/fuse.h`, from version 7.24 on. This module does no I/O and uses no threads.
//!
//! Invariants: no input causes a panic or an allocation larger than the input. A malformed request is an error that
//! names the opcode. File data is not copied in either direction.

pub mod codes;
mod decode;
mod directory;
mod layout;
mod notification;
mod operation;
mod reply;

pub use codes::Opcode;
pub use decode::{DecodeError, Dialect, HEADER_BYTES, decode};
pub use directory::Listing;
pub use notification::Notification;
pub use operation::{
    Caller, CopyRequest, Handle, Header, InitRequest, IoctlRequest, LockKind, LockMode, LockOwner, LockRange,
    LockRequest, NodeId, Operation, ReadRequest, Request, SetAttr, SetTime, Time, WriteRequest,
};
pub use reply::{
    Attr, Encoded, Entry, HeldLock, InitReply, Opened, REPLY_HEADER_BYTES, Reply, SizedValue, StatFs, encode,
};
