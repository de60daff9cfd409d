//! Finds the commit that `--version` names: `FOREBAY_COMMIT`, or else in a release build the checkout's `HEAD`.
//!
//! Other builds do not ask git, because each commit would then compile every program again.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=FOREBAY_COMMIT");
    let given = env::var("FOREBAY_COMMIT").ok().filter(|commit| !commit.is_empty());
    let release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = given.or_else(|| if release { head() } else { None });
    println!("cargo::rustc-env=FOREBAY_BUILT_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

/// Returns the checkout's commit, and makes Cargo run this script again when it changes.
fn head() -> Option<String> {
    // An unpacked source archive may lie inside another project's repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo reruns this script in every build while a watched file is missing.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
