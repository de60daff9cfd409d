//! The simulation's only source of randomness: splitmix64 (Steele, Lea and Flood, 2014).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

static STATE: AtomicU64 = AtomicU64::new(0);

pub(crate) fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

pub(crate) fn seed(seed: u64) {
    STATE.store(mix(seed), Relaxed);
}

/// Any number.
pub fn any() -> u64 {
    mix(STATE.fetch_add(STEP, Relaxed))
}

/// A number below `sides`, or 0 if that is 0.
pub fn below(sides: usize) -> usize {
    any() as usize % sides.max(1)
}

/// True once in `times`.
pub fn one_in(times: usize) -> bool {
    below(times) == 0
}

/// One of the choices.
pub fn pick<T: Clone>(choices: &[T]) -> T {
    choices[below(choices.len())].clone()
}

/// Fills a buffer with bytes that follow from `seed` alone.
pub fn fill(bytes: &mut [u8], seed: u64) {
    let ((words, rest), mut state) = (bytes.as_chunks_mut(), mix(seed));
    for word in words {
        state = state.wrapping_add(STEP);
        *word = mix(state).to_le_bytes();
    }
    rest.copy_from_slice(&mix(state.wrapping_add(STEP)).to_le_bytes()[..rest.len()]);
}
