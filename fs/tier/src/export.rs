//! Export policy: read permission, content hashes and destination keys.

use forebay_types::{Attr, FileKind};
use forebay_wire::tier::TierUser;

use crate::name;

/// Objects up to this size, in bytes, are read back for verification after the upload.
pub const READ_BACK_MAX_BYTES: u64 = 8 << 20;
/// The sizes of whole saves differ by a few digits.
pub const SIZE_NOISE_BYTES: u64 = 64;

/// Suffix for a result that has the same name as the export's manifest or marker.
const SET_ASIDE: &str = ".earlier";
/// Maximum number of names to try for a manifest, marker or version.
const NAMES_MAX: u32 = 100;

/// Whether a file is a log, which a job that runs again starts over.
pub fn is_log(path: &str) -> bool {
    [".log", ".out", ".err"].iter().any(|suffix| path.ends_with(suffix))
}

/// The attribute of a file whose writer has died with it open, and of the clone of a file that was being written.
pub const ABANDONED: &str = "user.forebay.abandoned";

/// The value with which [`ABANDONED`] is in force: the modification time, so that any later write voids it.
pub fn abandoned_value(file: &Attr) -> String {
    format!("{}.{:09}", file.mtime.secs, file.mtime.nanos)
}

/// The attribute of a file whose writer has closed it and ended right afterwards, as one does that dies of an exception.
pub const DOUBTED: &str = "user.forebay.doubted";

/// How the writer of a [`DOUBTED`] file has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// With an error.
    Failed,
    /// Perhaps in a signal's handler, or with a status that is unknown.
    Ended,
}

impl Doubt {
    /// Parses the attribute's value, which any later write voids too.
    pub fn of(value: &[u8], file: &Attr) -> Option<Self> {
        match value.strip_prefix(abandoned_value(file).as_bytes())? {
            b" failed" => Some(Self::Failed),
            b" ended" => Some(Self::Ended),
            _ => None,
        }
    }
}

/// An incremental hash of a file's contents.
#[derive(Clone, Debug, Default)]
pub struct Digest(blake3::Hasher);

impl Digest {
    /// Adds `bytes` to the hash.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// BLAKE3 of all bytes so far, in hexadecimal.
    pub fn text(&self) -> String {
        self.0.finalize().to_hex().to_string()
    }
}

/// Whether `user` may read a file, based on its owner, group and mode. The operator (`None`) and root always may.
pub fn may_read(attr: &Attr, user: Option<&TierUser>) -> bool {
    let Some(user) = user.filter(|user| user.uid != 0) else { return true };
    let shift = match user.uid == attr.uid {
        true => 6,
        false if user.gid == attr.gid || user.groups.contains(&attr.gid) => 3,
        false => 0,
    };
    attr.mode >> shift & 4 != 0
}

/// The keys that an export to `prefix` writes. A directory's files go below the prefix. A single file becomes the
/// object `prefix` itself, with its manifest and marker next to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys {
    prefix: String,
    beside: String,
}

impl Keys {
    /// The keys for an export whose root has this kind.
    pub fn new(kind: FileKind, prefix: &str) -> Self {
        let prefix = name::trim(prefix).to_owned();
        let beside = if kind == FileKind::Directory { prefix.clone() } else { name::split(&prefix).0.to_owned() };
        Self { prefix, beside }
    }

    /// The keys for an output called `name`, with a version `suffix` added to the prefix. A single file keeps its name
    /// below a prefix that [is a directory](is_directory).
    pub fn for_output(kind: FileKind, name: &str, prefix: &str, suffix: &str) -> Self {
        let versioned = format!("{}{suffix}", name::trim(prefix));
        if kind != FileKind::Directory && is_directory(prefix) {
            return Self::new(kind, &name::join(&versioned, name));
        }
        Self::new(kind, &versioned)
    }

    /// The key of a file, by its path below the root (empty for the root itself).
    pub fn file(&self, path: &str) -> String {
        name::join(&self.prefix, path)
    }

    /// The key of the manifest or the marker.
    pub fn beside(&self, key: &str) -> String {
        name::join(&self.beside, key)
    }

    /// The path to show in messages and in the manifest: relative to the root, or the file's own name if it is the
    /// root.
    pub fn shown<'a>(&'a self, path: &'a str) -> &'a str {
        if path.is_empty() { name::split(&self.prefix).1 } else { path }
    }
}

/// Whether a destination prefix denotes a directory: it is empty or ends in `/`.
pub fn is_directory(prefix: &str) -> bool {
    prefix.is_empty() || prefix.ends_with('/')
}

/// The suffixes to try, in order, until a name is free: none, `.TAG`, `.TAG.2` and so on. With an empty tag, only the
/// first.
pub fn suffixes(tag: &str) -> Vec<String> {
    let suffix = |n| match n {
        0 => String::new(),
        1 => format!(".{tag}"),
        n => format!(".{tag}.{n}"),
    };
    (0..if tag.is_empty() { 1 } else { NAMES_MAX }).map(suffix).collect()
}

/// The name of a manifest or marker with a suffix, which goes before `.json`.
pub fn with_suffix(name: &str, suffix: &str) -> String {
    name.strip_suffix(".json").map_or_else(|| format!("{name}{suffix}"), |stem| format!("{stem}{suffix}.json"))
}

/// Where a result goes below the destination. A top-level name that is `reserved` for the export's own manifest or
/// marker gets `.earlier` added. So does a name that an earlier export renamed, so that no two results share a path.
pub fn set_aside(path: &str, reserved: [&str; 2]) -> String {
    let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    let collides = |name: &str| {
        !name.is_empty() && first.strip_prefix(name).is_some_and(|added| added.trim_end_matches(SET_ASIDE).is_empty())
    };
    if reserved.into_iter().any(collides) { format!("{first}{SET_ASIDE}{rest}") } else { path.to_owned() }
}

#[cfg(test)]
#[path = "export_tests.rs"]
mod tests;
