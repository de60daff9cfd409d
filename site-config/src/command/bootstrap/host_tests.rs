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
    assert_eq!(drives_among(&pattern, |_| Ok(true)).unwrap(), [dir.path().join("nvme-A_1").to_str().unwrap()]);
    assert!(drives_among(&pattern, |_| Ok(false)).unwrap_err().to_string().contains("but partitions and disks in use"));
    assert!(
        drives_among(&dir.path().join("n*"), |_| Ok(true))
            .unwrap_err()
            .to_string()
            .contains("notes is no block device")
    );
}

#[test]
fn a_disk_with_data_is_refused_before_it_is_listed() {
    let disk = tempfile::NamedTempFile::new().unwrap();
    disk.as_file().set_len(4 << 20).unwrap();
    assert!(is_free_disk(disk.path()).unwrap());
    std::os::unix::fs::FileExt::write_all_at(disk.as_file(), b"XFSB", 0).unwrap();
    assert!(is_free_disk(disk.path()).unwrap_err().to_string().contains("is not empty"));
}
