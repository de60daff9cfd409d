use super::*;

#[test]
fn inode_number_encodes_its_shard() {
    assert_eq!(shard_of((77 << SHARD_BITS) | 5), 5);
}
