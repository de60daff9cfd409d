use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use super::*;

fn owners() -> [u32; 2] {
    [0, nix::unistd::geteuid().as_raw()]
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// A directory `name` with a file that has the library's name.
fn install(root: &Path, name: &str) -> PathBuf {
    let directory = root.canonicalize().unwrap().join(name);
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join(LIBRARY), "not a library").unwrap();
    for (path, mode) in [(root, 0o755), (&directory, 0o755), (&directory.join(LIBRARY), 0o644)] {
        chmod(path, mode);
    }
    directory
}

fn blamed(directory: &Path, owners: &[u32]) -> PathBuf {
    match find(&[directory.to_owned()], owners) {
        Err(VerbsError::Untrusted { path, .. }) => path,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn the_first_directory_that_has_the_library_wins() {
    let root = tempfile::tempdir().unwrap();
    let directories = [root.path().join("empty"), install(root.path(), "a"), install(root.path(), "b")];
    assert_eq!(find(&directories, &owners()).unwrap(), directories[1].join(LIBRARY));
    let missing = find(&directories[..1], &owners()).unwrap_err().to_string();
    assert!(missing.contains(LIBRARY) && missing.contains("empty"), "{missing}");
}

#[test]
fn a_library_that_others_can_replace_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let directory = install(root.path(), "lib");
    let above = directory.parent().unwrap();
    let file = directory.join(LIBRARY);
    for (path, mode) in [(&*file, 0o664), (&*file, 0o646), (&directory, 0o775), (&directory, 0o1777), (above, 0o777)] {
        chmod(path, mode);
        assert_eq!(blamed(&directory, &owners()), path, "mode {mode:o}");
        chmod(path, 0o755);
    }
    assert_eq!(blamed(&directory, &[owners()[1] + 1]), file, "the owner is not trusted");
    chmod(above, 0o1777);
    assert_eq!(find(&[directory], &owners()).unwrap(), file);
}

#[test]
fn both_ends_of_a_symbolic_link_are_checked() {
    let root = tempfile::tempdir().unwrap();
    let (linking, real) = (install(root.path(), "linking"), install(root.path(), "real"));
    fs::remove_file(linking.join(LIBRARY)).unwrap();
    symlink(real.join(LIBRARY), linking.join(LIBRARY)).unwrap();
    for directory in [&linking, &real] {
        chmod(directory, 0o777);
        assert_eq!(&blamed(&linking, &owners()), directory);
        chmod(directory, 0o755);
    }
}

#[test]
fn a_damaged_library_and_one_of_another_version_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let library = install(root.path(), "lib").join(LIBRARY);
    assert!(matches!(open(&library), Err(VerbsError::Load { .. })));
    let source = root.path().join("other.c");
    fs::write(&source, "static const unsigned v = 999; const void *forebay_verbs_table(void) { return &v; }").unwrap();
    assert!(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).status().unwrap().success());
    assert!(matches!(open(&library), Err(VerbsError::Version { theirs: 999, .. })));
}
