//! Import policy: which objects to import, the files that they become, and how to treat existing files.

use forebay_types::{Attr, ByteRange, Extent, FileKind, Location, ObjectRef, TierId};
use forebay_wire::tier::TierError;

use crate::glob::{self, Glob};
use crate::origin::Origin;

/// Maximum number of include patterns, and of exclude patterns.
const PATTERNS_MAX: usize = 64;

/// An include/exclude filter for keys.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    include: Vec<Glob>,
    exclude: Vec<Glob>,
}

impl Selection {
    /// Builds a filter for keys that match some `include` pattern (all keys if there is none) and no `exclude` pattern.
    ///
    /// # Errors
    /// [`TierError::Invalid`] if a pattern is invalid, or there are too many.
    pub fn parse(include: &[String], exclude: &[String]) -> Result<Self, TierError> {
        let parse = |patterns: &[String]| {
            if patterns.len() > PATTERNS_MAX {
                let reason = format!("{} patterns; at most {PATTERNS_MAX} can be given", patterns.len());
                return Err(TierError::Invalid { reason });
            }
            patterns.iter().map(|pattern| glob::parse(pattern)).collect()
        };
        Ok(Self { include: parse(include)?, exclude: parse(exclude)? })
    }

    /// Whether a relative key is selected.
    pub fn takes(&self, relative: &str) -> bool {
        let among = |globs: &[Glob]| globs.iter().any(|glob| glob.matches(relative));
        (self.include.is_empty() || among(&self.include)) && !among(&self.exclude)
    }

    /// Whether an `exclude` pattern matches a relative key.
    pub fn excludes(&self, relative: &str) -> bool {
        self.exclude.iter().any(|glob| glob.matches(relative))
    }

    /// Whether the directory `path` is selected itself, so that it is created even if it stays empty.
    pub fn takes_directory(&self, path: &str) -> bool {
        self.takes(&format!("{path}/"))
    }

    /// Whether anything below the directory `path` can be selected. The empty path is the root.
    pub fn enters(&self, path: &str) -> bool {
        let is_included = self.include.is_empty() || self.include.iter().any(|glob| glob.may_match_below(path));
        path.is_empty() || (is_included && !self.exclude.iter().any(|glob| glob.matches_all_below(path)))
    }
}

/// Returns the mode of directories created for files of `mode`: execute is added wherever the files have read.
pub fn directory_mode(mode: u16) -> u16 {
    mode & 0o777 | (mode & 0o444) >> 2
}

/// Returns the mode of an imported file whose source has the bits `source`. It is never writable or open to a class of
/// users unless the import's `mode` is, and never set-id. The owner can always read it.
pub fn file_mode(mode: u16, source: Option<u16>) -> u16 {
    source.map_or(mode, |source| (source | 0o400) & directory_mode(mode))
}

/// Like [`file_mode`], for a directory.
pub fn restored_directory_mode(mode: u16, source: u16) -> u16 {
    (source | 0o500) & directory_mode(mode)
}

/// Returns the extents of a file that is backed by one whole object.
pub fn extents(tier: TierId, key: &str, etag: &str, size_bytes: u64) -> Vec<Extent> {
    if size_bytes == 0 {
        return Vec::new();
    }
    let object = ObjectRef { tier, key: key.to_owned(), etag: etag.to_owned(), object_bytes: size_bytes, offset: 0 };
    vec![Extent { range: ByteRange::new(0, size_bytes), location: Location::Object(object) }]
}

/// How an existing directory entry relates to the object being imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Existing {
    /// It was imported from this object, so there is nothing to do.
    Same,
    /// It was imported from this key, but the object has changed since. Holds the old ETag.
    Changed(String),
    /// It is a directory, so the key is both a file and a directory.
    Directory,
    /// It was not imported from this key.
    Foreign,
}

/// Classifies an existing file from its attributes, some of its extents and its origin record. `wanted` is the object's
/// tier, key, ETag and size.
pub fn existing(attr: &Attr, found: &[Extent], origin: Option<&Origin>, wanted: (TierId, &str, &str, u64)) -> Existing {
    let (tier, key, etag, size_bytes) = wanted;
    match attr.kind {
        FileKind::Directory => return Existing::Directory,
        FileKind::Regular => {}
        _ => return Existing::Foreign,
    }
    let cold = found.iter().find_map(|extent| match &extent.location {
        Location::Object(object) if object.tier == tier && object.key == key => Some(object.etag.as_str()),
        _ => None,
    });
    let recorded = origin.filter(|origin| origin.tier == tier && origin.key == key).map(|origin| origin.etag.as_str());
    match recorded.or(cold) {
        Some(had) if had == etag => Existing::Same,
        Some(had) => Existing::Changed(had.to_owned()),
        // An empty file has no extent that could identify its source.
        None if attr.size == 0 && size_bytes == 0 => Existing::Same,
        None => Existing::Foreign,
    }
}

#[cfg(test)]
#[path = "import_tests.rs"]
mod tests;
