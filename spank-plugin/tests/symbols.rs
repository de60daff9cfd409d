//! The built plugin exports what SPANK needs and nothing more.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Builds the shared library and returns its path. Cargo does not build it for the tests of a cdylib-only crate.
fn library() -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let built = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--profile", "plugin", "-p", "forebay-spank-plugin", "--target-dir"])
        .arg(target)
        .current_dir(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this"))
        .status()
        .unwrap();
    assert!(built.success());
    target.join("plugin/libspank_forebay.so")
}

#[test]
fn exports_what_spank_needs_and_nothing_more() {
    let output = Command::new("nm").args(["-D", "--defined-only"]).arg(library()).output().expect("nm of binutils");
    let text = String::from_utf8(output.stdout).unwrap();
    let mut symbols: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
    symbols.sort_unstable();
    let expected: &[&str] = if cfg!(slurm_headers) {
        &[
            "plugin_name",
            "plugin_type",
            "plugin_version",
            "slurm_spank_init",
            "slurm_spank_init_failure_mode",
            "slurm_spank_init_post_opt",
            "slurm_spank_task_init",
            "slurm_spank_task_init_privileged",
            "spank_plugin_version",
        ]
    } else {
        &[]
    };
    assert_eq!(symbols, expected);
}
