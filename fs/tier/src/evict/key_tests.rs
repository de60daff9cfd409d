use super::*;

const KEY: &str = ".forebay-evicted/01010101010101010101010101010101-2/ab/7-abababababababababababababababab.1";
const LEGACY: &str = ".forebay-evicted/2/1025/3-0-00000000000000ff";

#[test]
fn a_key_names_its_cluster_filesystem_and_session() {
    let ours = directory(Uuid([1; 16]), FsId(2));
    assert_eq!(new(&ours, SessionId(7), Uuid([0xab; 16])), KEY);
    assert_eq!(writer(&ours, KEY), Some(SessionId(7)));
    assert_eq!(writer(&ours, &KEY.replace(".1", ".2")), Some(SessionId(7)));
    for other in [directory(Uuid([9; 16]), FsId(2)), directory(Uuid([1; 16]), FsId(22))] {
        assert_eq!(writer(&other, KEY), None);
    }
    let strange = [KEY.replace("/ab/", "/ac/"), KEY.replace("/7-", "/07-"), KEY.replace(".1", ".3"), format!("{KEY}~")];
    for key in strange.iter().map(String::as_str).chain([LEGACY, ""]) {
        assert_eq!(writer(&ours, key), None, "{key}");
    }
}

#[test]
fn only_new_evicted_objects_have_checksums() {
    assert!(has_checksums(KEY) && !has_checksums(LEGACY) && !has_checksums("data/part.1"));
    assert!(is_evicted(LEGACY) && !is_evicted(".forebay-evicted-by-me/x"));
    assert!(is_legacy(FsId(2), LEGACY) && !is_legacy(FsId(1), LEGACY) && !is_legacy(FsId(2), KEY));
    assert!(!is_legacy(FsId(2), ".forebay-evicted/2/1025/notes-of-mine"));
    assert_eq!(digest(KEY), digest(&format!("outer/{KEY}")));
    assert_ne!(digest(KEY), digest(LEGACY));
}

#[test]
fn a_plain_object_has_the_key_of_release_0_1_0() {
    let key = ".forebay-evicted/3/77/5-4096-0101010101010101";
    assert!(is_legacy(FsId(3), key) && !has_checksums(key));
}
