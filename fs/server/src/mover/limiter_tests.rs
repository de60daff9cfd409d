use std::time::Duration;

use futures::FutureExt;
use tokio::task::unconstrained;

use super::*;

const TIER: TierId = TierId(1);

/// Takes every slot that is free now.
fn free_slots(limiter: &Limiter, tier: TierId) -> Vec<Slot> {
    std::iter::from_fn(|| unconstrained(limiter.slot(tier)).now_or_never()).collect()
}

#[test]
fn slow_tier_gets_more_slots_and_leaves_others_alone() {
    let limiter = Limiter::new(0);
    let mut slots = free_slots(&limiter, TIER);
    assert_eq!(slots.len(), concurrency::FIRST);
    slots.pop().unwrap().unused();
    slots.extend(free_slots(&limiter, TIER));
    assert_eq!(slots.len(), concurrency::FIRST);
    slots.iter_mut().for_each(|slot| slot.taken = Instant::now().checked_sub(Duration::from_secs(1)));
    drop(slots);
    let slots = free_slots(&limiter, TIER);
    assert_eq!(slots.len(), concurrency::MOST);
    assert_eq!(free_slots(&limiter, TierId(2)).len(), concurrency::FIRST);
}

#[test]
fn fast_tier_gives_slots_back() {
    let limiter = Limiter::new(0);
    let mut slots = free_slots(&limiter, TIER);
    // A start in the future measures as no time at all, however slow this machine is.
    slots.iter_mut().for_each(|slot| slot.taken = Some(Instant::now() + Duration::from_secs(3600)));
    drop(slots);
    assert_eq!(free_slots(&limiter, TIER).len(), concurrency::LEAST);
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
