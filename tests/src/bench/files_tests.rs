use super::*;

#[test]
fn both_threads_run_and_either_may_fail() {
    let ran = std::sync::atomic::AtomicU32::new(0);
    let work = |thread: u32| {
        ran.fetch_add(1 << (4 * thread), std::sync::atomic::Ordering::Relaxed);
        if thread == 1 { Err(std::io::Error::other("no")) } else { Ok(()) }
    };
    assert_eq!(both(work).expect_err("one has failed").to_string(), "no");
    assert_eq!(ran.into_inner(), 0x11);
}

#[test]
fn read_checks_the_file_size() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("f");
    fs::write(&file, [7; 100]).unwrap();
    assert_eq!(read(&file, 100).unwrap(), [7; 100]);
    assert!(read(&file, 99).unwrap_err().to_string().contains("more bytes than 99"));
    assert!(read(&file, 101).unwrap_err().to_string().contains("fewer bytes than 101"));
}
