use forebay_types::ShardId;

use super::*;

#[test]
fn consecutive_files_of_a_shard_use_different_parts() {
    let counts = ByInode::<Mutex<u32>>::default();
    for counter in 0..PARTS as u64 {
        *counts.lock(InodeId::new(ShardId(3), counter)) += 1;
    }
    assert!(counts.parts().all(|count| *count.lock().unwrap() == 1));
}
