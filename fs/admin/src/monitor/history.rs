//! The bounded history of rates and capacity.

use std::collections::VecDeque;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rates::Load;

/// Number of rate points kept: one hour.
const RATE_POINTS: usize = 1_800;
/// Time between capacity points.
const CAPACITY_EVERY_MS: u64 = 300_000;
/// Number of capacity points kept: 7 days.
const CAPACITY_POINTS: usize = 2_016;

/// Past measurements, oldest first.
#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct History {
    /// The cluster's load, every 2 s for an hour.
    pub rates: VecDeque<RatePoint>,
    /// The hot tier's space, every 5 minutes for 7 days.
    pub capacity: VecDeque<CapacityPoint>,
}

/// The load between two samples.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, JsonSchema)]
pub struct RatePoint {
    /// The time of the later sample, in milliseconds since 1970.
    pub time_ms: u64,
    /// The load of all hosts.
    #[serde(flatten)]
    pub load: Load,
}

/// The hot tier's space at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CapacityPoint {
    /// The time, in milliseconds since 1970.
    pub time_ms: u64,
    /// Its size.
    pub total_bytes: u64,
    /// The part in use.
    pub used_bytes: u64,
}

impl History {
    pub(super) fn add_rate(&mut self, point: RatePoint) {
        // The clock may have been set back.
        self.rates.retain(|old| old.time_ms < point.time_ms);
        self.rates.push_back(point);
        self.rates.drain(..self.rates.len().saturating_sub(RATE_POINTS));
    }

    /// Adds the point if one is due, and returns whether it was.
    pub(super) fn add_capacity(&mut self, point: CapacityPoint) -> bool {
        if self.capacity.back().is_some_and(|last| last.time_ms.abs_diff(point.time_ms) < CAPACITY_EVERY_MS) {
            return false;
        }
        self.capacity.retain(|old| old.time_ms < point.time_ms);
        self.capacity.push_back(point);
        self.capacity.drain(..self.capacity.len().saturating_sub(CAPACITY_POINTS));
        true
    }

    /// Returns the points after a time.
    #[must_use]
    pub fn after(&self, time_ms: u64) -> Self {
        Self {
            rates: self.rates.iter().filter(|point| point.time_ms > time_ms).copied().collect(),
            capacity: self.capacity.iter().filter(|point| point.time_ms > time_ms).copied().collect(),
        }
    }
}
