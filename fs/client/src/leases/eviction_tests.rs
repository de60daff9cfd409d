use forebay_types::{Attr, LeaseMode};
use forebay_wire::meta::Grant;

use super::*;
use crate::read::extent_cache::tests::attr;

#[test]
fn prefetch_stops_at_25_percent_over_the_lease_limit() {
    assert!(AttrPrefetch::Likely.fits(500, 400));
    assert!(!AttrPrefetch::Likely.fits(501, 400));
    assert!(AttrPrefetch::Likely.fits(1 << 40, usize::MAX), "a client without a limit");
}

#[test]
fn later_listing_pages_never_cause_eviction() {
    assert!(AttrPrefetch::Listed(100).fits(300, 400));
    assert!(!AttrPrefetch::Listed(100).fits(301, 400));
}

#[tokio::test]
async fn dropped_leases_are_remembered_up_to_a_limit() {
    let (leases, shard) = (Leases::default(), ShardId(0));
    leases.lock().registered(shard, 1, &[], u64::MAX);
    for (numbers, left) in [(0..MAX_DROPPED, MAX_DROPPED), (MAX_DROPPED..MAX_DROPPED + 1, 0)] {
        for ino in numbers.map(|n| InodeId::new(shard, n as u64 + 2)) {
            let grant = Grant { attr: Attr { ino, ..attr(1, 0) }, mode: LeaseMode::Shared, for_us: None, after: 0 };
            let mut core = leases.lock();
            let ticket = core.begin(shard, 0);
            assert!(core.accept_grant(ticket, 1, &grant));
            core.end(ticket);
            core.invalidate(ino);
        }
        leases.limit_dropped().await;
        assert_eq!(leases.lock().dropped_count(), left);
    }
}
