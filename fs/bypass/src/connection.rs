//! An attached channel, and the checks that the preload library and the C API share.

use forebay_channel::Submitter;
use forebay_channel::control::ChannelId;
use forebay_channel::entry::Outcome;
use forebay_channel::sys::{self, Deadline, Errno};

/// How long a thread waits for a completion before it checks that the daemon still serves its channel.
pub const CHECK_INTERVAL_MS: u32 = 1000;

/// A channel and the id under which the daemon serves it.
pub struct Connection {
    pub ring: Submitter,
    pub id: ChannelId,
}

impl Connection {
    /// Creates a channel and attaches it to the daemon that serves the open file `fd`.
    pub fn attach(fd: i32, data_bytes: usize) -> Result<Self, Errno> {
        let (ring, memfd) = Submitter::create(data_bytes, false)?;
        Ok(Self { id: ChannelId::attach(fd, memfd.number(), false)?, ring })
    }

    /// Asks the mount of `fd` whether it still serves this channel. After its daemon's death, this waits until a
    /// successor serves the mount or that has ended.
    pub fn is_served(&self, fd: i32) -> bool {
        match self.id.bind(fd) {
            Ok(binding) => binding.attached,
            Err(errno) => matches!(errno, sys::EINTR | sys::ETIMEDOUT),
        }
    }

    /// Returns the next completion. If there is none yet, waits for `batch` of them, which saves wake-ups. Returns `None`
    /// and closes the channel if the daemon is gone.
    pub fn next_completion(&mut self, fd: i32, batch: u32) -> Option<(u64, Outcome)> {
        loop {
            if let Some(completion) = self.ring.collect() {
                return Some(completion);
            }
            if !self.ring.wait(batch, Deadline::after_ms(CHECK_INTERVAL_MS)) && !self.is_served(fd) {
                let last = self.ring.collect();
                if last.is_none() {
                    self.ring.close();
                }
                return last;
            }
        }
    }
}

fn access_mode(flags: u32) -> Option<u32> {
    (flags & sys::O_PATH == 0).then_some(flags & 3)
}

/// Whether reads of a descriptor with these flags may bypass the kernel.
pub fn allows_reads(flags: u32) -> bool {
    matches!(access_mode(flags), Some(sys::O_RDONLY | sys::O_RDWR))
}

/// Whether writes to a descriptor with these flags may bypass the kernel. Appending, synchronous writes (`O_SYNC`
/// includes `O_DSYNC`) and the file size limit are the kernel's to enforce.
pub fn allows_writes(flags: u32) -> bool {
    matches!(access_mode(flags), Some(sys::O_WRONLY | sys::O_RDWR))
        && flags & (sys::O_APPEND | sys::O_DSYNC) == 0
        && sys::file_size_limit() == u64::MAX
}
