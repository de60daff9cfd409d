//! Polls, with a timeout, for conditions in other processes that send no notification.

use std::time::{Duration, Instant};

use crate::error::LabError;

/// The default polling interval.
const POLL: Duration = Duration::from_millis(20);
/// The longest pause after a slow check.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The result of one poll.
pub enum Seen<T> {
    /// The condition holds, with the value that was found.
    Yes(T),
    /// The condition does not hold yet. The observed state is shown on timeout.
    NotYet(String),
}

/// Polls until the condition holds or `deadline` has passed. An error from `look` ends the wait immediately.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    look: impl FnMut() -> Result<Seen<T>, LabError>,
) -> Result<T, LabError> {
    until_every(POLL, what, deadline, look)
}

/// Like [`until`] with a custom interval, for checks that would take CPU time from the work they wait for.
pub fn until_every<T>(
    pause: Duration,
    what: &str,
    deadline: Duration,
    mut look: impl FnMut() -> Result<Seen<T>, LabError>,
) -> Result<T, LabError> {
    let start = Instant::now();
    loop {
        let began = Instant::now();
        match look()? {
            Seen::Yes(found) => return Ok(found),
            Seen::NotYet(last_seen) if start.elapsed() >= deadline => {
                return Err(LabError::Deadline { what: what.to_owned(), waited: start.elapsed(), last_seen });
            }
            Seen::NotYet(_) => {
                // Many checks start a program. Without this back-off, a test that only waits would keep a core busy.
                let back_off = (10 * began.elapsed()).min(start.elapsed() / 4).min(LONGEST_PAUSE);
                std::thread::sleep(pause.max(back_off));
            }
        }
    }
}

/// Polls until `holds` returns true.
pub fn until_true(what: &str, deadline: Duration, mut holds: impl FnMut() -> bool) -> Result<(), LabError> {
    until(what, deadline, || Ok(if holds() { Seen::Yes(()) } else { Seen::NotYet(String::new()) }))
}

#[cfg(test)]
#[path = "wait_tests.rs"]
mod tests;
