//! Discards (TRIM) the free segments of a block device, on a thread of its own, because a device may take seconds.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use forebay_drive::{Layout, SEGMENT_HEAD_BYTES};

use super::device::Waker;

const BLKDISCARD: libc::Ioctl = 0x1277;

pub(super) struct Discarder {
    requests: Option<Sender<u32>>,
    /// The segments that are done.
    pub(super) ended: Receiver<u32>,
    /// Set when the device has refused, or the drive is closing.
    is_off: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Discarder {
    pub(super) fn start(path: PathBuf, file: Arc<File>, layout: Layout, wake: Waker) -> io::Result<Self> {
        let ((requests, segments), (done, ended)) = (channel(), channel());
        let is_off = Arc::new(AtomicBool::new(false));
        let off = is_off.clone();
        let run = move || {
            for segment in segments {
                if !off.load(Ordering::Relaxed)
                    && let Err(error) = discard(&file, layout, segment)
                {
                    off.store(true, Ordering::Relaxed);
                    tracing::warn!(?path, %error, "the drive is not trimmed: --trim needs a block device that supports it");
                }
                if done.send(segment).is_ok() {
                    wake();
                }
            }
        };
        let thread = Some(thread::Builder::new().name("discard".into()).spawn(run)?);
        Ok(Self { requests: Some(requests), ended, is_off, thread })
    }

    pub(super) fn begin(&self, segment: u32) {
        // The thread ends only with this sender.
        let _ = self.requests.as_ref().map(|requests| requests.send(segment));
    }
}

impl Drop for Discarder {
    /// Waits for the discard in flight, which could otherwise hit what the drive's next user writes.
    fn drop(&mut self) {
        self.is_off.store(true, Ordering::Relaxed);
        self.requests = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn discard(file: &File, layout: Layout, segment: u32) -> io::Result<()> {
    let head = SEGMENT_HEAD_BYTES as u64;
    let range: [u64; 2] = [layout.segment_offset(segment) + head, u64::from(layout.segment_bytes) - head];
    // SAFETY: the descriptor is open, and the request only reads two numbers from the pointer.
    if unsafe { libc::ioctl(file.as_raw_fd(), BLKDISCARD, range.as_ptr()) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
