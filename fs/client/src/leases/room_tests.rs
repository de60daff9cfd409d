use super::*;

#[test]
fn likely_attributes_are_asked_for_ahead_until_a_client_has_a_quarter_too_many_leases() {
    assert!(Ahead::Likely.fits(500, 400));
    assert!(!Ahead::Likely.fits(501, 400));
    assert!(Ahead::Likely.fits(1 << 40, usize::MAX), "a client without a limit");
}

#[test]
fn later_pages_bring_attributes_only_where_nothing_has_to_go_for_them() {
    assert!(Ahead::Listed(100).fits(300, 400));
    assert!(!Ahead::Listed(100).fits(301, 400));
}
