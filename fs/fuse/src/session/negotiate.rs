//! INIT negotiation: combines the kernel's offer with the filesystem's settings.

use std::time::Duration;

use crate::abi::codes::{MINOR, OLDEST_MINOR, init};
use crate::abi::{Dialect, InitReply, InitRequest};

/// The smallest page size. The kernel limits a request's data in pages.
const PAGE_BYTES: u32 = 4096;
/// First minor version that can expire a dentry (Linux 6.2). The flag for that came later, for kernels that have the
/// feature backported to an older version, such as those of RHEL 8 and 9.
const EXPIRES_FROM_MINOR: u32 = 38;

/// A filesystem's settings for the kernel and the session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Threads that read requests.
    pub readers: usize,
    /// How long a request may take without progress (mount option `timeo`).
    pub timeout: Duration,
    /// Whether requests have no deadline, and only a fatal or a termination signal ends them.
    pub is_hard: bool,
    /// Maximum size of a read or write, in bytes. The kernel has its own limit too.
    pub request_bytes: u32,
    /// How far the kernel reads ahead, in bytes.
    pub readahead_bytes: u32,
    /// Maximum number of background requests in flight, such as read-ahead.
    pub background_requests: u16,
    /// Requested flags, from [`init`](crate::abi::codes::init).
    pub flags: u64,
}

impl Default for Settings {
    /// Defaults for a network filesystem that validates pages by attributes and implements its own locks. Requests of 1
    /// MiB, the kernel's default maximum, move data at memory speed. Truncation is separate from open (no
    /// `ATOMIC_O_TRUNC`), because the kernel checks only after the open whether the file is being executed.
    fn default() -> Self {
        Self {
            readers: 2,
            timeout: Duration::from_secs(60),
            is_hard: false,
            request_bytes: 1 << 20,
            readahead_bytes: 4 << 20,
            background_requests: 64,
            flags: init::ASYNC_READ
                | init::ASYNC_DIO
                | init::BIG_WRITES
                | init::MAX_PAGES
                | init::AUTO_INVAL_DATA
                | init::PARALLEL_DIROPS
                | init::POSIX_LOCKS
                | init::FLOCK_LOCKS
                | init::SETXATTR_EXT,
        }
    }
}

/// The parameters negotiated with the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Negotiated {
    /// The kernel's minor protocol version.
    pub kernel_minor: u32,
    /// Flags that were both requested and offered.
    pub flags: u64,
    /// Maximum size of a write, in bytes.
    pub write_bytes: u32,
    /// Whether the kernel can expire a dentry. Others drop it instead.
    pub expires_names: bool,
    /// Whether the kernel can send unanswered requests again.
    pub can_resend: bool,
}

impl Negotiated {
    /// The negotiated options that change the layout of requests.
    pub(super) fn dialect(&self) -> Dialect {
        Dialect { setxattr_ext: self.flags & init::SETXATTR_EXT != 0 }
    }
}

/// Negotiates with the kernel's INIT. Returns `None` if the kernel is too old, or has a newer major version and would
/// have to send INIT again.
pub(super) fn agree(kernel: &InitRequest, settings: &Settings) -> Option<(Negotiated, InitReply)> {
    if kernel.major != crate::abi::codes::MAJOR || kernel.minor < OLDEST_MINOR {
        return None;
    }
    // The upper 32 flag bits apply only if both sides set `INIT_EXT`.
    let flags = kernel.flags & (settings.flags | init::INIT_EXT);
    // Without this flag the kernel's limit is 32 pages.
    let pages = if flags & init::MAX_PAGES != 0 { settings.request_bytes / PAGE_BYTES } else { 32 };
    let write_bytes = pages * PAGE_BYTES;
    let reply = InitReply {
        minor: MINOR.min(kernel.minor),
        max_readahead: settings.readahead_bytes.min(kernel.max_readahead),
        flags,
        max_background: settings.background_requests,
        congestion_threshold: settings.background_requests / 4 * 3,
        max_write: write_bytes,
        // With larger pages too: a direct write also ends at this many pieces of user memory, which would split an append.
        max_pages: pages as u16,
    };
    let expires_names = kernel.flags & init::HAS_EXPIRE_ONLY != 0 || kernel.minor >= EXPIRES_FROM_MINOR;
    let can_resend = kernel.flags & init::HAS_RESEND != 0;
    Some((Negotiated { kernel_minor: kernel.minor, flags, write_bytes, expires_names, can_resend }, reply))
}

#[cfg(test)]
#[path = "negotiate_tests.rs"]
mod tests;
