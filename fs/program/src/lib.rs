//! What every program does at its start: it names its build, checks the processor, and writes its manuals on request.
//! [`console`] prints for all programs, [`input`] reads the files that users name, and [`draft`] replaces files.
#![forbid(unsafe_code)]

pub mod console;
pub mod draft;
pub mod input;
mod manuals;
pub mod open_files;
pub mod panics;
pub mod processor;
pub mod service;

use std::ffi::CString;
use std::io::Write;
use std::path::PathBuf;
use std::sync::LazyLock;

pub use manuals::write_manuals_if_requested;

/// The commit that this build was made from, or `unknown`.
pub const COMMIT: &str = env!("FOREBAY_BUILT_COMMIT");

/// Returns the text of `--version` after the program's name: the release, the commit and the protocol versions.
pub fn version() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let release = env!("CARGO_PKG_VERSION");
        let (oldest, newest) = (forebay_wire::compat::OLDEST_VERSION, forebay_wire::VERSION);
        format!("{release} (commit {COMMIT}, protocol {oldest} to {newest})")
    });
    &TEXT
}

/// Returns the name under which this program was started, without its directory.
pub fn name() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Makes `ps` show [`name`] instead of the name of the executed file. Call it from the main thread.
pub fn show_name() {
    // An argument has no NUL, and the kernel shortens a long name.
    let _ = CString::new(name()).map(|name| nix::sys::prctl::set_name(&name));
}

/// For a program without an argument parser: prints the version and exits if the first argument is `--version`.
pub fn print_version_if_requested(program: &str) {
    if std::env::args_os().nth(1).is_some_and(|first| first == "--version") {
        let printed = writeln!(std::io::stdout(), "{program} {}", version());
        std::process::exit(i32::from(printed.is_err()));
    }
}
