use super::*;

#[test]
fn a_key_is_split_into_its_directories_and_its_name() {
    let parts = |key| Key::parse(key).map(|key| (key.parent, key.name, key.is_directory)).unwrap();
    assert_eq!(
        [parts("a"), parts("a/b/..c"), parts("a/b/")],
        [("", "a", false), ("a/b/", "..c", false), ("a/", "b", true)]
    );
    assert_eq!((names("").count(), names("a/b/").count(), names("a/b").count()), (0, 2, 2));
}

#[test]
fn no_key_leaves_its_directory_or_names_a_file_of_the_gateway() {
    let (long_name, long_key) = ("n".repeat(256), "d/".repeat(512) + "x");
    for key in ["", "/", "/a", "a//b", "a//", "..", "a/../b", "./a", "a/.", "a\0", ".forebay-s3/x", "a/.forebay-s3-1"] {
        assert!(Key::parse(key).is_err(), "{key:?}");
    }
    assert!(Key::parse(&long_name).is_err() && Key::parse(&long_key).is_err() && Key::parse(&long_name[1..]).is_ok());
}
