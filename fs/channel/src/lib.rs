//! Shared-memory channels between applications and the client daemon: layout, rings and wake-ups.
//!
//! A channel is a sealed memfd with a submission ring, a completion ring and a data area. An application creates it
//! ([`Submitter`]) and hands it to the daemon ([`daemon::Endpoint`]) with an ioctl on a file of the mount ([`control`]).
//! [`entry`] defines what the rings carry. `docs/internals/channels.md` describes the protocol.
//!
//! The daemon trusts nothing in the shared memory: it copies each entry once and checks the copy.
//!
//! Everything except [`daemon`] is also compiled into the preload library, so it uses only `core`, never allocates,
//! and makes its system calls through [`sys`].
#![no_std]

#[cfg(any(test, feature = "daemon"))]
extern crate std;

pub mod control;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod entry;
mod layout;
mod submitter;
pub mod sys;

pub use layout::{MAX_DATA_BYTES, RING_ENTRIES};
pub use submitter::{Closed, Submitter};
