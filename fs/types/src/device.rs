use serde::{Deserialize, Serialize};

/// Cumulative I/O counts and latencies of a device.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct DeviceTimes {
    /// Completed writes and flushes.
    pub writes: u64,
    /// Total duration of those writes and flushes, in microseconds.
    pub write_us: u64,
    /// Completed reads.
    pub reads: u64,
    /// Total duration of those reads, in microseconds.
    pub read_us: u64,
}
