//! Threads whose file was gone between finding its name and using it.
//!
//! They are told `ESTALE`, at which the kernel looks for the name anew, but only once: the program would hear of a second loss. Where files
//! are replaced or removed all the time, as lock files are, that happens. So what such a thread finds next is kept from going.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a second try may take, from `ESTALE` to the name, and from there to the file's use.
pub(super) const TIME: Duration = Duration::from_secs(2);
/// Files that are kept for one. The kernel asks whether what it has is still good, and then what the name stands for, which may be yet
/// another file by then; both again where it has to lock the directory.
const FINDS: u8 = 4;

struct Try {
    thread: u32,
    until: Instant,
    finds: u8,
}

/// See the module.
#[derive(Default)]
pub(super) struct SecondTries(Mutex<Vec<Try>>);

impl SecondTries {
    fn lock(&self) -> MutexGuard<'_, Vec<Try>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A thread is told `ESTALE`.
    pub fn begin(&self, thread: u32) {
        let (mut all, now) = (self.lock(), Instant::now());
        all.retain(|other| other.thread != thread && now < other.until);
        all.push(Try { thread, until: now + TIME, finds: 0 });
    }

    /// Whether a thread is at its second try.
    pub fn has(&self, thread: u32) -> bool {
        self.lock().iter().any(|known| known.thread == thread && Instant::now() < known.until)
    }

    /// It has found a file.
    pub fn found(&self, thread: u32) {
        self.lock().retain_mut(|known| {
            known.finds += u8::from(known.thread == thread);
            known.finds < FINDS
        });
    }
}
