use super::*;

#[test]
fn a_device_with_two_names_is_one_drive_and_a_file_is_none() {
    assert_eq!(find_drives(Path::new("/var/lib/forebay/drive0:2GiB")).unwrap(), ["/var/lib/forebay/drive0:2GiB"]);
    let mut devices = std::fs::read_dir("/dev").unwrap().flatten();
    let Some(device) = devices.find(|entry| entry.file_type().is_ok_and(|kind| kind.is_block_device())) else {
        return forebay_skip::skipped("loop-device", "this machine shows no block device");
    };
    let dir = tempfile::tempdir().unwrap();
    for name in ["nvme-A_1", "nvme-A"] {
        std::os::unix::fs::symlink(device.path(), dir.path().join(name)).unwrap();
    }
    std::fs::write(dir.path().join("notes"), "text").unwrap();
    let pattern = dir.path().join("nvme-*");
    assert_eq!(drives_among(&pattern, |_| true).unwrap(), [dir.path().join("nvme-A").to_str().unwrap()]);
    assert!(drives_among(&pattern, |_| false).unwrap_err().to_string().contains("but partitions and disks in use"));
    assert!(
        drives_among(&dir.path().join("n*"), |_| true).unwrap_err().to_string().contains("notes is no block device")
    );
}
