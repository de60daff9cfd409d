//! The share of their time that a host's drives spend on clients' requests. Background work gives way by it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use forebay_wire::chunk::ChunkRequest;
use forebay_wire::map::DriveClass;

use crate::host::Member;

/// The shortest time over which the load is measured.
const WINDOW_MS: u64 = 50;
/// A load that has ended counts half after this long, so that the pauses between a job's requests start no burst.
const HALF_LIFE_MS: f64 = 500.0;

#[derive(Default)]
pub(crate) struct ClientLoad {
    /// The sum of the requests' latencies since the last sample.
    busy_us: AtomicU64,
    /// When the last sample was taken, and its load.
    sample: Mutex<(u64, f64)>,
}

impl ClientLoad {
    /// Counts a client's read or write.
    pub fn add(&self, latency: Duration) {
        self.busy_us.fetch_add(latency.as_micros() as u64, Ordering::Relaxed);
    }

    /// The recent load of each of `drives`, from 0 to 1.
    fn at(&self, now_ms: u64, drives: usize) -> f64 {
        let mut sample = self.sample.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed_ms = now_ms.saturating_sub(sample.0);
        if elapsed_ms >= WINDOW_MS {
            let busy_ms = self.busy_us.swap(0, Ordering::Relaxed) as f64 / 1000.0;
            let load = (busy_ms / elapsed_ms as f64 / drives.max(1) as f64).min(1.0);
            *sample = (now_ms, load.max(sample.1 * 0.5f64.powf(elapsed_ms as f64 / HALF_LIFE_MS)));
        }
        sample.1
    }
}

impl Member {
    /// The load to which a request adds. Clients write only to hot drives.
    pub(crate) fn load_of(&self, request: &ChunkRequest) -> &ClientLoad {
        let class = request.gets().first().map_or(DriveClass::Hot, |get| self.map.get().drive_class(get.drive));
        &self.load[class as usize]
    }

    /// The recent load of this host's hot or warm drives, whichever is higher.
    pub(crate) fn client_load(&self) -> f64 {
        let (map, now_ms) = (self.map.get(), self.clock.millis());
        let drives = |class| map.drives_of(class).filter(|drive| drive.host == self.id).count();
        DriveClass::ALL.map(|class| self.load[class as usize].at(now_ms, drives(class))).into_iter().fold(0.0, f64::max)
    }
}

#[cfg(test)]
#[path = "load_tests.rs"]
mod tests;
