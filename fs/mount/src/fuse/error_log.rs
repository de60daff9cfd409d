//! Rate-limits the logging of failed requests, so that an application that retries in a loop cannot fill the node's
//! disk. The first failure of each kind is logged at once, and later ones are counted.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Minimum interval between log messages of one kind.
const QUIET: Duration = Duration::from_secs(10);
/// Maximum number of distinct kinds. Any further ones share one entry.
const MAX_KINDS: usize = 256;

/// An operation and its error message.
type Kind = (&'static str, String);

struct LastLogged {
    at: Instant,
    /// Failures suppressed since `at`.
    suppressed: u64,
}

/// When each kind of failure was last logged.
pub(super) struct ErrorLog(Mutex<BTreeMap<Kind, LastLogged>>);

impl ErrorLog {
    /// Creates an empty table.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Records a failure. If it should be logged, returns the number of similar failures that were suppressed.
    pub fn note(&self, op: &'static str, how: &str, now: Instant) -> Option<u64> {
        let mut said = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut kind = (op, how.to_owned());
        if !said.contains_key(&kind) && said.len() >= MAX_KINDS {
            said.retain(|_, said| now < said.at + QUIET || said.suppressed > 0);
            if said.len() >= MAX_KINDS {
                kind = ("", String::new());
            }
        }
        match said.get_mut(&kind) {
            Some(said) if now < said.at + QUIET => {
                said.suppressed += 1;
                None
            }
            Some(said) => {
                said.at = now;
                Some(std::mem::take(&mut said.suppressed))
            }
            None => {
                said.insert(kind, LastLogged { at: now, suppressed: 0 });
                Some(0)
            }
        }
    }
}

#[cfg(test)]
#[path = "error_log_tests.rs"]
mod tests;
