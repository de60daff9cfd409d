use std::collections::BTreeSet;

use super::*;

#[test]
fn files_are_small_and_differ() {
    let all: Vec<Vec<u8>> = (0..50).map(content).collect();
    assert!(all.iter().all(|bytes| (50 << 10..=150 << 10).contains(&bytes.len())));
    assert_eq!(all.iter().map(|bytes| &bytes[..8]).collect::<BTreeSet<_>>().len(), all.len());
}

#[test]
fn each_file_is_visited_once_and_wrong_data_fails() {
    let dir = tempfile::tempdir().unwrap();
    let seen = std::sync::Mutex::new(BTreeSet::new());
    each(dir.path(), 1000, |number, _| {
        assert!(seen.lock().unwrap().insert(number));
        Ok(())
    })
    .unwrap();
    assert_eq!(seen.into_inner().unwrap().len(), 1000);
    let file = dir.path().join("f");
    let mut written = content(7);
    fs::write(&file, &written).unwrap();
    check(7, &file).unwrap();
    written[0] ^= 1;
    fs::write(&file, &written).unwrap();
    assert!(check(7, &file).unwrap_err().to_string().contains("differs from the data written"));
}
