//! Threads whose file was gone between finding its name and using it.
//!
//! They are told `ESTALE`, at which the kernel looks for the name anew, but only once: the program would hear of a second loss. Where files
//! are replaced or removed all the time, as lock files are, that happens. So what such a thread finds next is kept from going.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a second try may take, from `ESTALE` to the name, and from there to the file's use.
pub(super) const TIME: Duration = Duration::from_secs(2);

/// See the module. Each thread is there with the end of its time.
#[derive(Default)]
pub(super) struct SecondTries(Mutex<Vec<(u32, Instant)>>);

impl SecondTries {
    fn lock(&self) -> MutexGuard<'_, Vec<(u32, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A thread is told `ESTALE`.
    pub fn begin(&self, thread: u32) {
        let (mut all, now) = (self.lock(), Instant::now());
        all.retain(|(other, until)| *other != thread && now < *until);
        all.push((thread, now + TIME));
    }

    /// Whether a thread is at its second try.
    pub fn has(&self, thread: u32) -> bool {
        self.lock().iter().any(|(known, until)| *known == thread && Instant::now() < *until)
    }

    /// It has found its file.
    pub fn end(&self, thread: u32) {
        self.lock().retain(|(other, _)| *other != thread);
    }
}
