//! Reports a test, or a part of one, that cannot run on this machine.
//!
//! Rust's test harness counts such a test as passed. So the test appends a line to the file that `FOREBAY_SKIP_LOG`
//! names, and `tests/run` lists those lines. In CI it fails unless `tests/expected-skips` has the requirement.
#![forbid(unsafe_code)]

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;
use std::panic::Location;

/// Reports that the calling test leaves out a check. `requirement` is one word for what the machine lacks.
#[track_caller]
pub fn skipped(requirement: &str, reason: impl Display) {
    let thread = std::thread::current();
    let (test, file) = (thread.name().unwrap_or("a test"), Location::caller().file());
    let line = format!("{requirement}: {test} ({file}): {reason}").replace('\n', " ") + "\n";
    eprint!("NOT TESTED: {line}");
    if let Some(path) = std::env::var_os("FOREBAY_SKIP_LOG") {
        let log = OpenOptions::new().append(true).open(&path);
        // One write, so that the lines of concurrent tests do not mix.
        let written = log.and_then(|mut log| log.write_all(line.as_bytes()));
        written.unwrap_or_else(|error| panic!("cannot append to FOREBAY_SKIP_LOG, {}: {error}", path.display()));
    }
}

/// Calls [`skipped`] with a formatted reason, and returns from the test.
#[macro_export]
macro_rules! skip {
    ($requirement:literal, $($reason:tt)+) => {
        return $crate::skipped($requirement, format_args!($($reason)+))
    };
}
