//! A typed implementation of the FUSE protocol, and a session that serves a filesystem over it.
//!
//! [`abi`] decodes requests and encodes replies, and [`transport`] carries them. [`session`] negotiates with the
//! kernel, dispatches each operation to a [`Filesystem`] method, and ensures that no caller waits forever. The kernel
//! describes the protocol in `Documentation/filesystems/fuse/`. This crate is independent of Forebay: node ids and
//! handles are numbers that the filesystem chooses.
#![deny(unsafe_code)]

pub mod abi;
mod filesystem;
pub mod flush;
pub mod session;
pub mod transport;

pub use filesystem::Filesystem;
pub use nix::errno::Errno;
pub use session::{Context, Session, Settings, is_killed_program_stuck};
