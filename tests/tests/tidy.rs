//! The source tree follows the repository rules. Each failure names the file, the line and the fix.

use std::process::Command;

use forebay_tests::paths;
use forebay_tests::tidy::{self, Finding, Tree};

fn tree() -> Tree {
    Tree::read(&paths::workspace()).expect("the workspace is a git checkout")
}

fn assert_none(found: &[Finding]) {
    let list: String = found.iter().map(|finding| format!("{finding}\n")).collect();
    assert!(found.is_empty(), "{} place(s):\n{list}", found.len());
}

#[test]
fn crate_dependencies_follow_the_layering() {
    assert_none(&tidy::arrows(&tree()));
}

#[test]
fn file_locations_and_lengths_follow_the_rules() {
    let tree = tree();
    tidy::long_files(&tree).iter().for_each(|finding| eprintln!("getting long: {finding}"));
    assert_none(&tidy::files(&tree));
}

#[test]
fn the_clients_filesystem_stays_a_front() {
    assert_none(&tidy::client(&tree()));
}

#[test]
fn names_avoid_vague_words() {
    assert_none(&tidy::names(&tree()));
}

#[test]
fn cores_are_pure_and_unsafe_code_is_confined() {
    assert_none(&tidy::purity(&tree()));
}

#[test]
fn commands_in_the_manual_exist() {
    assert_none(&tidy::readme(&tree()));
}

#[test]
fn links_in_the_manual_resolve() {
    assert_none(&tidy::links(&tree()));
}

#[test]
fn error_codes_are_documented() {
    assert_none(&tidy::error_codes(&tree()));
}

#[test]
fn licences_of_all_dependencies_fit() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--offline", "--filter-platform", "x86_64-unknown-linux-gnu"])
        .current_dir(paths::workspace())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_none(&tidy::licences(&serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON")));
}
