//! Switches for the bugs that prove the simulator's checks: see `tests/simulator/scripts`.
//!
//! The packages are built without the feature `simulation`, so each switch is the constant `false` there. The test build
//! has the feature in all programs, but only the simulator names `PLANTED_BUG`, which a tidy test enforces.

/// The name of the bug that this process has.
#[cfg(feature = "simulation")]
pub static PLANTED_BUG: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Whether the simulator has planted the bug of this name.
#[cfg(feature = "simulation")]
pub fn is_planted(bug: &str) -> bool {
    PLANTED_BUG.get().is_some_and(|planted| planted == bug)
}

/// Whether the simulator has planted the bug of this name.
#[cfg(not(feature = "simulation"))]
#[inline(always)]
pub const fn is_planted(_bug: &str) -> bool {
    false
}
