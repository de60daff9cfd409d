use super::*;

const MIB: u64 = 1 << 20;

#[test]
fn reads_are_counted_until_the_region_is_displaced() {
    let mut reuse = Reuse::new(2 * MIB);
    assert_eq!([1, 1, 2, 1, 3, 1].map(|region| reuse.read(region, MIB)), [0, 1, 0, 2, 0, 0]);
    reuse.restart(3);
    assert_eq!([3, 3].map(|region| reuse.read(region, MIB)), [0, 1]);
}

#[test]
fn tiny_regions_take_bounded_memory() {
    let mut reuse = Reuse::new(MIB);
    for region in 0..1000 {
        reuse.read(region, 1);
    }
    assert_eq!((reuse.reads.len(), reuse.order.len()), (16, 16));
}

#[test]
fn expected_hits_follow_the_reads() {
    let mut reuse = Reuse::new(8 * MIB);
    for region in 0..500 {
        reuse.read(region, MIB);
    }
    assert!(reuse.expected_hits() < ALL / 100);
    for turn in 0..500 {
        reuse.read(turn % 8, MIB);
    }
    assert!(reuse.expected_hits() > ALL * 99 / 100);
}
