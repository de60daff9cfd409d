//! Maps object keys to paths and back.
//!
//! A key is split at `/` into path components. There is no case folding or decoding: `A` and `a` are two files, and
//! `%2F` stays as it is. A key that cannot be a path is not changed, but rejected with an error that names it.

use forebay_types::limits;
use forebay_wire::tier::TierError;

/// Key prefix of the objects that eviction writes. They are never imported.
pub const EVICTED_PREFIX: &str = ".forebay-evicted";

/// Strips trailing slashes from a prefix.
pub fn trim(prefix: &str) -> &str {
    prefix.trim_end_matches('/')
}

/// Joins `prefix` and `name`, either of which may be empty.
pub fn join(prefix: &str, name: &str) -> String {
    match (trim(prefix), name) {
        (prefix, "") => prefix.to_owned(),
        ("", name) => name.to_owned(),
        (prefix, name) => format!("{prefix}/{name}"),
    }
}

/// Splits a key into its directory (empty if there is none) and its last component.
pub fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('/').unwrap_or(("", key))
}

/// Returns `key` and each directory above it, innermost first, without the root.
pub fn with_parents(key: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(key), |key| Some(split(key).0)).take_while(|key| !key.is_empty())
}

/// Whether a key is evicted data of its tier, or of one that is attached below it.
pub fn is_evicted(key: &str) -> bool {
    key.split('/').any(|part| part == EVICTED_PREFIX)
}

/// Returns `key` relative to the directory `prefix`, or `None` if it is outside that or is evicted data.
pub fn below<'a>(prefix: &str, key: &'a str) -> Option<&'a str> {
    if is_evicted(key) {
        return None;
    }
    match trim(prefix) {
        "" => Some(key),
        prefix => key.strip_prefix(prefix)?.strip_prefix('/'),
    }
}

/// Whether `key` is the directory `prefix` or is [`below`] it.
pub fn within(prefix: &str, key: &str) -> bool {
    key == trim(prefix) || below(prefix, key).is_some()
}

/// Splits a relative key into path components, ending with the file name. `url` is used in the error.
///
/// # Errors
/// [`TierError::BadName`] if a component is empty, `.`, `..` or too long, or contains a NUL.
pub fn components<'a>(relative: &'a str, url: &str) -> Result<Vec<&'a str>, TierError> {
    let parts: Vec<&str> = relative.split('/').collect();
    let wrong = |part: &&str| match *part {
        "" => Some("a part of its key is empty"),
        "." | ".." => Some("a part of its key is '.' or '..'"),
        part if part.len() > limits::NAME_MAX => Some("a part of its key is longer than 255 bytes"),
        part if part.contains('\0') => Some("its key has a NUL"),
        _ => None,
    };
    match parts.iter().find_map(wrong) {
        Some(reason) => Err(TierError::BadName { url: url.to_owned(), reason: reason.to_owned() }),
        None => Ok(parts),
    }
}

#[cfg(test)]
#[path = "name_tests.rs"]
mod tests;
