//! Chunk reads and writes over RDMA, with TCP as the fallback. `docs/internals/rdma.md` describes the protocol.
//!
//! On the calling side, a [`transport::Transport`] holds the process's fabric and counters, each peer has a
//! [`route::Route`] that sets links up and remembers failures, and [`link`] runs one link around the pure
//! [`credits::Credits`]. On a host, an [`RdmaPort`] makes offers and checks the [`proof`] of each connection request,
//! and [`serve`] runs one link. Both sides put their messages into an [`envelope`], and use only the traits of
//! [`fabric`], which [`verbs`] implements.

mod credits;
mod envelope;
mod fabric;
#[cfg(test)]
mod fake;
mod link;
mod port;
mod proof;
mod route;
mod serve;
mod transport;
mod verbs;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use port::{RdmaPort, ServedChunks};
pub(crate) use route::{Attempt, Route};
pub use transport::ChunkTraffic;
pub(crate) use transport::Transport;

/// Whether chunks travel over RDMA.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RdmaMode {
    /// Where both sides can, and otherwise over TCP.
    #[default]
    Auto,
    /// Never.
    Off,
    /// As [`Self::Auto`], but the program does not start unless RDMA works.
    Require,
}

impl FromStr for RdmaMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = [Self::Auto, Self::Off, Self::Require];
        known.into_iter().find(|mode| text.eq_ignore_ascii_case(&mode.to_string())).ok_or_else(|| {
            format!("{text:?} is not an RDMA mode: use auto (RDMA where it works), off or require (fail without RDMA)")
        })
    }
}

impl fmt::Display for RdmaMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Off => "off",
            Self::Require => "require",
        })
    }
}

/// RDMA is required and does not work.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("RDMA is required but cannot be used: {reason}; with the RDMA mode auto, chunks would travel over TCP")]
pub struct RdmaRequired {
    /// Why it does not work.
    pub reason: String,
}

/// The reason that is reported under [`RdmaMode::Off`].
const TURNED_OFF: &str = "it is turned off";

/// The periods of the protocol. Tests shorten them.
#[derive(Clone, Copy, Debug)]
struct Timing {
    /// How long calls wait for a first link before they use TCP.
    first_wait: Duration,
    /// How long an offer is valid, and so how long one connection attempt may take.
    offer: Duration,
    /// Pause before RDMA is tried again after a failure.
    retry: Duration,
    /// The same if the host did not answer over TCP either, which says nothing about RDMA.
    retry_unreachable: Duration,
    /// How often a link checks the three limits below.
    tick: Duration,
    /// A link closes when half of its credits have been abandoned for this long.
    abandoned: Duration,
    /// A link closes when it has had requests but no reply for this long.
    silent: Duration,
    /// A link closes when it has had no request for this long.
    idle: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            first_wait: Duration::from_millis(200),
            offer: Duration::from_secs(5),
            retry: Duration::from_secs(60),
            retry_unreachable: Duration::from_secs(5),
            tick: Duration::from_secs(1),
            abandoned: Duration::from_secs(5),
            silent: Duration::from_secs(10),
            idle: Duration::from_secs(300),
        }
    }
}

/// Locks state that no holder can leave half changed.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
#[path = "bed_tests.rs"]
mod bed;
#[cfg(test)]
#[path = "guest_tests.rs"]
mod guest_tests;
#[cfg(test)]
#[path = "mod_tests.rs"]
mod tests;
