use super::*;

#[test]
fn file_is_allocated_and_unlinked() {
    let dir = tempfile::tempdir().unwrap();
    let file = make(dir.path(), 1 << 20).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 1 << 20);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn missing_or_full_directory_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let missing = make(&dir.path().join("none"), 1 << 20).unwrap_err();
    assert!(missing.to_string().contains("/none") && missing.to_string().contains("cache="), "{missing}");
    let full = make(dir.path(), 1 << 60).unwrap_err();
    assert!(full.to_string().contains("cache_size="), "{full}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
