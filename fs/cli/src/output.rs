//! Prints command results as text or JSON.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

pub use forebay_admin::operations::bytes;
use forebay_admin::operations::exit::{is_denied, is_unknown_name};
pub use forebay_program::console::table;
use forebay_program::console::{self, printable, printable_json, printable_lines};
use serde::Serialize;

/// The selected output format.
pub struct Output {
    json: bool,
    has_printed: AtomicBool,
    is_closed: AtomicBool,
    /// Why standard output cannot be written, other than a closed pipe.
    failure: OnceLock<std::io::Error>,
}

impl Output {
    pub fn new(json: bool) -> Self {
        Self { json, has_printed: false.into(), is_closed: false.into(), failure: OnceLock::new() }
    }

    /// Whether `--json` was given.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Prints a result as JSON or as text.
    pub fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) {
        if self.json {
            self.print_json(&serde_json::json!(value).to_string());
        } else {
            self.print_text(&text());
        }
    }

    /// Prints the reply of an operation as JSON, or as the text that `text` makes of it.
    pub fn show<T: Serialize>(&self, reply: T, text: impl FnOnce(&T) -> String) {
        self.print(&reply, || text(&reply));
    }

    /// Prints a result as JSON or as one line of text, in which line feeds are escaped too.
    pub fn print_line(&self, value: &impl Serialize, text: impl FnOnce() -> String) {
        self.print(value, || printable(&text()));
    }

    /// Prints the warning of a reply on standard error. With `--json` the reply has it.
    pub fn warn(&self, warning: Option<String>) {
        if let Some(warning) = warning.filter(|_| !self.json) {
            console::message(format_args!("forebay: warning: {warning}"));
        }
    }

    /// Prints a JSON value that is already encoded.
    pub fn print_json(&self, json: &str) {
        self.write(printable_json(json));
    }

    /// Prints lines of text, with other control characters escaped.
    pub fn print_text(&self, text: &str) {
        self.write(printable_lines(text.trim_end()));
    }

    fn write(&self, text: String) {
        self.has_printed.store(true, Ordering::Relaxed);
        let is_open = console::write_stdout(&(text + "\n")).unwrap_or_else(|error| {
            self.failure.get_or_init(|| error);
            false
        });
        self.is_closed.fetch_or(!is_open, Ordering::Relaxed);
    }

    /// Whether standard output takes nothing more. A command that prints repeatedly then stops.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Reports an error, and returns its exit code. With `--json`, the error is also the command's value, unless it has
    /// printed one already.
    pub fn fail(&self, error: &anyhow::Error) -> u8 {
        let (text, code) = (console::with_causes(&**error), crate::exit::code(error));
        // Only the faults of a site file take one line each.
        if matches!(error.downcast_ref(), Some(forebay_site_config::SiteError::Refused { .. })) {
            console::message_lines(&format!("forebay: {text}"));
        } else {
            console::message(format_args!("forebay: {text}"));
        }
        if self.json && !self.has_printed.load(Ordering::Relaxed) {
            let mut value = serde_json::json!({ "error": text, "exit_code": code });
            if is_unknown_name(error) {
                value["code"] = "E-NAME-UNKNOWN".into();
            } else if is_denied(error) {
                value["code"] = "E-ACCESS-DENIED".into();
            }
            self.print_json(&value.to_string());
        }
        code
    }

    /// Returns the exit code of a command that ended with `code`: 1 instead of 0 if its output was lost.
    pub fn finish(&self, code: u8) -> u8 {
        let Some(error) = self.failure.get().filter(|_| self.is_closed()) else { return code };
        console::message(format_args!("forebay: cannot write to standard output: {error}"));
        code.max(1)
    }
}

/// Joins lines, and escapes the control characters within each.
pub fn join_lines(lines: &[String]) -> String {
    lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
#[path = "output_tests.rs"]
mod tests;
