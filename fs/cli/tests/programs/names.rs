//! `forebay` is the program under whose name it was started.

use std::os::unix::fs::symlink;
use std::process::Command;

const FOREBAY: &str = env!("CARGO_BIN_EXE_forebay");

/// Returns the name that the program gives itself.
fn answers_as(command: &mut Command) -> String {
    let output = command.arg("--version").output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().split(' ').next().unwrap().to_owned()
}

#[test]
fn a_link_is_the_program_of_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let daemons = ["forebayd", "forebay-client", "forebay-stagerd", "forebay-s3", "forebay-csi"];
    let others = [
        ("forebayd.new", "forebayd"),
        ("mount.forebay", "forebay-client"),
        ("mount.fuseblk.forebay", "forebay-client"),
        ("fb", "forebay"),
    ];
    for (name, program) in daemons.map(|name| (name, name)).into_iter().chain(others) {
        symlink(FOREBAY, dir.path().join(name)).unwrap();
        assert_eq!(answers_as(&mut Command::new(dir.path().join(name))), program);
    }
}

#[test]
fn a_restart_finds_the_client_under_any_name() {
    assert_eq!(answers_as(Command::new(FOREBAY).arg("--check-restart=1")), "forebay-client");
    assert_eq!(answers_as(Command::new(FOREBAY).env("FOREBAY_HANDOVER", "{}")), "forebay-client");
}

#[test]
fn a_stand_in_without_forebay_says_what_is_missing() {
    // A link, because executing a file that another test's child still has open for writing would fail.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    std::fs::hard_link(env!("CARGO_BIN_EXE_forebayd"), dir.path().join("forebayd")).unwrap();
    let output = Command::new(dir.path().join("forebayd")).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("'forebay', which must be in the same directory"));
}
