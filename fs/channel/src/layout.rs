//! The layout of a channel's memory: a header with both rings, then the data area.
//!
//! The other process can change any of it at any time, so the header consists of atomics and the data area is only
//! reached through raw pointers. Ring positions are counts of entries that wrap around.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use crate::entry::{COMPLETION_WORDS, SUBMISSION_WORDS};
use crate::sys::{self, Deadline, Errno, Mapping};

/// Entries in each ring, and so the most requests that a channel can have outstanding.
pub const RING_ENTRIES: u32 = 256;
/// The largest data area.
pub const MAX_DATA_BYTES: usize = 1 << 30;
/// Bytes before the data area; a multiple of every page size.
pub(crate) const HEADER_BYTES: usize = 64 << 10;
/// Bit 0 of the submission counter. Closing and submitting change the same word, so only one of them can win a race.
pub(crate) const CLOSED: u32 = 1;
/// Polls before a side goes to sleep, about 10 us in all.
const SPINS: u32 = 200;

/// The state that one side publishes, on a cache line of its own.
#[repr(C, align(128))]
pub(crate) struct Side {
    /// The application's is twice the number of submissions, plus [`CLOSED`]. The daemon's is the number of completions.
    pub counter: AtomicU32,
    /// The futex that this side sleeps on: 1 while it sleeps or is about to.
    pub sleeping: AtomicU32,
    /// The application only: the number of completions at which it wants to be woken.
    pub wake_at: AtomicU32,
    /// The processor that this side last ran on.
    pub cpu: AtomicU32,
}

impl Side {
    /// Polls `is_ready` briefly if `peer` is awake on another processor. On the same processor polling only delays it.
    pub fn spin(&self, peer: &Self, is_ready: impl Fn() -> bool) -> bool {
        let cpu = sys::current_cpu();
        self.cpu.store(cpu, Ordering::Relaxed);
        if peer.cpu.load(Ordering::Relaxed) != cpu && peer.sleeping.load(Ordering::Relaxed) == 0 {
            for _ in 0..SPINS {
                if is_ready() {
                    return true;
                }
                core::hint::spin_loop();
            }
        }
        is_ready()
    }

    /// Sleeps unless `is_ready`, until a wake-up or a signal. Returns false if the deadline passed.
    pub fn sleep(&self, is_ready: impl Fn() -> bool, deadline: Deadline) -> bool {
        // The peer publishes and then looks at `sleeping`; this side does the reverse, so one of them sees the other.
        self.sleeping.store(1, Ordering::SeqCst);
        let is_in_time = is_ready() || sys::futex_wait(&self.sleeping, 1, deadline);
        self.sleeping.store(0, Ordering::Relaxed);
        is_in_time
    }

    /// Wakes this side. Returns whether that took a system call.
    pub fn wake(&self) -> bool {
        let was_sleeping = self.sleeping.swap(0, Ordering::SeqCst) != 0;
        if was_sleeping {
            sys::futex_wake(&self.sleeping);
        }
        was_sleeping
    }
}

/// A ring of entries with `WORDS` words each.
#[repr(C)]
pub(crate) struct Ring<const WORDS: usize>([[AtomicU64; WORDS]; RING_ENTRIES as usize]);

impl<const WORDS: usize> Ring<WORDS> {
    /// Returns a private copy of an entry.
    pub fn load(&self, position: u32) -> [u64; WORDS] {
        self.0[(position % RING_ENTRIES) as usize].each_ref().map(|word| word.load(Ordering::Relaxed))
    }

    pub fn store(&self, position: u32, words: [u64; WORDS]) {
        for (word, value) in self.0[(position % RING_ENTRIES) as usize].iter().zip(words) {
            word.store(value, Ordering::Relaxed);
        }
    }
}

#[repr(C)]
pub(crate) struct Header {
    pub application: Side,
    pub daemon: Side,
    pub submissions: Ring<SUBMISSION_WORDS>,
    pub completions: Ring<COMPLETION_WORDS>,
}

const _: () = assert!(size_of::<Header>() <= HEADER_BYTES && RING_ENTRIES.is_power_of_two());

/// A channel's memory, mapped into this process.
pub(crate) struct Memory {
    mapping: Mapping,
    pub data_bytes: usize,
}

// SAFETY: the memory is meant for concurrent use; it is reached only through atomics and raw pointers.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

impl Memory {
    /// Maps a memfd whose size is sealed at `HEADER_BYTES + data_bytes`.
    pub fn map(fd: i32, data_bytes: usize, populate: bool) -> Result<Self, Errno> {
        Ok(Self { mapping: Mapping::shared(fd, HEADER_BYTES + data_bytes, populate)?, data_bytes })
    }

    pub fn header(&self) -> &Header {
        // SAFETY: the mapping is page-aligned and large enough, and every bit pattern is a valid `Header`.
        unsafe { self.mapping.start().cast().as_ref() }
    }

    pub fn data(&self) -> *mut u8 {
        self.mapping.start().as_ptr().wrapping_add(HEADER_BYTES)
    }
}
