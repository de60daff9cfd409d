//! The command line as the frontend of operations: progress, confirmations and the text of events.

use std::io::IsTerminal;

use anyhow::Context;
use forebay_admin::operations::Frontend;
use forebay_program::console;
use indicatif::{ProgressBar, ProgressStyle};

/// This process's arguments and terminal.
pub struct Terminal {
    /// Whether `--json` was given, which hides progress.
    pub json: bool,
}

impl Frontend for Terminal {
    fn command(&self) -> String {
        describe(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()))
    }

    fn acts_for(&self) -> Option<String> {
        std::env::var("FOREBAY_ACTOR").ok()
    }

    fn progress_bar(&self) -> ProgressBar {
        if self.json {
            return ProgressBar::hidden();
        }
        let style = ProgressStyle::with_template("{wide_bar} {bytes}/{total_bytes} {msg}");
        let bar = ProgressBar::new(0);
        if let Ok(style) = style {
            bar.set_style(style);
        }
        bar
    }

    fn notice(&self, text: &str) {
        if !self.json {
            console::message(format_args!("{text}"));
        }
    }

    fn confirm(&self, warning: &str, filesystem: &str) -> anyhow::Result<bool> {
        confirm(warning, "filesystem", filesystem)
    }
}

/// Shows `warning` on a terminal, and returns whether the user then types the name of the filesystem or cluster.
pub fn confirm(warning: &str, what: &str, name: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    console::message(format_args!("{warning} Type the {what}'s name to confirm:"));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context("cannot read the confirmation")?;
    Ok(answer.trim() == name)
}

/// Formats a command line without its global flags. A URL that could hold a password or a signature is hidden.
fn describe(mut words: impl Iterator<Item = String>) -> String {
    let mut text = String::new();
    while let Some(word) = words.next() {
        match word.split('=').next() {
            Some("--hosts" | "--key" | "--site") if !word.contains('=') => drop(words.next()),
            Some("--hosts" | "--key" | "--site" | "--json" | "--") => {}
            _ if word.contains("://") && word.contains(['@', '?']) => text += " (hidden)",
            _ if word.is_empty() || word.contains(char::is_whitespace) => text += &format!(" {word:?}"),
            _ => text += &format!(" {word}"),
        }
    }
    text.trim_start().to_owned()
}

#[cfg(test)]
#[path = "terminal_tests.rs"]
mod tests;
