//! Drifting clocks, within the margins that the protocols allow: a lease ends 10% earlier at the client than at the
//! leader, and a leader lease ends 2% before followers may vote.

use forebay_types::Timestamp;

use crate::rng::Rng;

/// The wall-clock time at the start of a run.
const EPOCH_NS: i128 = 1_000_000 * 1_000_000_000;

/// A node's monotonic and wall clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base_ns: u64,
    drift_ppm: i64,
    wall_ns: i64,
}

impl Clock {
    /// A clock that is fast or slow by at most `drift_ppm`, and wrong by at most `wall_ms`.
    pub fn drawn(rng: &mut Rng, drift_ppm: u32, wall_ms: u64) -> Self {
        let drift = i64::from(drift_ppm);
        let wall = (wall_ms * 1_000_000) as i64;
        Self {
            base_ns: rng.between(1_000_000_000, 1_000_000_000_000),
            drift_ppm: rng.between(0, 2 * drift as u64) as i64 - drift,
            wall_ns: rng.between(0, 2 * wall as u64) as i64 - wall,
        }
    }

    /// Returns a clock that violates the drift bound by running at 1/3 speed.
    pub fn broken(self) -> Self {
        Self { drift_ppm: -666_000, ..self }
    }

    /// Returns the monotonic clock's reading at a simulation time.
    pub fn nanos(&self, world_ns: u64) -> u64 {
        let drift = i128::from(world_ns) * i128::from(self.drift_ppm) / 1_000_000;
        (i128::from(self.base_ns) + i128::from(world_ns) + drift) as u64
    }

    /// Returns the wall clock's reading at a simulation time.
    pub fn wall(&self, world_ns: u64) -> Timestamp {
        Timestamp::from_nanos(EPOCH_NS + i128::from(self.nanos(world_ns) - self.base_ns) + i128::from(self.wall_ns))
    }

    /// Converts a duration on this clock to simulation time, rounding up. A timer that fired early would be set again
    /// for zero time, forever.
    pub fn in_world(&self, nanos: u64) -> u64 {
        if self.drift_ppm == 0 {
            return nanos;
        }
        let speed = (1_000_000 + self.drift_ppm) as u128;
        // Add one, because `nanos` rounds too.
        ((u128::from(nanos) + 1) * 1_000_000).div_ceil(speed) as u64
    }
}
