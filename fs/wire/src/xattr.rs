//! The extended attributes in which Forebay keeps its own state. `docs/internals/formats.md` lists them.
//!
//! Mounts do not list them, so copy tools leave them behind.

use forebay_types::frozen;

/// The start of every such name but [`HASHES`].
pub const PREFIX: &str = "trusted.forebay.";
/// The object that a file was imported from.
pub const ORIGIN: &str = "trusted.forebay.origin";
/// The hashes of that object. The name lacks [`PREFIX`], so that clones and restores take them along with the extents.
pub const HASHES: &str = "trusted.forebay-hashes";
/// The name of [`HASHES`] below cluster level 5.
pub const EXPECTED: &str = "trusted.forebay.expected";
/// The start of a hold's name. The rest names the holder.
pub const HOLD_PREFIX: &str = "trusted.forebay.hold.";
/// On a root directory: the number of the last restore or clone into the filesystem, in decimal.
pub const RESTORED: &str = "trusted.forebay.restored";
/// On `/job`: the bytes that are reserved for scratch directories and not yet written, a space, and the time until
/// which that holds, in seconds since 1970-01-01 UTC.
pub const RESERVED_BYTES: &str = "trusted.forebay.reserved-bytes";
/// On a scratch directory whose quota is reserved for it. Its value is `1`.
pub const RESERVATION: &str = "trusted.forebay.reservation";
/// On a file that has lost acknowledged writes. No delivery takes it until its owner removes the attribute.
pub const INCOMPLETE: &str = "user.forebay.incomplete";
/// Why such a file is not delivered, after its path.
pub const INCOMPLETE_REASON: &str = "has lost writes ('setfattr -x user.forebay.incomplete' accepts it as it is)";

/// Returns an [`ORIGIN`] record that is valid for the inode's next version, if `record` is valid for `version`. Applying a
/// log entry depends on this, so it must never change.
pub fn origin_for_next_version(record: &[u8], version: u64) -> Option<Vec<u8>> {
    // No key or ETag can contain this, because JSON escapes their quotes.
    let field = |version: u64| format!(r#","version":{version},"file":"#);
    let (before, after) = std::str::from_utf8(record).ok()?.split_once(&field(version))?;
    Some([before, &field(version.checked_add(1)?), after].concat().into_bytes())
}

/// Whether an attribute holds Forebay's own state.
pub fn is_internal(name: &[u8]) -> bool {
    name.starts_with(PREFIX.as_bytes()) || name == HASHES.as_bytes()
}

/// Whether only Forebay may change an attribute. An administrator may set holds and freeze directories by hand.
pub fn is_read_only(name: &[u8]) -> bool {
    is_internal(name) && !name.starts_with(HOLD_PREFIX.as_bytes()) && name != frozen::XATTR.as_bytes()
}

/// Whether an attribute is a setting or a job's state, which a restore leaves as it is and a clone does not copy. The
/// others describe their file. Applying a log entry depends on this, so it must never change.
pub fn is_setting(name: &[u8]) -> bool {
    name.starts_with(PREFIX.as_bytes()) && name != ORIGIN.as_bytes() && name != frozen::XATTR.as_bytes()
}

/// The start of the names of the stager's own records.
pub const STAGER_PREFIX: &str = "trusted.forebay-";

/// The record of a workspace, on its directory. It is outside [`PREFIX`], so that it goes with its directory through a
/// restore, a clone and an upload.
pub const WORKSPACE: &str = "trusted.forebay-workspace";

/// Whether an attribute is Forebay's own, which a node's credential cannot change.
pub fn is_reserved(name: &[u8]) -> bool {
    name.starts_with(b"trusted.forebay")
}

/// On a file in which a job's write has found no space: the end of that write, and the file's count of truncations. While
/// the file is shorter and has not been truncated again, no copy is taken of it.
pub const CUT: &str = "user.forebay.cut";
