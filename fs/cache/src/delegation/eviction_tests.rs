use super::fair_share;

#[test]
fn small_mirrors_leave_their_share_to_the_large_ones() {
    assert_eq!(fair_share(vec![500, 10, 0, 300], 210), 100);
    assert_eq!(fair_share(vec![500], 210), 210);
    assert_eq!(fair_share(vec![10, 200], 210), 210);
    assert_eq!(fair_share(Vec::new(), 210), 210);
}
