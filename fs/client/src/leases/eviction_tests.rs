use super::*;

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
