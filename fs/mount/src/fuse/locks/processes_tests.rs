use super::*;

#[test]
fn only_writable_shared_mappings_of_the_mount_count() {
    let maps = "\
7f0000000000-7f0000001000 rw-s 00000000 00:2d 65537       /mnt/forebay/two words
7f0000001000-7f0000002000 r--s 00000000 00:2d 65538       /mnt/forebay/read-only
7f0000002000-7f0000003000 rw-p 00000000 00:2d 65539       /mnt/forebay/private
7f0000003000-7f0000004000 rw-s 00000000 00:1a 65540       /dev/shm/other
7f0000004000-7f0000005000 rw-p 00000000 00:00 0
";
    assert_eq!(parse_maps(maps, (0, 45)), [convert::inode(NodeId(65537))]);
}

#[test]
fn a_lineage_has_the_thread_its_process_and_the_ancestors() {
    let thread = nix::unistd::gettid().as_raw().cast_unsigned();
    assert_eq!(lineage(thread)[..3], [thread, std::process::id(), std::os::unix::process::parent_id()]);
}
