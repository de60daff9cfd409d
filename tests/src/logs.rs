//! Log checking: a test fails on any ERROR or WARN line that it does not expect.
//!
//! A [`crate::Lab`] scans our daemons' logs when it ends. A test that provokes such a line declares it beforehand with
//! [`crate::Lab::expect_logged`]. The scanner recognizes `tracing`'s plain and JSON formats and panics, and treats all
//! other lines as continuations.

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

/// Returns the ERROR, WARN and panic lines of the logs in `dir` whose path contains one of `programs`, except lines
/// that match one of the `expected` patterns.
pub fn unexpected(dir: &Path, programs: &[&str], expected: &[&str]) -> Result<Vec<LogLine>, LabError> {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .context(|| format!("list {}", dir.display()))?
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| programs.iter().any(|name| path.to_string_lossy().contains(name)))
        .collect();
    files.sort();
    let mut found = Vec::new();
    for file in files {
        let bytes = std::fs::read(&file).context(|| format!("read {}", file.display()))?;
        let text = String::from_utf8_lossy(&bytes).into_owned();
        found.extend(in_text(&text, expected).into_iter().map(|(line, text)| LogLine {
            file: file.clone(),
            line,
            text,
        }));
    }
    Ok(found)
}

/// Daemons whose logs are checked when a lab ends.
const DAEMONS: [&str; 3] = ["forebayd", "forebay-client", "forebay-stagerd"];

/// Patterns of the log lines that a test allows. `None` allows every line.
#[derive(Debug)]
pub struct Expected(Mutex<Option<Vec<String>>>);

impl Default for Expected {
    /// Allows no errors or warnings.
    fn default() -> Self {
        Expected(Mutex::new(Some(Vec::new())))
    }
}

impl Expected {
    /// Allows lines that contain one of these patterns, in which `*` is a wildcard.
    pub fn add(&self, texts: &[&str]) {
        if let Some(expected) = self.0.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            expected.extend(texts.iter().map(|&text| text.to_owned()));
        }
    }

    /// Allows every line.
    pub fn add_everything(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns the unexpected lines of the daemons' logs in `dir`, or an empty string if there are none.
    pub fn complaints(&self, dir: &Path) -> Result<String, LabError> {
        let expected = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(expected) = expected else { return Ok(String::new()) };
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        let found = unexpected(dir, &DAEMONS, &expected)?;
        let name = |line: &LogLine| line.file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(found.iter().map(|line| format!("{}:{}: {}\n", name(line), line.line, line.text)).collect())
    }
}

fn in_text(text: &str, expected: &[&str]) -> Vec<(usize, String)> {
    let lines = text.lines().zip(1..).map(|(line, number)| (number, plain(line)));
    lines.filter(|(_, line)| needs_attention(line) && !expected.iter().any(|text| holds(line, text))).collect()
}

/// Whether a line contains a pattern, in which `*` is a wildcard.
fn holds(line: &str, text: &str) -> bool {
    let mut rest = Some(line);
    for part in text.split('*') {
        rest = rest.and_then(|rest| rest.find(part).map(|at| &rest[at + part.len()..]));
    }
    rest.is_some()
}

fn needs_attention(line: &str) -> bool {
    // `tracing` writes the level as the second word, after the time; without a time it is the first.
    let level = line.split_whitespace().take(2).any(|word| word == "ERROR" || word == "WARN");
    level
        || line.contains("\"level\":\"ERROR\"")
        || line.contains("\"level\":\"WARN\"")
        || (line.starts_with("thread '") && line.contains("panicked at"))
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
