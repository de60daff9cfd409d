use forebay_types::{InodeId, Timestamp};

use super::*;

fn attr(kind: FileKind, size: u64) -> Attr {
    let time = Timestamp::default();
    Attr {
        ino: InodeId(1024),
        kind,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        size,
        allocated_bytes: size,
        cold_bytes: size,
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
    }
}

#[test]
fn directories_get_execute_where_files_have_read() {
    for (file, directory) in [(0o640, 0o750), (0o444, 0o555), (0o600, 0o700), (0o4755, 0o755), (0o200, 0o200)] {
        assert_eq!(directory_mode(file), directory, "{file:o}");
    }
}

#[test]
fn selection_applies_includes_and_excludes() {
    let selection = |include: &[&str], exclude: &[&str]| {
        let own = |list: &[&str]| list.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
        Selection::parse(&own(include), &own(exclude))
    };
    let all = selection(&[], &["*.tmp"]).unwrap();
    assert!(all.takes("a/b") && !all.takes("a/b.tmp"));
    let some = selection(&["a/**", "*.txt"], &["a/secret/"]).unwrap();
    assert!(some.takes("a/b") && some.takes("x/y.txt") && !some.takes("x/y") && !some.takes("a/secret/b"));
    assert!(matches!(selection(&["["], &[]), Err(TierError::Invalid { .. })));
    assert!(matches!(selection(&["x"; 65], &[]), Err(TierError::Invalid { .. })));
}

#[test]
fn existing_distinguishes_the_same_object_from_others() {
    let tier = TierId(3);
    let wanted = (tier, "k", "e", 10);
    let file = attr(FileKind::Regular, 10);
    let cold = |key: &str, etag: &str| extents(tier, key, etag, 10);
    let origin = |etag: &str| Origin { tier, key: "k".into(), etag: etag.into(), size: 10, blake3: None, version: 4 };
    assert_eq!(existing(&file, &cold("k", "e"), None, wanted), Existing::Same);
    assert_eq!(existing(&file, &cold("k", "f"), None, wanted), Existing::Changed("f".into()));
    assert_eq!(existing(&file, &cold("other", "e"), None, wanted), Existing::Foreign);
    assert_eq!(existing(&file, &[], Some(&origin("e")), wanted), Existing::Same);
    assert_eq!(existing(&file, &[], Some(&origin("f")), wanted), Existing::Changed("f".into()));
    assert_eq!(existing(&file, &[], None, wanted), Existing::Foreign);
    assert_eq!(existing(&attr(FileKind::Directory, 0), &[], None, wanted), Existing::Directory);
    assert_eq!(existing(&attr(FileKind::Symlink, 3), &[], None, wanted), Existing::Foreign);
    assert_eq!(existing(&attr(FileKind::Regular, 0), &[], None, (tier, "k", "e", 0)), Existing::Same);
    assert!(extents(tier, "k", "e", 0).is_empty());
}

#[test]
fn source_modes_are_limited_by_the_mode_of_the_import() {
    let staged = [None, Some(0o6777), Some(0o644), Some(0o600), Some(0o011)].map(|source| file_mode(0o550, source));
    assert_eq!(staged, [0o550, 0o550, 0o440, 0o400, 0o410]);
    assert_eq!([0o4755, 0o666, 0o600].map(|source| file_mode(0o644, Some(source))), [0o755, 0o644, 0o600]);
    assert_eq!([0o3777, 0o700, 0].map(|source| restored_directory_mode(0o550, source)), [0o550, 0o500, 0o500]);
}

#[test]
fn directories_follow_the_patterns() {
    let selection = Selection::parse(&["train/".into()], &["train/tmp/".into()]).unwrap();
    assert!(selection.enters("") && selection.enters("train/cat") && selection.takes_directory("train/cat"));
    for path in ["val", "train/tmp"] {
        assert!(!selection.enters(path) && !selection.takes_directory(path), "{path}");
    }
}
