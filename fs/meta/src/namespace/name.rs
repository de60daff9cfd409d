//! Validation of file names, including `.` and `..`.

use bytes::Bytes;
use forebay_types::{Errno, InodeId, limits};

/// The kind of a path component.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NameKind {
    Dot,
    DotDot,
    Plain,
}

/// Validates a name and returns its kind.
pub(crate) fn check(name: &[u8]) -> Result<NameKind, Errno> {
    match name {
        b"" => Err(Errno::NoEntry),
        b"." => Ok(NameKind::Dot),
        b".." => Ok(NameKind::DotDot),
        _ if name.len() > limits::NAME_MAX => Err(Errno::NameTooLong),
        _ if name.contains(&b'/') || name.contains(&0) => Err(Errno::Invalid),
        _ => Ok(NameKind::Plain),
    }
}

/// Validates a name to be created; `.` and `..` already exist.
pub(crate) fn check_new(name: &[u8]) -> Result<(), Errno> {
    match check(name)? {
        NameKind::Plain => Ok(()),
        NameKind::Dot | NameKind::DotDot => Err(Errno::Exists),
    }
}

/// Whether a directory can have an entry with this name.
pub fn is_entry_name(name: &[u8]) -> bool {
    check_new(name).is_ok()
}

/// `NAME.conflict-INODE`, which a replayed inode gets if another node has taken its name.
pub fn conflict_name(name: &[u8], ino: InodeId) -> Bytes {
    let suffix = format!(".conflict-{}", ino.0);
    [&name[..name.len().min(limits::NAME_MAX - suffix.len())], suffix.as_bytes()].concat().into()
}
