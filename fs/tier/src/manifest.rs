//! The metadata of an export: a manifest of everything it copied, and a marker that shows it is complete.
//!
//! Both are JSON. Entries are sorted by path, so repeating an export writes the same bytes. Times are seconds and
//! nanoseconds since the Unix epoch, and permission bits are octal.

mod reader;

use std::collections::HashSet;

use forebay_types::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::reader::{Reader, Record};
use crate::hashes::Hashes;

/// Version of the format.
pub const VERSION: u32 = 1;
/// A running delivery renews its unfinished manifest, so readers do not wait for one that is older than this.
pub const ABANDONED_AFTER_SECS: u64 = 600;
/// Maximum size of a manifest that is read back, in bytes.
pub const READ_MAX_BYTES: u64 = 256 << 20;
/// The start of the label of every generation of a checkpoint. Nothing without it is restored or deleted.
pub const GENERATION_LABEL: &str = "checkpoint of ";
/// Ends the label of a generation that may have half a save.
pub const UNPROVEN: &str = ", unproven";
/// The most text that the hashes of blocks add to a manifest.
const BLOCKS_MAX_BYTES: usize = 16 << 20;

/// The list of everything that an export copied.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Manifest {
    /// [`VERSION`].
    pub version: u32,
    /// The label given in the export request.
    pub label: String,
    /// Distinguishes exports with the same label; empty in manifests of release 0.1.0.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Tells the directory that the files were written to from a copy of it. Empty in manifests of earlier releases.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub place: String,
    /// Regular files, each stored as an object.
    pub files: Vec<FileEntry>,
    /// Empty directories, which no object represents.
    pub directories: Vec<DirectoryEntry>,
    /// Symbolic links that were not replaced by a copy of their target.
    pub symlinks: Vec<SymlinkEntry>,
    /// Paths of pipes, sockets and devices, which have no contents to copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub special_files: Vec<String>,
    /// Modes and times of the directories and symlinks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<Attributes>,
    /// Whether the destination is a directory tier that holds the symlinks, directories, modes and times itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub native: bool,
    /// Files that earlier deliveries to this place had, and this one lacks. Their objects are still there. So are the
    /// [names](Self::native_names) of a directory tier.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<FileEntry>,
    /// Set from a delivery's first write to its last, so the place may lack files or mix two deliveries. It has the files
    /// that the delivery has taken over, or else its directories, with a final `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Vec<String>>,
    /// The files that were copied before their writers had finished, such as logs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<String>,
}

/// The mode and modification time of a directory or symlink.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Attributes {
    /// Path below the export's root.
    pub path: String,
    /// Permission bits.
    #[serde(with = "octal")]
    pub mode: u16,
    /// Modification time.
    pub mtime: Timestamp,
}

/// An exported file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct FileEntry {
    /// Path below the export's root, and key below its prefix.
    pub path: String,
    /// Size in bytes.
    pub size: u64,
    /// ETag of the object.
    pub etag: String,
    /// BLAKE3 of the contents, in hexadecimal.
    pub blake3: String,
    /// [`Hashes::blocks_text`] of the contents.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub blocks: String,
    /// Permission bits.
    #[serde(with = "octal")]
    pub mode: u16,
    /// Modification time.
    pub mtime: Timestamp,
}

/// Collects the files of a manifest. Whenever their hashes by block take too much room, all blocks become twice as large.
/// The result does not depend on the order of the files.
#[derive(Debug, Default)]
pub struct FileEntries {
    /// The files so far.
    pub files: Vec<FileEntry>,
    doublings: u32,
    blocks_bytes: usize,
}

impl FileEntries {
    /// Adds a file.
    pub fn push(&mut self, mut file: FileEntry) {
        (0..self.doublings).for_each(|_| file.double_blocks());
        self.blocks_bytes += file.blocks.len();
        self.files.push(file);
        while self.blocks_bytes > BLOCKS_MAX_BYTES {
            self.doublings += 1;
            self.files.iter_mut().for_each(FileEntry::double_blocks);
            self.blocks_bytes = self.files.iter().map(|file| file.blocks.len()).sum();
        }
    }
}

impl FileEntry {
    fn double_blocks(&mut self) {
        if !self.blocks.is_empty() {
            let hashes = Hashes::decode(self.size, &self.blake3, &self.blocks);
            self.blocks = hashes.map(|hashes| hashes.coarser().blocks_text()).unwrap_or_default();
        }
    }
}

/// An empty directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DirectoryEntry {
    /// Path below the export's root.
    pub path: String,
    /// Permission bits.
    #[serde(with = "octal")]
    pub mode: u16,
}

/// A symbolic link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SymlinkEntry {
    /// Path below the export's root.
    pub path: String,
    /// The link's target.
    pub target: String,
    /// Path of the target below the export's root, if the export has copied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolves_to: Option<String>,
}

/// The marker, written last.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Marker {
    /// [`VERSION`].
    pub version: u32,
    /// The label given in the export request.
    pub label: String,
    /// [`Manifest::id`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Name of the manifest, if it is not the default one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// Number of files in the manifest.
    pub files: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

/// The export that wrote a manifest, a marker or a claim.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Author {
    /// [`Manifest::label`].
    pub label: String,
    /// [`Manifest::id`].
    #[serde(default)]
    pub id: String,
}

impl Author {
    /// Whether this export wrote `text`, in any run and any attempt of its job. If `text` has no id, the label decides.
    #[must_use]
    pub fn wrote(&self, text: &[u8]) -> bool {
        serde_json::from_slice::<Self>(text)
            .is_ok_and(|other| if other.id.is_empty() { other.label == self.label } else { other.id == self.id })
    }

    /// The text that reserves a version until its manifest replaces it. It does not decode as a manifest.
    #[must_use]
    pub fn claim(&self) -> Vec<u8> {
        text(self)
    }
}

impl Manifest {
    /// Whether this export, run in overwrite mode, makes the manifest `old` obsolete: it has replaced one of the files
    /// in `old`, or has no files and counts those of `old` as left over, or `old` is finished and lists none.
    #[must_use]
    pub fn outdates(&self, old: &Self) -> bool {
        let (own, old_earlier) =
            if self.files.is_empty() { (&self.earlier, &old.earlier[..]) } else { (&self.files, &[][..]) };
        let paths: HashSet<&str> = own.iter().map(|file| file.path.as_str()).collect();
        (old.files.is_empty() && old.unfinished.is_none())
            || old.files.iter().chain(old_earlier).any(|file| paths.contains(file.path.as_str()))
    }

    /// The symlinks and, with a final `/`, the directories that the delivery has created in a directory tier.
    #[must_use]
    pub fn native_names(&self) -> Vec<FileEntry> {
        let links: HashSet<&String> = self.symlinks.iter().map(|link| &link.path).collect();
        let entry = |Attributes { path, mode, mtime }: &Attributes| {
            let path = if links.contains(path) { path.clone() } else { format!("{path}/") };
            FileEntry { path, mode: *mode, mtime: *mtime, ..FileEntry::default() }
        };
        self.attributes.iter().filter(|_| self.native).map(entry).collect()
    }

    /// Counts all of the delivery as left over.
    pub fn retire(&mut self) {
        let names = self.native_names();
        self.earlier.extend(names);
        self.earlier.append(&mut self.files);
        (self.symlinks, self.directories, self.attributes) = Default::default();
    }

    /// Creates an empty manifest.
    #[must_use]
    pub fn new(label: &str) -> Self {
        Self { version: VERSION, label: label.to_owned(), ..Self::default() }
    }

    /// Sorts the entries by path and encodes the manifest as JSON.
    #[must_use]
    pub fn encode(&mut self) -> Vec<u8> {
        self.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.directories.sort_by(|a, b| a.path.cmp(&b.path));
        self.symlinks.sort_by(|a, b| a.path.cmp(&b.path));
        self.special_files.sort();
        self.open.sort();
        // They would add up over the deliveries.
        self.earlier.iter_mut().for_each(|file| file.blocks.clear());
        self.earlier.sort_by(|a, b| a.path.cmp(&b.path));
        self.attributes.sort_by(|a, b| a.path.cmp(&b.path));
        text(self)
    }

    /// Decodes a manifest. Returns `None` if `text` is not a manifest of this version.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok().filter(|manifest: &Self| manifest.version == VERSION)
    }

    /// Builds the marker for this manifest.
    #[must_use]
    pub fn marker(&self) -> Marker {
        Marker {
            version: VERSION,
            label: self.label.clone(),
            id: self.id.clone(),
            manifest: None,
            files: self.files.len() as u64,
            bytes: self.files.iter().map(|file| file.size).sum(),
        }
    }
}

impl Marker {
    /// Decodes a marker. Returns `None` if `text` is not a marker of this version.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok().filter(|marker: &Self| marker.version == VERSION)
    }

    /// Encodes the marker as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        text(self)
    }
}

fn text(value: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(value).expect("strings and numbers always serialize");
    text.push(b'\n');
    text
}

mod octal {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(mode: &u16, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{mode:04o}"))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
        u16::from_str_radix(&String::deserialize(from)?, 8).map_err(D::Error::custom)
    }
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;
