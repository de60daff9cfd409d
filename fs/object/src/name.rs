//! Validates, joins and splits object keys.

/// Maximum length of a key component, in bytes.
const PART_MAX_BYTES: usize = forebay_types::limits::NAME_MAX;
/// Maximum length of a key, in bytes (S3's limit).
const KEY_MAX_BYTES: usize = 1024;

/// The directory of evicted data, in the root of a tier.
pub(crate) const EVICTED: &str = ".forebay-evicted";

/// Whether a key is evicted data of this tier, or of one that is attached below it.
pub(crate) fn is_evicted(key: &str) -> bool {
    key.split('/').any(|part| part == EVICTED)
}

/// Validates a key of an object store. The empty key is the root. No valid key can escape its directory.
pub(crate) fn check(key: &str) -> Result<(), &'static str> {
    check_path(key)?;
    if key.bytes().any(|b| b < 0x20 || b == 0x7f) { Err("its key has a control character") } else { Ok(()) }
}

/// Like [`check`], for a directory tier, whose names may have control characters.
pub(crate) fn check_path(key: &str) -> Result<(), &'static str> {
    if key.len() > KEY_MAX_BYTES {
        return Err("its key is longer than 1024 bytes");
    }
    if key.is_empty() {
        return Ok(());
    }
    for part in key.split('/') {
        match part {
            "" => return Err("a part of its key is empty"),
            "." | ".." => return Err("a part of its key is '.' or '..'"),
            _ if part.len() > PART_MAX_BYTES => return Err("a part of its key is longer than 255 bytes"),
            _ if part.contains('\0') => return Err("its key has a NUL"),
            _ => {}
        }
    }
    Ok(())
}

/// Joins `prefix` and `key`, either of which may be empty.
pub(crate) fn join(prefix: &str, key: &str) -> String {
    match (prefix.is_empty(), key.is_empty()) {
        (true, _) => key.to_owned(),
        (_, true) => prefix.to_owned(),
        _ => format!("{prefix}/{key}"),
    }
}

/// Splits a key into its directory and its last component.
pub(crate) fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('/').unwrap_or(("", key))
}
