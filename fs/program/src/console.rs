//! Prints to standard output and standard error. Control characters are escaped, so that a user's text cannot add lines
//! or drive the terminal, and a closed pipe never causes a panic, as it does in `println!`.

use std::error::Error;
use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

/// Escapes all control characters, as in `\n` and `\u{1b}`. Applying it twice changes nothing more.
pub fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() { out.extend(c.escape_default()) } else { out.push(c) }
    }
    out
}

/// Escapes all control characters except line feeds.
pub fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Escapes the control characters that JSON allows in strings: DEL and the C1 range. The value stays the same.
pub fn printable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '\u{7f}'..='\u{9f}' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => out.push(c),
        }
    }
    out
}

/// Joins an error and its causes with colons. Omits a cause that the message before it already includes.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let (mut previous, mut next) = (text.clone(), error.source());
    while let Some(cause) = next {
        let message = cause.to_string();
        if !previous.contains(&message) {
            text = format!("{text}: {message}");
        }
        (previous, next) = (message, cause.source());
    }
    text
}

/// Writes `text` unchanged to standard output. Returns `false` if the reader has closed the pipe.
pub fn write_stdout(text: &str) -> io::Result<bool> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true),
    }
}

/// Prints a message as one line on standard error.
pub fn message(text: impl Display) {
    message_lines(&printable(&text.to_string()));
}

/// Prints a message of several lines on standard error.
pub fn message_lines(text: &str) {
    // There is nowhere left to report a failure.
    let _ = io::stderr().write_all((printable_lines(text) + "\n").as_bytes());
}

/// Prints the help, the version or a usage error, and exits. With `--json`, a usage error is also printed as JSON.
pub fn exit_for_usage(error: &clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    let text = error.render().to_string();
    let arguments = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    message_lines(escape_arguments(&text, arguments).trim_end());
    if std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json") {
        let cause = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        let value = serde_json::json!({ "error": cause, "exit_code": error.exit_code() });
        // Standard error and the exit code have the same information.
        let _ = write_stdout(&(printable_json(&value.to_string()) + "\n"));
    }
    std::process::exit(error.exit_code())
}

/// Escapes the line feeds of the arguments that a usage error repeats. Its own line breaks stay.
fn escape_arguments(text: &str, arguments: impl Iterator<Item = String>) -> String {
    let mut text = text.to_owned();
    for argument in arguments {
        // The error may repeat only a flag's value, or one item of a list.
        for part in argument.split(['=', ',']).filter(|part| part.contains('\n')) {
            let part = if part.trim().is_empty() { format!("'{part}'") } else { part.to_owned() };
            text = text.replace(&part, &printable(&part));
        }
    }
    text
}

/// Ends a daemon: prints its error, if any, with each cause once.
pub fn exit_code(program: &str, error: Option<&(dyn Error + 'static)>) -> ExitCode {
    let Some(error) = error else { return ExitCode::SUCCESS };
    message_lines(&format!("{program}: {}", with_causes(error)));
    ExitCode::FAILURE
}

/// Like `eprintln!`, through [`console::message`](crate::console::message).
#[macro_export]
macro_rules! message {
    ($($argument:tt)*) => {
        $crate::console::message(::std::format_args!($($argument)*))
    };
}

/// The writer for a `tracing` subscriber without colours, which writes each event with a single call.
#[derive(Clone, Copy, Default, Debug)]
pub struct Log;

impl Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        message(String::from_utf8_lossy(event.trim_suffix(b"\n")));
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats rows as aligned columns. The first row is the heading. Control characters are escaped.
pub fn table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns)
        .map(|c| rows.iter().filter_map(|row| row.get(c)).map(|cell| cell.chars().count()).max().unwrap_or(0))
        .collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_string()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
#[path = "console_tests.rs"]
mod tests;
