//! Log checking: a test fails on any panic, and on any ERROR or WARN line that it does not expect.
//!
//! A [`crate::Lab`] scans its logs when it ends. A test that provokes an error or a warning declares it beforehand with
//! [`crate::Lab::expect_logged`]; [`provoked`] has the lines of common faults. The scanner recognizes `tracing`'s plain
//! and JSON formats and panics, and treats all other lines as continuations.

pub mod provoked;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::error::{Context, LabError};

/// An ERROR, WARN or panic line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The log file.
    pub file: PathBuf,
    /// Line number, from 1.
    pub line: usize,
    /// The line without colours.
    pub text: String,
}

/// Returns the panics in all logs in `dir`, and the ERROR and WARN lines in those whose name contains one of `programs`.
/// The `expected` patterns excuse errors and warnings. Nothing excuses a panic, unless a test has injected it.
pub fn unexpected(dir: &Path, programs: &[&str], expected: &[&str]) -> Result<Vec<LogLine>, LabError> {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .context(|| format!("list {}", dir.display()))?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_file())
        .collect();
    files.sort();
    let mut found = Vec::new();
    for file in files {
        let bytes = std::fs::read(&file).context(|| format!("read {}", file.display()))?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let expected =
            if programs.iter().any(|program| name.contains(program)) { expected } else { provoked::ANYTHING };
        found.extend(in_text(&text, expected).into_iter().map(|(line, text)| LogLine {
            file: file.clone(),
            line,
            text,
        }));
    }
    Ok(found)
}

/// The log to which our daemons append their panics, wherever their standard error goes.
pub const PANICS: &str = "panics.log";

/// Daemons whose errors and warnings are checked when a lab ends.
const DAEMONS: [&str; 6] =
    ["forebayd", "forebay-client", "forebay-stagerd", "forebay-s3", "forebay-csi", "forebay-admin"];

/// Patterns of the errors and warnings that a test allows.
#[derive(Default, Debug)]
pub struct Expected(Mutex<Vec<String>>);

impl Expected {
    /// Allows lines that contain one of these patterns, in which `*` is a wildcard.
    pub fn add(&self, texts: &[&str]) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(texts.iter().map(|&text| text.to_owned()));
    }

    /// Returns the unexpected lines of the daemons' logs in `dir`, or an empty string if there are none.
    pub fn complaints(&self, dir: &Path) -> Result<String, LabError> {
        let expected = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        let found = unexpected(dir, &DAEMONS, &expected)?;
        let name = |line: &LogLine| line.file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(found.iter().map(|line| format!("{}:{}: {}\n", name(line), line.line, line.text)).collect())
    }
}

fn in_text(text: &str, expected: &[&str]) -> Vec<(usize, String)> {
    let lines: Vec<String> = text.lines().map(plain).collect();
    let is_unexpected = |at: usize, line: &str| {
        if line.contains(" panicked at ") {
            // Rust prints the message on the next line, and the log of panics has it on the same one.
            let message = lines.get(at + 1).filter(|_| line.ends_with(':')).map_or(line, String::as_str);
            return !message.contains("injected into ");
        }
        is_error_or_warning(line) && !expected.iter().any(|text| holds(line, text))
    };
    let found = lines.iter().enumerate().filter(|(at, line)| is_unexpected(*at, line));
    found.map(|(at, line)| (at + 1, line.clone())).collect()
}

/// Whether a line contains a pattern, in which `*` is a wildcard.
fn holds(line: &str, text: &str) -> bool {
    let mut rest = Some(line);
    for part in text.split('*') {
        rest = rest.and_then(|rest| rest.find(part).map(|at| &rest[at + part.len()..]));
    }
    rest.is_some()
}

fn is_error_or_warning(line: &str) -> bool {
    // `tracing` writes the level as the second word, after the time; without a time it is the first.
    let level = line.split_whitespace().take(2).any(|word| word == "ERROR" || word == "WARN");
    level || line.contains("\"level\":\"ERROR\"") || line.contains("\"level\":\"WARN\"")
}

/// The line without terminal colours.
fn plain(line: &str) -> String {
    let mut text = String::with_capacity(line.len());
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        text.push_str(before);
        rest = after.find('m').map_or("", |end| &after[end + 1..]);
    }
    text + rest
}

#[cfg(test)]
#[path = "logs_tests.rs"]
mod tests;
