//! The patterns that a task accepts. [`forebay_types::glob`] has their syntax.

pub use forebay_types::glob::Glob;
use forebay_wire::tier::TierError;

/// Maximum length of a pattern, in bytes.
pub const PATTERN_MAX_BYTES: usize = 1024;

/// Parses a pattern.
///
/// # Errors
/// [`TierError::Invalid`] for an empty or over-long pattern, and for a `[` that is not closed.
pub fn parse(pattern: &str) -> Result<Glob, TierError> {
    let invalid = |what: &str| TierError::Invalid { reason: format!("pattern '{pattern}' {what}") };
    if pattern.is_empty() {
        return Err(invalid("is empty"));
    }
    if pattern.len() > PATTERN_MAX_BYTES {
        return Err(invalid("is longer than 1024 bytes"));
    }
    Glob::parse(pattern).ok_or_else(|| invalid("has a '[' that is not closed"))
}

/// Returns a pattern for the relative key `path` that can be typed in a directive or a shell. It has a `?` for each
/// character that would need quoting or cannot be typed.
pub fn pattern_for(path: &str) -> String {
    let mut pattern = String::from("/");
    for c in path.chars() {
        if pattern.len() + "**".len() + c.len_utf8() > PATTERN_MAX_BYTES {
            return pattern + "**";
        }
        pattern.push(if c.is_alphanumeric() || "/._-+=@:".contains(c) { c } else { '?' });
    }
    pattern
}

#[cfg(test)]
#[path = "glob_tests.rs"]
mod tests;
