use std::time::Duration;

use futures::FutureExt;
use tokio::task::unconstrained;

use super::*;

const TIER: TierId = TierId(1);

/// Takes every slot that is free now.
fn free_slots(limiter: &Limiter, tier: TierId) -> Vec<Slot> {
    std::iter::from_fn(|| unconstrained(limiter.slot(tier)).now_or_never()).collect()
}

/// Uses every free slot for a request that began at `taken`, and returns how many there were.
fn round(limiter: &Limiter, taken: Option<Instant>) -> usize {
    let mut slots = free_slots(limiter, TIER);
    slots.iter_mut().for_each(|slot| slot.taken = taken);
    slots.len()
}

#[test]
fn slots_follow_the_latency_of_their_own_tier() {
    let limiter = Limiter::new(0);
    free_slots(&limiter, TIER).into_iter().for_each(Slot::unused);
    let slow = || round(&limiter, Instant::now().checked_sub(Duration::from_secs(10)));
    assert_eq!([slow(), slow()], [concurrency::LEAST, 2 * concurrency::LEAST]);
    assert_eq!(free_slots(&limiter, TierId(2)).len(), concurrency::LEAST);
    // A start in the future measures as no time at all, however slow this machine is.
    let fast = || round(&limiter, Some(Instant::now() + Duration::from_secs(3600)));
    assert_eq!([fast(), fast()], [4 * concurrency::LEAST, concurrency::LEAST]);
}

#[test]
fn memory_is_bounded_and_a_huge_transfer_still_fits() {
    let limiter = Limiter::new(TRANSFER_MAX_BYTES + 1024);
    let huge = limiter.reserve(u64::MAX).now_or_never().unwrap();
    let _small = limiter.reserve(1024).now_or_never().unwrap();
    assert!(limiter.reserve(1).now_or_never().is_none());
    drop(huge);
    assert!(limiter.reserve(1).now_or_never().is_some());
}

#[test]
fn a_large_host_keeps_128_parts_in_flight_to_a_slow_store() {
    const PART_BYTES: u64 = forebay_tier::recall::PART_AIM_BYTES;
    let in_flight = |limits: crate::TransferLimits| {
        let limiter = Limiter::new(limits.down_bytes);
        // The replies of a round are held back until no further request can start.
        let held_round = || {
            let acquire = || unconstrained(limiter.acquire(TIER, PART_BYTES)).now_or_never();
            let mut parts: Vec<_> = std::iter::from_fn(acquire).collect();
            parts.iter_mut().for_each(|(_, slot)| slot.taken = Instant::now().checked_sub(Duration::from_secs(10)));
            parts.len()
        };
        [held_round(), held_round(), held_round(), held_round()]
    };
    // That of a machine with 256 GiB.
    let large = crate::TransferLimits::new(512 << 20, 12);
    assert_eq!(in_flight(large), [16, 32, 64, 128]);
    assert!(large.recall_shares() as u64 * forebay_tier::share::BYTES_MAX >= 128 * PART_BYTES);
    assert_eq!(in_flight(crate::TransferLimits::LEAST), [16; 4]);
}
