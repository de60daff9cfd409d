use super::*;

#[test]
fn writes_follow_the_drives_within_the_memory() {
    assert_eq!([0, 1, 4, 100].map(|drives| TransferLimits::new(512 << 20, drives).writes), [8, 8, 16, 64]);
    assert_eq!(TransferLimits::new(0, 100), TransferLimits::LEAST);
}
