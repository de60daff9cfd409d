use super::lists;

#[test]
fn only_writable_shared_mappings_count() {
    let maps = "\
7f0000000000-7f0000001000 rw-s 00000000 00:2d 65537       /mnt/forebay/two words
7f0000001000-7f0000002000 r--s 00000000 00:2d 65538       /mnt/forebay/read-only
7f0000002000-7f0000003000 rw-p 00000000 00:2d 65539       /mnt/forebay/private
7f0000003000-7f0000004000 rw-p 00000000 00:00 0
";
    assert_eq!([65537, 65538, 65539, 6553].map(|number| lists(maps, number)), [true, false, false, false]);
}
