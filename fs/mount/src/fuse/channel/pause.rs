//! Pauses the channels for a [restart](crate::restart), and then ends them.
//!
//! A paused channel refuses every request, so the application repeats it through the kernel. A read that is still in
//! flight at the end is repeated too, once the application notices that its channel is gone.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::{Channel, Channels};
use crate::fuse::kernel::lock;

/// Writes end on threads that signal nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Gate {
    is_paused: AtomicBool,
    writes: AtomicUsize,
    attached: Mutex<Vec<Weak<Channel>>>,
}

/// A write that a pause waits for. Hold it until its completion is published.
pub(super) struct Write<'a>(&'a Gate);

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.0.writes.fetch_sub(1, SeqCst);
    }
}

impl Gate {
    pub fn add(&self, channel: &Arc<Channel>) {
        let mut attached = lock(&self.attached);
        attached.retain(|channel| channel.strong_count() > 0);
        attached.push(Arc::downgrade(channel));
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(SeqCst)
    }

    /// Returns `None` during a pause.
    pub fn begin_write(&self) -> Option<Write<'_>> {
        self.writes.fetch_add(1, SeqCst);
        // During a pause, dropping this takes the count back.
        let write = Write(self);
        (!self.is_paused()).then_some(write)
    }
}

/// The channels refuse requests until this is dropped.
pub(crate) struct PausedChannels<'a>(&'a Gate);

impl Drop for PausedChannels<'_> {
    fn drop(&mut self) {
        self.0.is_paused.store(false, SeqCst);
    }
}

impl PausedChannels<'_> {
    /// Waits for the writes in flight.
    pub async fn until_idle(&self) {
        while self.0.writes.load(SeqCst) > 0 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Closes every channel, so that no application waits for this program.
    pub fn end_all(&self) {
        let attached: Vec<Arc<Channel>> = lock(&self.0.attached).iter().filter_map(Weak::upgrade).collect();
        for channel in attached {
            channel.endpoint.close();
            channel.endpoint.notify();
        }
    }
}

impl Channels {
    pub(crate) fn pause(&self) -> PausedChannels<'_> {
        self.gate.is_paused.store(true, SeqCst);
        PausedChannels(&self.gate)
    }
}
