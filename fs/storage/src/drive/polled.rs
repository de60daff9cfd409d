//! Polled I/O. Polling a device sees completions sooner than interrupts do, but costs CPU. An administrator who has
//! enabled poll queues is assumed to have cores to spare.

use std::fs::{File, read_to_string};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::time::{Duration, Instant};

use forebay_direct::AlignedBuffer;
use forebay_types::limits::BLOCK_BYTES;

use super::ring::Ring;

/// Timeout of the trial read, after which the device is used with interrupts.
const TRIAL: Duration = Duration::from_secs(2);

/// Whether the file's device has poll queues, according to its `queue/io_poll` in sysfs.
pub(super) fn is_offered(file: &File) -> bool {
    let Ok(meta) = file.metadata() else { return false };
    let device = if meta.file_type().is_block_device() { meta.rdev() } else { meta.dev() };
    let (major, minor) = (libc::major(device), libc::minor(device));
    let setting = |queue| read_to_string(format!("/sys/dev/block/{major}:{minor}/{queue}/io_poll"));
    // A partition uses the queue of its disk.
    setting("queue").or_else(|_| setting("../queue")).is_ok_and(|polls| polls.trim() == "1")
}

/// Returns a polled ring if a trial read of the file's first block succeeds through it.
pub(super) fn try_out(file: &File) -> Option<Ring> {
    match read_first_block(file) {
        Ok(ring) => Some(ring),
        Err(error) => {
            tracing::debug!(%error, "the device is not polled");
            None
        }
    }
}

fn read_first_block(file: &File) -> io::Result<Ring> {
    let mut ring = Ring::new(file, true)?;
    let mut buffer = AlignedBuffer::zeroed(BLOCK_BYTES);
    let entry = ring.read(&mut buffer, 0, 0);
    // SAFETY: the buffer is dropped only once the read has completed, and the caller keeps the file open.
    unsafe { ring.push(&entry) }?;
    let until = Instant::now() + TRIAL;
    while Instant::now() < until {
        let submitted = ring.submit();
        match ring.reaped().first() {
            Some((_, result)) if *result < 0 => return Err(io::Error::from_raw_os_error(-result)),
            Some(_) => return Ok(ring),
            None if submitted.is_err() => break,
            None => {}
        }
    }
    // The kernel may still write to the buffer, so leak it.
    std::mem::forget(buffer);
    Err(io::ErrorKind::TimedOut.into())
}
