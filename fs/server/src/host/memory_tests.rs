use forebay_mover::TransferLimits;

use super::*;

#[test]
fn transfers_follow_the_machines_memory() {
    let limits = |gib: u64| TransferLimits::new(HostMemory::of(&Sizing::new(64, gib << 30)).recall_bytes, 12);
    assert_eq!([limits(1), limits(24)], [TransferLimits::LEAST; 2]);
    assert_eq!(limits(256), TransferLimits::new(512 << 20, 12));
}
