use forebay_types::{InodeId, Timestamp};

use super::*;

#[test]
fn keys_of_file_and_directory_exports() {
    let dir = Keys::new(FileKind::Directory, "out/7/");
    assert_eq!((dir.file("a/b"), dir.beside("_manifest")), ("out/7/a/b".into(), "out/7/_manifest".into()));
    assert_eq!(dir.shown("a/b"), "a/b");
    let file = Keys::new(FileKind::Regular, "out/7/m.json");
    assert_eq!((file.file(""), file.beside("_manifest")), ("out/7/m.json".into(), "out/7/_manifest".into()));
    assert_eq!(file.shown(""), "m.json");
    assert_eq!(Keys::new(FileKind::Directory, "").file("a"), "a");
}

#[test]
fn may_read_uses_the_first_matching_class() {
    let time = Timestamp::default();
    let attr = |mode| Attr {
        ino: InodeId(1024),
        kind: FileKind::Regular,
        mode,
        nlink: 1,
        uid: 10,
        gid: 20,
        size: 0,
        allocated_bytes: 0,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        rdev: 0,
        generation: 0,
        version: 1,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    };
    let user = |uid, gid, groups: &[u32]| TierUser { uid, gid, groups: groups.to_vec() };
    assert!(may_read(&attr(0), None) && may_read(&attr(0), Some(&user(0, 0, &[]))));
    assert!(may_read(&attr(0o400), Some(&user(10, 1, &[]))) && !may_read(&attr(0o044), Some(&user(10, 1, &[]))));
    assert!(may_read(&attr(0o040), Some(&user(1, 1, &[20]))) && !may_read(&attr(0o404), Some(&user(1, 20, &[]))));
    assert!(may_read(&attr(0o004), Some(&user(1, 1, &[]))) && !may_read(&attr(0o440), Some(&user(1, 1, &[]))));
}

#[test]
fn digest_does_not_depend_on_chunking() {
    let (mut one, mut two) = (Digest::default(), Digest::default());
    one.update(b"abc");
    two.update(b"a");
    two.update(b"bc");
    assert_eq!(one.text(), two.text());
    assert_eq!(Digest::default().text(), "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262");
}

#[test]
fn a_file_sent_to_a_directory_lands_in_it() {
    let key = |prefix, suffix| {
        let keys = Keys::for_output(FileKind::Regular, "m.pt", prefix, suffix);
        [keys.file(""), keys.beside("_m")]
    };
    assert_eq!(key("res/7/", ""), ["res/7/m.pt", "res/7/_m"]);
    assert_eq!(key("", ""), ["m.pt", "_m"]);
    assert_eq!(key("res/best.pt", ""), ["res/best.pt", "res/_m"]);
    assert_eq!(key("res.attempt-0/", ".job-8"), ["res.attempt-0.job-8/m.pt", "res.attempt-0.job-8/_m"]);
    assert_eq!(Keys::for_output(FileKind::Directory, "results", "res/", "").file("a"), "res/a");
}

#[test]
fn a_name_that_is_taken_gets_the_tag() {
    let names: Vec<_> = suffixes("job-7").iter().take(3).map(|suffix| with_suffix("_m.json", suffix)).collect();
    assert_eq!(names, ["_m.json", "_m.job-7.json", "_m.job-7.2.json"]);
    assert_eq!(with_suffix("DONE", ".job-7"), "DONE.job-7");
    assert_eq!(suffixes(""), [""]);
}

#[test]
fn results_with_reserved_names_are_renamed_uniquely() {
    let moved = |path| set_aside(path, ["_m.json", "DONE"]);
    assert_eq!(moved("_m.json"), "_m.json.earlier");
    assert_eq!(moved("_m.json.earlier"), "_m.json.earlier.earlier");
    assert_eq!(moved("DONE/a"), "DONE.earlier/a");
    for kept in ["", "sub/DONE", "DONE.txt", "a.earlier"] {
        assert_eq!(moved(kept), kept);
    }
    assert_eq!(set_aside(".earlier", ["", ""]), ".earlier");
}
