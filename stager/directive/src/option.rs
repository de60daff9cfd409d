//! The text of `--forebay=`: finding it in `#SBATCH` lines, and combining several values.

use crate::error::DirectiveError;
use crate::scan::{Scanned, is_command};
use crate::statement::Directives;

const OPTION: &str = "--forebay";

/// Combines the values of a repeated `--forebay=` into one text. It fails if the result is invalid, for example because
/// two values use the same name.
pub fn join_options(values: &[String]) -> Result<String, DirectiveError> {
    let mut parts = Vec::new();
    for value in values {
        // Cut off a comment, which would hide the values after it.
        let scanned = Scanned::of("", value)?;
        let last_word = scanned.statements.last().and_then(|statement| statement.words.last());
        let part = &value[..last_word.map_or(0, |word| word.end)];
        if !part.is_empty() && !parts.contains(&part) {
            parts.push(part);
        }
    }
    let joined = parts.join("; ");
    Directives::parse("", &joined).map(|_| joined)
}

/// Returns the option text that `sbatch` takes from a script's `#SBATCH --forebay=` lines; empty if there is none.
pub fn option_in_script(script: &str) -> String {
    let mut values = Vec::new();
    for line in script.split('\n').take_while(|line| !is_command(line)) {
        let mut words = sbatch_words(line.strip_prefix("#SBATCH").unwrap_or_default()).into_iter();
        while let Some(word) = words.next() {
            match word.split_once('=') {
                Some((OPTION, value)) => values.push(value.to_owned()),
                None if word == OPTION => values.extend(words.next()),
                _ => {}
            }
        }
    }
    match values.len() {
        0 | 1 => values.concat(),
        _ => join_options(&values).unwrap_or_else(|_| values.pop().unwrap_or_default()),
    }
}

/// Splits the rest of an `#SBATCH` line into words, removing quotes and backslashes and stopping at a comment.
fn sbatch_words(text: &str) -> Vec<String> {
    let (mut words, mut quote) = (vec![String::new()], None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let last = words.len() - 1;
        match (quote, c) {
            (_, '\\') => words[last].extend(chars.next()),
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') => break,
            (None, _) if c.is_ascii_whitespace() => words.push(String::new()),
            _ => words[last].push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
#[path = "option_tests.rs"]
mod tests;
