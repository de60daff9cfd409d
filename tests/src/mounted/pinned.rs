//! Keeps files in a client's page cache while a test counts the requests of cached reads.
//!
//! A kernel may evict a clean page at any time. With proactive reclaim, it does so within seconds and with memory to spare.

use std::time::Duration;

use super::Mounted;
use crate::Daemon;
use crate::error::LabError;

const CACHED_WITHIN: Duration = Duration::from_secs(30);

impl Mounted {
    /// Runs `work` with the files at or below `path` locked in memory. Fails unless they have been cached completely before.
    pub fn with_pinned<T>(&self, place: usize, path: &str, work: impl FnOnce() -> T) -> Result<T, LabError> {
        let arguments = ["-c", include_str!("pin_pages.py"), path].map(str::to_owned);
        let holder =
            Daemon::start(self.client(place), "pin-pages", move |node| Ok(node.command("python3").args(&arguments)))?;
        let done = holder.wait_log("pinned", CACHED_WITHIN).map(|_| work());
        holder.kill()?;
        done
    }
}
