//! Warnings about text that is valid but probably does not do what its author meant.
//!
//! A line that is nearly a directive is a comment to Slurm and to the shell, and its author may have disabled it on
//! purpose. It is therefore neither honoured nor refused, but named. `job_submit.lua` has the same rules and messages.

use crate::error::Where;
use crate::grammar::{self, KeyKind, MAGIC, MAX_CHECKED_LINE_BYTES, MAX_CHECKED_LINES, MAX_WARNINGS};
use crate::lookalike::{Kind, Lookalike};
use crate::scan::{Scanned, Statement, Word};

const IGNORED: &str = "W-DIR-IGNORED";
const CHARACTER: &str = "W-DIR-CHARACTER";
const SPELLING_REMEDY: &str = "start the line with exactly '#FOREBAY ', or with '##' to disable it";

/// A near miss in a script or an option text.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Warning {
    /// A stable code: `W-DIR-IGNORED` or `W-DIR-CHARACTER`.
    pub code: &'static str,
    /// Line of the script, from 1; 0 in option text.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
    /// What happens, and why.
    pub text: String,
    /// What to write instead.
    pub remedy: String,
}

impl std::fmt::Display for Warning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}column {}: {}; {} ({})", Where(self.line), self.column, self.text, self.remedy, self.code)
    }
}

/// Returns the first [`MAX_WARNINGS`] near misses: ignored lines, then suspicious characters in values.
pub fn warnings(script: &str, option: &str) -> Vec<Warning> {
    let mut found = ignored_lines(script);
    if let Ok(scanned) = Scanned::of(script, option) {
        for statement in &scanned.statements {
            found.extend(statement.words.iter().filter_map(|word| odd_character(statement, word)));
            found.extend(hash_in_destination(statement));
        }
    }
    found.truncate(MAX_WARNINGS);
    found
}

/// A `#` directly after a destination is part of it, although it looks like the start of a comment.
fn hash_in_destination(statement: &Statement) -> Option<Warning> {
    let arguments = statement.words.iter().filter(|word| word.key.is_none());
    let [verb, _, destination] = arguments.take(3).collect::<Vec<_>>()[..] else { return None };
    (verb.value == "out" && !destination.quoted && destination.value.contains('#')).then(|| Warning {
        code: CHARACTER,
        line: statement.line,
        column: destination.value_column,
        text: "this destination contains '#'".into(),
        remedy: "put a space before a comment, or put the value in double quotes to keep it".into(),
    })
}

fn odd_character(statement: &Statement, word: &Word) -> Option<Warning> {
    let key = word.key.as_deref().and_then(|key| grammar::verb(&statement.words[0].value)?.key(key));
    // Typographic quotes around patterns are removed, and quoting a value shows that its visible characters are meant.
    let is_patterns = key.is_some_and(|key| key.kind == KeyKind::Patterns);
    let lookalike = word.value.chars().filter_map(Lookalike::of).find(|lookalike| match lookalike.kind {
        Kind::Invisible => true,
        Kind::Quote => !word.quoted && !is_patterns,
        Kind::Punctuation => !word.quoted,
    })?;
    let remedy = match lookalike.kind {
        Kind::Invisible => "type the value again",
        Kind::Quote | Kind::Punctuation => "type it again in ASCII, or put the value in plain double quotes to keep it",
    };
    let text = format!("this value contains {lookalike}");
    Some(Warning { code: CHARACTER, line: statement.line, column: word.value_column, text, remedy: remedy.into() })
}

fn ignored(line: u32, cause: &str, remedy: String) -> Warning {
    Warning { code: IGNORED, line, column: 1, text: format!("this directive is ignored because {cause}"), remedy }
}

fn ignored_lines(script: &str) -> Vec<Warning> {
    if script.chars().take(4).any(|c| c == '\0') {
        let text = "all directives are ignored because the script is UTF-16".to_owned();
        return vec![Warning { code: IGNORED, line: 1, column: 1, text, remedy: "save it as UTF-8".to_owned() }];
    }
    let mut found = Vec::new();
    let mut first_command = None;
    // Whether these are the leading comments of a second script, such as a here-document that is piped to sbatch.
    let mut embedded = false;
    for (number, line) in (1u32..).zip(script.as_bytes().split(|byte| *byte == b'\n')).take(MAX_CHECKED_LINES) {
        let line = &line[..line.len().min(MAX_CHECKED_LINE_BYTES)];
        let is_command = line.iter().find(|byte| !is_blank(**byte)).is_some_and(|byte| *byte != b'#');
        embedded = !is_command && (embedded || (first_command.is_some() && line.starts_with(b"#!")));
        if !embedded && let Some((cause, remedy)) = why_ignored(line, first_command) {
            found.push(ignored(number, &cause, remedy));
        }
        if is_command && first_command.is_none() {
            first_command = Some((number, line));
        }
    }
    found
}

/// Returns the cause and the remedy if `line` looks like a directive and is not read as one.
fn why_ignored(line: &[u8], first_command: Option<(u32, &[u8])>) -> Option<(String, String)> {
    if contains(line, "\r#FOREBAY") {
        return Some(("it follows a carriage return".into(), "save the script with Unix line endings".into()));
    }
    let start = Start::of(line);
    let exact = start.indent.is_empty() && start.has_hash && start.gap.is_empty();
    let is_read = exact && first_command.is_none() && (start.word == "SBATCH" || line.starts_with(MAGIC.as_bytes()));
    if is_read || !(start.is_sbatch_option() || start.is_directive()) {
        return None;
    }
    let cause = match first_command {
        _ if !start.has_hash => "the line does not start with '#'".to_owned(),
        Some((number, command)) => return Some(after_command(number, command)),
        None if !start.indent.is_empty() => format!("the line starts with {}", describe(start.indent)),
        None if !start.gap.is_empty() => format!("'#' is followed by {}", describe(start.gap)),
        None => format!("it is spelled '#{}'", start.word),
    };
    let remedy = if start.word == "SBATCH" { "start the line with exactly '#SBATCH '" } else { SPELLING_REMEDY };
    Some((cause, remedy.to_owned()))
}

fn after_command(number: u32, command: &[u8]) -> (String, String) {
    let (filler, rest) = split_while(command, is_filler);
    if rest.first().is_some_and(|byte| *byte != b'#') {
        return (format!("it follows the first command, on line {number}"), format!("move it above line {number}"));
    }
    let cause = format!("line {number} starts with {}, and so counts as the first command", describe(filler));
    (cause, "remove that character".to_owned())
}

/// The start of a line, split as if it were a directive.
struct Start<'a> {
    indent: &'a [u8],
    has_hash: bool,
    /// Filler between `#` and the word.
    gap: &'a [u8],
    word: &'a str,
    rest: &'a [u8],
}

impl<'a> Start<'a> {
    fn of(line: &'a [u8]) -> Self {
        let (indent, rest) = split_while(line, is_filler);
        let after_hash = rest.strip_prefix(b"#");
        let (gap, rest) = split_while(after_hash.unwrap_or(rest), is_filler);
        let (word, rest) = split_letters(rest);
        Self { indent, has_hash: after_hash.is_some(), gap, word, rest }
    }

    fn is_sbatch_option(&self) -> bool {
        let has_option = || contains(self.rest, "--forebay=") || contains(self.rest, "--forebay ");
        self.has_hash && self.gap.is_empty() && self.word == "SBATCH" && has_option()
    }

    /// Whether a statement follows `FOREBAY`, in any letter case and with at most one typing error. Prose such as
    /// `# Forebay scratch is fast` is not a statement.
    fn is_directive(&self) -> bool {
        let (separator, rest) = split_while(self.rest, |byte| is_filler(byte) || byte == b':');
        let (verb, tail) = split_letters(rest);
        if separator.is_empty() || verb.is_empty() || !(6..=8).contains(&self.word.len()) {
            return false;
        }
        let is_verb = grammar::verb(&verb.to_ascii_lowercase()).is_some();
        let is_magic = self.has_hash && self.gap.is_empty() && self.word == &MAGIC[1..];
        let is_statement = match contains(tail, "=") || contains(tail, "://") {
            true => is_verb || is_magic,
            false => is_verb && split_while(tail, is_filler).1.first().is_none_or(|byte| *byte == b'#'),
        };
        let letters: Vec<char> = self.word.to_ascii_lowercase().chars().collect();
        is_statement && grammar::edit_distance(&letters, "forebay") <= 1
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | 0x0b | 0x0c)
}

/// Whether a byte is white space or part of a character that is not ASCII, in any encoding.
fn is_filler(byte: u8) -> bool {
    is_blank(byte) || !byte.is_ascii()
}

/// Names the first character of `filler` that is not ASCII, or else the white space.
fn describe(filler: &[u8]) -> String {
    let Some(first) = String::from_utf8_lossy(filler).chars().find(|c| !c.is_ascii()) else {
        return "white space".to_owned();
    };
    Lookalike::of(first).map_or_else(|| "a character that is not ASCII".to_owned(), Lookalike::to_string)
}

fn split_while(bytes: &[u8], test: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    bytes.split_at(bytes.iter().position(|byte| !test(*byte)).unwrap_or(bytes.len()))
}

fn split_letters(bytes: &[u8]) -> (&str, &[u8]) {
    let (letters, rest) = split_while(bytes, |byte| byte.is_ascii_alphabetic());
    (std::str::from_utf8(letters).unwrap_or_default(), rest)
}

fn contains(bytes: &[u8], part: &str) -> bool {
    bytes.windows(part.len()).any(|window| window == part.as_bytes())
}

#[cfg(test)]
#[path = "warning_tests.rs"]
mod tests;
