//! Object keys as paths.

use forebay_types::limits::NAME_MAX;

use crate::error::{Result, refusal};

/// The gateway's own files and directories have names that start with this.
pub const HIDDEN: &str = ".forebay-s3";
/// The longest key of S3, in bytes.
pub const KEY_MAX_BYTES: usize = 1024;

/// A key that is a plain path below a bucket's directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key<'a> {
    /// The directories above it, with a final slash; empty at the top.
    pub parent: &'a str,
    /// Its last name.
    pub name: &'a str,
    /// Whether it ends with a slash.
    pub is_directory: bool,
}

/// Why a name cannot be a part of a key, if it cannot.
pub fn flaw(name: &str) -> Option<&'static str> {
    match name {
        "" => Some("has a '/' at its start, or two in a row"),
        "." | ".." => Some("has '.' or '..' as a name"),
        _ if name.contains('\0') => Some("has a NUL character"),
        _ if name.len() > NAME_MAX => Some("has a name of more than 255 bytes"),
        _ if name.starts_with(HIDDEN) => Some("has a name that starts with .forebay-s3, which the gateway uses"),
        _ => None,
    }
}

/// The names of a path that has no empty ones.
pub fn names(path: &str) -> impl Iterator<Item = &str> + Send {
    path.split_terminator('/')
}

impl<'a> Key<'a> {
    pub fn parse(key: &'a str) -> Result<Self> {
        if key.len() > KEY_MAX_BYTES {
            return Err(refusal!(KeyTooLongError, "a key has at most {KEY_MAX_BYTES} bytes"));
        }
        let path = key.trim_suffix('/');
        if let Some(flaw) = path.split('/').find_map(flaw) {
            return Err(refusal!(InvalidArgument, "the key {key:?} {flaw}: objects are files, so choose a plain path"));
        }
        let (parent, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        Ok(Self { parent, name, is_directory: path.len() < key.len() })
    }
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
