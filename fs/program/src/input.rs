//! Reads a file that a user has named, which may be huge, a device or an endless pipe, and turns its bytes into text.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Reads a whole file. Fails with [`ErrorKind::FileTooLarge`] as soon as it has read more than `limit_mib`.
pub fn read_limited(path: &Path, limit_mib: u64) -> io::Result<Vec<u8>> {
    let (limit, mut bytes) = (limit_mib << 20, Vec::new());
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let text = format!("it is larger than the limit of {limit_mib} MiB ({limit} bytes)");
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// Reads a whole file with [`read_limited`] and [`text`].
pub fn read_text(path: &Path, limit_mib: u64) -> io::Result<String> {
    Ok(text(&read_limited(path, limit_mib)?)?)
}

/// Decodes UTF-8, or the encoding that a byte order mark names, and drops the mark.
pub fn text(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    // No text has a NUL, but UTF-16 without a mark is valid UTF-8 with many.
    let Some(at) = text.find(|c| c == '\0' || (is_damaged && c == char::REPLACEMENT_CHARACTER)) else {
        return Ok(text.into_owned());
    };
    let mut lines = text[..at].split('\n');
    Err(NotText { line: lines.clone().count(), column: lines.next_back().map_or(0, |line| line.chars().count()) + 1 })
}

/// The position, from 1, of the first character that cannot be decoded. It holds none of the text, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text at column {column}: save the file as UTF-8")]
pub struct NotText {
    pub line: usize,
    /// The column, in characters.
    pub column: usize,
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
#[path = "input_tests.rs"]
mod tests;
