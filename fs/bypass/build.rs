//! Builds `libforebay_bypass.so` beside the workspace's programs.
//!
//! A shared library without `std` needs `panic=abort`. Cargo sets that only for a whole profile, and the daemons must
//! unwind. So this script calls the compiler itself, for this crate and for `forebay-channel` without its features.
//! The library is always optimised: it runs inside other people's programs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{env, io};

const LIBRARY: &str = "libforebay_bypass.so";

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("Cargo sets {name} for build scripts"))
}

fn rustc(name: &str, kind: &str, root: &str, out_dir: &Path) -> Command {
    let mut command = Command::new(variable("RUSTC"));
    command.args([root, "--crate-name", name, "--crate-type", kind, "--edition=2024", "--cap-lints=allow"]);
    command.args(["--target", &variable("TARGET"), "--out-dir"]).arg(out_dir);
    command.args(["-Cpanic=abort", "-Copt-level=2", "-Ccodegen-units=1", "-Coverflow-checks=yes"]);
    // `pthread_cancel` unwinds through the library's `read` and `write`.
    command.arg("-Cforce-unwind-tables=yes");
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        command.arg(format!("-Clinker={linker}"));
    }
    command
}

fn run(command: &mut Command) {
    let status = command.status().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
    assert!(status.success(), "{command:?} failed");
}

/// The latest modification time of some files and folders, with everything below them.
fn last_modified(paths: &[impl AsRef<Path>]) -> io::Result<SystemTime> {
    let mut latest = SystemTime::UNIX_EPOCH;
    for path in paths.iter().map(AsRef::as_ref) {
        latest = latest.max(path.metadata()?.modified()?);
        if path.is_dir() {
            let entries: io::Result<Vec<PathBuf>> = path.read_dir()?.map(|entry| Ok(entry?.path())).collect();
            latest = latest.max(last_modified(&entries?)?);
        }
    }
    Ok(latest)
}

fn main() -> io::Result<()> {
    println!("cargo::rustc-check-cfg=cfg(shared_library)");
    let out_dir = PathBuf::from(variable("OUT_DIR"));
    run(&mut rustc("forebay_channel", "rlib", "../channel/src/lib.rs", &out_dir));

    let mut library = rustc("forebay_bypass", "cdylib", "src/lib.rs", &out_dir);
    library.args(["--cfg=shared_library", "-Clto=fat", "-Cstrip=debuginfo", "--extern"]);
    library.arg(format!("forebay_channel={}", out_dir.join("libforebay_channel.rlib").display()));
    // No start files, so the only initialiser is that of `preload/next.rs`. Before glibc 2.34, `dlsym` is in libdl.
    let soname = format!("-Wl,-soname,{LIBRARY}");
    let link = ["-nostartfiles", "-Wl,-z,defs,-z,initfirst", &soname, "-Wl,--no-as-needed", "-lc", "-l:libdl.so.2"];
    run(library.args(link.map(|argument| format!("-Clink-arg={argument}"))));

    let build = out_dir.ancestors().find(|folder| folder.ends_with("build"));
    let installed = build.expect("OUT_DIR lies below <profile folder>/build").with_file_name(LIBRARY);
    println!("cargo::rustc-env=FOREBAY_BYPASS_LIBRARY={}", installed.display());
    // Cargo runs this script again if the installed file is missing, or newer than the last start of the script.
    // `cargo build` and `cargo clippy` each have their own last start, so the file gets the time of its sources.
    let sources = ["build.rs", "src", "../channel/src"].map(Path::new);
    File::open(out_dir.join(LIBRARY))?.set_modified(last_modified(&sources)?)?;
    // A rename leaves programs alone that have the old file loaded.
    fs::rename(out_dir.join(LIBRARY), &installed)?;
    for path in sources.into_iter().chain([installed.as_path()]) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    Ok(())
}
