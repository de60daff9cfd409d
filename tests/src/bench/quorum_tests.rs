use super::*;

#[test]
fn measure_reports_a_rate_and_removes_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("log");
    let found = measure(&folder).unwrap();
    assert!(found[0].value > 1.0, "{found:?}");
    assert!(!folder.exists());
}

#[test]
fn error_names_the_unwritable_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let error = measure(&file.join("log")).unwrap_err();
    assert!(error.to_string().contains("file/log"), "{error}");
}
