//! The application's end of a channel: it creates the memory, submits requests and collects completions.

use core::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};

use crate::entry::{Outcome, Request};
use crate::layout::{CLOSED, HEADER_BYTES, MAX_DATA_BYTES, Memory, RING_ENTRIES};
use crate::sys::{self, Deadline, Descriptor, Errno};

/// The daemon has closed the channel, and has not seen the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Closed;

/// The application's end of a channel, for one thread at a time. Dropping it closes the channel.
pub struct Submitter {
    pub(crate) memory: Memory,
    submitted: u32,
    collected: u32,
    futex_calls: u64,
}

impl Submitter {
    /// Creates a channel with a data area of `data_bytes`, allocated now if `populate`. The descriptor is needed only to
    /// [attach](crate::control::ChannelId::attach) it.
    pub fn create(data_bytes: usize, populate: bool) -> Result<(Self, Descriptor), Errno> {
        if !(1..=MAX_DATA_BYTES).contains(&data_bytes) {
            return Err(sys::EINVAL);
        }
        let size = HEADER_BYTES + data_bytes;
        // Growing the memfd past the limit would kill the process with SIGXFSZ.
        if sys::file_size_limit() < size as u64 {
            return Err(sys::EFBIG);
        }
        let name = c"forebay-channel".as_ptr() as usize;
        // SAFETY: the name is a C string.
        let fd = unsafe { sys::call(sys::SYS_memfd_create, [name, sys::MFD_CLOEXEC | sys::MFD_ALLOW_SEALING]) }?;
        let memfd = Descriptor(fd as i32);
        // SAFETY: these calls take no pointers and affect only the new memfd.
        unsafe {
            sys::call(sys::SYS_ftruncate, [fd, size])?;
            sys::call(
                sys::SYS_fcntl,
                [fd, sys::F_ADD_SEALS, sys::F_SEAL_SHRINK | sys::F_SEAL_GROW | sys::F_SEAL_SEAL],
            )?;
            // The mapping keeps this lock after the descriptor is closed. Its release tells the daemon of exit or exec.
            sys::call(sys::SYS_flock, [fd, sys::LOCK_SH])?;
        }
        let memory = Memory::map(memfd.number(), data_bytes, populate)?;
        Ok((Self { memory, submitted: 0, collected: 0, futex_calls: 0 }, memfd))
    }

    /// The start of the data area. The buffer of an outstanding request belongs to the daemon.
    pub fn data(&self) -> *mut u8 {
        self.memory.data()
    }

    /// Requests submitted whose completions have not been collected.
    pub fn outstanding(&self) -> u32 {
        self.submitted.wrapping_sub(self.collected)
    }

    /// System calls made so far to wake the daemon or to wait for it.
    pub fn futex_calls(&self) -> u64 {
        self.futex_calls
    }

    /// Whether the daemon has closed the channel.
    pub fn is_closed(&self) -> bool {
        self.memory.header().application.counter.load(Relaxed) & CLOSED != 0
    }

    /// Submits a request; [`Self::notify`] must follow a batch. At most [`RING_ENTRIES`] may be outstanding.
    pub fn submit(&mut self, tag: u64, request: &Request) -> Result<(), Closed> {
        debug_assert!(self.outstanding() < RING_ENTRIES);
        let (header, next) = (self.memory.header(), self.submitted.wrapping_add(1));
        header.submissions.store(self.submitted, request.encode(tag));
        header.application.counter.compare_exchange(self.submitted << 1, next << 1, SeqCst, Relaxed).or(Err(Closed))?;
        self.submitted = next;
        Ok(())
    }

    /// Wakes the daemon if it sleeps.
    pub fn notify(&mut self) {
        self.futex_calls += u64::from(self.memory.header().daemon.wake());
    }

    /// Returns the tag and the outcome of the next completion, if there is one.
    pub fn collect(&mut self) -> Option<(u64, Outcome)> {
        let header = self.memory.header();
        if self.outstanding() == 0 || header.daemon.counter.load(Acquire) == self.collected {
            return None;
        }
        let completion = header.completions.load(self.collected);
        self.collected = self.collected.wrapping_add(1);
        Some(Outcome::decode(completion))
    }

    /// Waits until `count` completions can be collected. Returns false if the deadline passes first.
    pub fn wait(&mut self, count: u32, deadline: Deadline) -> bool {
        let (header, collected) = (self.memory.header(), self.collected);
        let is_ready = || header.daemon.counter.load(SeqCst).wrapping_sub(collected) >= count;
        if header.application.spin(&header.daemon, is_ready) {
            return true;
        }
        header.application.wake_at.store(collected.wrapping_add(count), SeqCst);
        let mut is_in_time = true;
        while is_in_time && !is_ready() {
            self.futex_calls += 1;
            is_in_time = header.application.sleep(is_ready, deadline);
        }
        is_ready()
    }

    /// Empties a closed channel, so that it can be attached again. No daemon may still serve it.
    pub fn reopen(&mut self) {
        let header = self.memory.header();
        for side in [&header.daemon, &header.application] {
            [&side.sleeping, &side.wake_at, &side.counter].into_iter().for_each(|word| word.store(0, SeqCst));
        }
        (self.submitted, self.collected) = (0, 0);
    }

    /// Closes the channel and forgets its outstanding requests. The data area stays mapped.
    pub fn close(&mut self) {
        self.memory.header().application.counter.fetch_or(CLOSED, SeqCst);
        self.collected = self.submitted;
        self.notify();
    }
}

impl Drop for Submitter {
    fn drop(&mut self) {
        self.close();
    }
}
