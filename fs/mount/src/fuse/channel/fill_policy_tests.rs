use forebay_fuse::abi::Handle;

use super::*;

#[test]
fn only_a_lone_large_file_or_one_that_cannot_fit_is_not_cached() {
    let mut policy = FillPolicy::new(8 << 30);
    let mut fills = |thread, ino, handle, mib: u64| policy.fills(thread, (InodeId(ino), Handle(handle)), mib << 20);
    assert!(fills(1, 10, 2, 255), "small");
    assert!(!fills(1, 11, 4, 256) && !fills(1, 11, 4, 256), "a checkpoint");
    assert!(fills(1, 12, 6, 256), "the next shard of a dataset");
    assert!(fills(2, 11, 8, 256), "another rank, or another epoch");
    assert!(!fills(1, 13, 10, 5000), "too large");
}
