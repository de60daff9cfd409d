//! Tests a drive on a raw block device, using a loop device over a file.

use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::Command;

use forebay_drive::SUPERBLOCK_OFFSETS;

use super::tests::{CLUSTER, chunk, expect, key, new_drive};
use super::*;

const SIZE_BYTES: u64 = 17 << 20;

/// A loop device that is detached on drop, even if the test fails.
struct LoopDevice {
    path: PathBuf,
    _file: tempfile::NamedTempFile,
}

impl LoopDevice {
    /// Returns `None` if the kernel has no loop devices.
    fn new() -> Option<Self> {
        if !Path::new("/dev/loop-control").exists() {
            forebay_skip::skipped("loop-device", "this kernel has no loop devices");
            return None;
        }
        let file = tempfile::NamedTempFile::new_in(".").unwrap();
        file.as_file().set_len(SIZE_BYTES).unwrap();
        let made = Command::new("losetup").args(["--find", "--show", "--direct-io=on"]).arg(file.path()).output();
        let made = made.expect("losetup, of util-linux, is there");
        let said = String::from_utf8_lossy(&made.stderr);
        assert!(made.status.success(), "no loop device, for which one has to be root: {said}");
        let path = PathBuf::from(String::from_utf8(made.stdout).unwrap().trim());
        Some(Self { path, _file: file })
    }

    fn open(&self, engine: IoEngine) -> Result<(Drive, RecoveryReport), OpenError> {
        Drive::open(&OpenDrive { path: self.path.clone(), cluster: Some(CLUSTER), engine }, None)
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let removed = Command::new("losetup").arg("--detach").arg(&self.path).status();
        assert!(removed.is_ok_and(|status| status.success()), "{} is left over", self.path.display());
    }
}

#[tokio::test]
async fn drive_works_on_a_raw_block_device() {
    let Some(device) = LoopDevice::new() else { return };
    let too_large = NewDrive { size_bytes: SIZE_BYTES + (1 << 20), ..new_drive() };
    assert!(matches!(create(&device.path, &too_large), Err(OpenError::Truncated { .. })));
    // Offset 1024 is where ext4 keeps its superblock.
    let raw = std::fs::File::options().write(true).open(&device.path).unwrap();
    raw.write_all_at(&[1; 512], 1024).unwrap();
    assert!(
        matches!(create(&device.path, &new_drive()), Err(OpenError::NotEmpty { .. })),
        "a filesystem is not written over"
    );
    raw.write_all_at(&[0; 512], 1024).unwrap();
    let made = create(&device.path, &NewDrive { size_bytes: 0, ..new_drive() }).unwrap();
    assert_eq!(made.layout.device_bytes(), SIZE_BYTES, "the device's own");
    assert!(matches!(create(&device.path, &new_drive()), Err(OpenError::Exists { .. })), "a drive is not written over");
    let mut chunks = 0;
    for engine in [IoEngine::Threads, IoEngine::Auto] {
        let (drive, report) = device.open(engine).unwrap();
        assert_eq!(report, RecoveryReport { chunks, ..RecoveryReport::default() });
        let refusal = device.open(engine).err().expect("it is in use").to_string();
        assert!(refusal.contains(&format!("in use by process {}", std::process::id())), "{refusal}");
        for n in chunks..chunks + 12 {
            drive.put(chunk(key(n), 5, 1 + n as usize * 2)).await.unwrap();
        }
        chunks += 12;
        for n in 0..chunks {
            expect(&drive, &chunk(key(n), 5, 1 + n as usize * 2)).await;
        }
        drive.shutdown().await.unwrap();
    }
    assert_eq!(inspect(&device.path).unwrap().starts, 2);
    // Erase the first superblock copy, as partitioning the disk would.
    let file = File::options().write(true).open(&device.path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 4096], SUPERBLOCK_OFFSETS[0]).unwrap();
    drop(file);
    let (_, report) = device.open(IoEngine::Auto).unwrap();
    assert_eq!(report, RecoveryReport { chunks, ..RecoveryReport::default() });
}

#[test]
fn a_new_encrypted_volume_is_used_unless_it_has_a_header() {
    let Some(device) = LoopDevice::new() else { return };
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    let noise: Vec<u8> = std::iter::repeat_with(next).take(SIZE_BYTES as usize).collect();
    let raw = File::options().write(true).open(&device.path).unwrap();
    raw.write_all_at(&noise, 0).unwrap();
    let whole = NewDrive { size_bytes: 0, ..new_drive() };
    let padded = |magic: &[u8]| [magic, &[0; 40]].concat();
    // LUKS, ext4, a partition table, and a member of an array with metadata 1.0.
    let array = (SIZE_BYTES - 8192, padded(b"\xfc\x4e\x2b\xa9"));
    for (at, header) in [(0, padded(b"LUKS\xba\xbe")), (1080, padded(b"\x53\xef")), (510, vec![0x55, 0xaa]), array] {
        raw.write_all_at(&header, at).unwrap();
        let refusal = create(&device.path, &whole).unwrap_err().to_string();
        assert!(refusal.contains("is not empty") && refusal.contains("first MiB"), "{at}: {refusal}");
        raw.write_all_at(&noise[at as usize..][..header.len()], at).unwrap();
    }
    raw.sync_all().unwrap();
    create(&device.path, &whole).unwrap();
    assert_eq!(device.open(IoEngine::Auto).unwrap().1, RecoveryReport::default());
}

/// `mkfs` and `mount` claim a device with `O_EXCL`. udev holds a shared lock on it while it probes.
#[tokio::test]
async fn open_drive_is_claimed_and_udev_does_not_keep_it_from_opening() {
    let Some(device) = LoopDevice::new() else { return };
    let probing = File::open(&device.path).unwrap();
    probing.lock_shared().unwrap();
    create(&device.path, &NewDrive { size_bytes: 0, ..new_drive() }).unwrap();
    let (drive, _) = device.open(IoEngine::Auto).unwrap();
    let claim = || File::options().read(true).custom_flags(libc::O_EXCL).open(&device.path);
    assert_eq!(claim().unwrap_err().raw_os_error(), Some(libc::EBUSY));
    drive.shutdown().await.unwrap();
    let _claimed = claim().unwrap();
    let refusal = device.open(IoEngine::Auto).err().expect("another program has claimed it").to_string();
    assert!(refusal.contains("in use"), "{refusal}");
}

#[tokio::test]
async fn trim_returns_free_segments_to_the_device_and_keeps_the_other_chunks() {
    let Some(device) = LoopDevice::new() else { return };
    create(&device.path, &NewDrive { size_bytes: 0, ..new_drive() }).unwrap();
    let (drive, _) = device.open(IoEngine::Auto).unwrap();
    drive.trim().unwrap();
    for n in 0..24 {
        drive.put(chunk(key(n), 5, 60)).await.unwrap();
    }
    let stored_bytes = || std::os::unix::fs::MetadataExt::blocks(&device._file.as_file().metadata().unwrap()) * 512;
    let (before, began) = (stored_bytes(), std::time::Instant::now());
    drive.delete((0..18).map(key).collect()).await.unwrap();
    while stored_bytes() > before - (2 << 20) {
        assert!(began.elapsed().as_secs() < 60, "{} of {before} bytes are left", stored_bytes());
        // Nothing announces a discard.
        thread::sleep(Duration::from_millis(20));
    }
    drive.shutdown().await.unwrap();
    let (drive, report) = device.open(IoEngine::Auto).unwrap();
    assert_eq!(report, RecoveryReport { chunks: 6, ..RecoveryReport::default() });
    for n in 18..24 {
        expect(&drive, &chunk(key(n), 5, 60)).await;
    }
}
