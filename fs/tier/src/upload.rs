//! The format of uploaded snapshots, which `docs/internals/snapshots.md` specifies.
//!
//! A [`Locator`] names a [`Manifest`], whose layers of [`Record`]s describe the inodes. An upload finds the [`changes`]
//! since an earlier one, and a [`Packer`] turns them into objects. A reader [merges](Merge) the layers into [`Node`]s,
//! and checks that these form a [`Tree`].

mod diff;
mod locator;
mod merge;
mod pack;
mod record;
mod tree;

pub use self::diff::{Change, Span, changes, describe, id_of, ino_of, spans};
pub use self::locator::{CLAIMS, Locator, MANIFESTS, MARKERS, OBJECTS, number_of};
pub use self::merge::Merge;
pub use self::pack::{Packer, Sealed};
pub use self::record::{Data, Entry, Hex, Inode, Kind, Manifest, Marker, Object, Parts, Record, Time, Value, Xattr};
pub use self::tree::{Node, Tree, TreeBuilder};

/// The version of the format of an upload that is not encrypted.
pub const FORMAT: u32 = 1;
/// The version whose manifest has a key, with which its packs and segments are encrypted.
pub const ENCRYPTED_FORMAT: u32 = 2;
/// The most layers of a manifest. An upload that would have more writes all records again.
pub const LAYERS_MAX: usize = 64;
/// A data record lies within an aligned range of this size.
pub const SPAN_BYTES: u64 = 4 << 20;
/// The most data in one object.
pub const PACK_BYTES: u64 = 32 << 20;
/// The attribute of a root directory while a download fills it: the manifest's key, and then [`DOWNLOADED`].
pub const DOWNLOAD_XATTR: &str = "trusted.forebay.download";
/// The attribute of a root directory that a download has filled: the manifest's key.
pub const SOURCE_XATTR: &str = "trusted.forebay.source-upload";
/// Appended to [`DOWNLOAD_XATTR`] before the root opens to users. A repeated download then changes only the root.
pub const DOWNLOADED: &str = " complete";

/// The attribute of a root directory that a download has filled or updated: a time, as JSON. A file with an earlier
/// change time has the data of the upload in [`SOURCE_XATTR`].
pub const VERIFIED_XATTR: &str = "trusted.forebay.source-time";

/// The [`DOWNLOAD_XATTR`] of a downloaded filesystem that is being brought to another upload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Update<'a> {
    /// The key of that upload's manifest.
    pub manifest: &'a str,
    /// Whether local changes are dropped.
    pub force: bool,
    /// Whether the filesystem may have been changed already.
    pub has_begun: bool,
}

impl<'a> Update<'a> {
    /// Returns `None` for the state of a first download.
    pub fn parse(state: &'a [u8]) -> Option<Self> {
        let (manifest, flags) = std::str::from_utf8(state).ok()?.rsplit_once(" update")?;
        Some(Self { manifest, force: flags.contains(" force"), has_begun: flags.contains(" begun") })
    }

    /// The attribute's value.
    pub fn text(self) -> String {
        let (force, begun) = (if self.force { " force" } else { "" }, if self.has_begun { " begun" } else { "" });
        format!("{} update{force}{begun}", self.manifest)
    }
}

/// Why the contents of an upload are invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub String);

/// Returns the BLAKE3 hash of `data`, in hexadecimal.
pub fn hash(data: &[u8]) -> String {
    blake3::hash(data).to_hex().as_str().to_owned()
}

#[cfg(test)]
#[path = "upload_tests.rs"]
mod tests;
