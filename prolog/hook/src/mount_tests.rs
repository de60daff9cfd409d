use super::*;

#[test]
fn only_the_topmost_mount_at_the_exact_path_counts() {
    let table = "a/fs /mnt/forebay fuse.forebay rw 0 0\n\
                 a/fs /mnt/forebay-datasets fuse.forebay-datasets ro 0 0\n\
                 a/fs /mnt/a\\040b fuse.forebay rw 0 0\n";
    assert_eq!(filesystem_type(table, Path::new("/mnt/forebay/")), Some("fuse.forebay"));
    assert_eq!(filesystem_type(table, Path::new("/mnt/a b")), Some("fuse.forebay"));
    assert_eq!(filesystem_type(table, Path::new("/mnt")), None);
    let covered = format!("{table}tmpfs /mnt/forebay tmpfs rw 0 0\n");
    assert_eq!(filesystem_type(&covered, Path::new("/mnt/forebay")), Some("tmpfs"));
}
