//! An operating system in which many processes on many machines run inside one real process, from one seed.
//!
//! A program that links this crate gets its own versions of the C library's calls for threads, futexes, clocks, random
//! numbers and disk I/O. They pass through until [`start`]. From then on one thread runs at a time, until it waits, and
//! the clock jumps to the next timer whenever all threads wait. So the shipped code keeps its threads, locks and tokio
//! runtimes, and a paused or killed [`Process`] is one whose threads get no turn.
//!
//! [`network`] carries connections through turmoil's TCP stack. [`disks`] keeps drives and metadata stores in memory.
//!
//! All processes share the program's statics. No thread may wait while it holds a lock among those, because it could be
//! killed there.
#![deny(unsafe_code)]

#[allow(unsafe_code, reason = "it replaces functions of the C library")]
mod c_library;
pub mod disks;
pub mod network;
pub mod random;
mod scheduler;
mod socket;

use std::sync::{Mutex, MutexGuard};

pub use c_library::{confine, exit};
pub use scheduler::{Machine, Process, now, set_preemption};

/// Makes the calling thread the first one of a simulation, on machine 0. The real process must have no other threads.
pub fn start(seed: u64, machines: usize) {
    random::seed(seed);
    scheduler::start(machines);
    disks::start(machines);
    network::start(machines);
}

/// Locks state that processes share.
///
/// # Panics
/// If a thread is waiting while it holds the lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock().expect("no thread waits while it holds shared state")
}
