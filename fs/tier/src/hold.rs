//! Holds, which protect data from eviction.
//!
//! A hold is an extended attribute on a file or directory, named after its holder. It covers everything below.

/// Prefix of a hold's attribute name. The rest is the holder's name.
pub const XATTR_PREFIX: &str = forebay_wire::xattr::HOLD_PREFIX;

/// Returns the alphabetically first holder among an inode's extended attribute names.
pub fn holder<'a>(names: impl IntoIterator<Item = &'a [u8]>) -> Option<String> {
    names
        .into_iter()
        .filter_map(|name| name.strip_prefix(XATTR_PREFIX.as_bytes()))
        .min()
        .map(|holder| String::from_utf8_lossy(holder).into_owned())
}

#[cfg(test)]
#[path = "hold_tests.rs"]
mod tests;
