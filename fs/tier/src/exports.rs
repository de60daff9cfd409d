//! What the manifests in and above a source say about it: the modes, times and hashes of its files, its symlinks and its empty
//! directories, and which objects are manifests and markers and not data.
//!
//! A manifest can be written by any user with access to its directory. It only adds names to that directory, and it
//! describes a file only as long as the object has the recorded ETag.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use forebay_types::Timestamp;

use crate::hashes::TEXT_MAX_BYTES;
use crate::manifest::{Attributes, Author, FileEntry, Manifest, Marker, Reader, Record, SymlinkEntry};
use crate::{link, name};

/// Name of an export's manifest, unless another export has taken it.
pub const MANIFEST: &str = "_forebay_manifest.json";
/// How the names of all manifests begin.
pub const MANIFEST_START: &str = "_forebay_manifest.";
/// The default name of an export's marker.
pub const MARKER: &str = "_FOREBAY_SUCCESS";

/// Whether a key has a name that exports give their manifests.
#[must_use]
pub fn is_manifest_name(key: &str) -> bool {
    name::split(key).1.starts_with(MANIFEST_START) && key.ends_with(".json")
}

/// Whether a key has the default name of a marker, or that name with a job's id.
#[must_use]
pub fn is_marker_name(key: &str) -> bool {
    name::split(key).1.strip_prefix(MARKER).is_some_and(|added| added.is_empty() || added.starts_with(".job-"))
}

/// A symlink of a source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Link {
    /// Its text.
    pub target: Vec<u8>,
    /// Whether it exists only in a manifest.
    pub is_recorded: bool,
    /// The key of its target, if a manifest has recorded that.
    pub resolves_to: Option<String>,
    /// Its modification time, if known.
    pub mtime: Option<Timestamp>,
}

/// A directory of a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Directory {
    /// Whether it exists by itself, and not only as the parent of other entries.
    pub is_listed: bool,
    /// Its permission bits, if known.
    pub mode: Option<u16>,
    /// Its modification time, if known.
    pub mtime: Option<Timestamp>,
}

/// Hashes of a file's key and ETag, which take less memory than the text.
type FileId = (u64, u64);

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn file_id(key: &str, etag: &str) -> FileId {
    // Stores differ in quoting, and a directory tier's ETag had only three fields in release 0.1.0.
    (hash(key), hash(etag.trim_matches('"').split('-').take(3).collect::<Vec<_>>()))
}

/// The [`file_id`] for hashes. A copy of a directory tier's file has another inode, but they apply to it too if it has
/// the same size and a time that no program has rounded.
fn contents_id(key: &str, etag: &str) -> FileId {
    let fields: Vec<&str> = etag.split('-').collect();
    match fields[..] {
        [time, size, _, ..] if u64::from_str_radix(time, 16).is_ok_and(|ns| ns % 1_000_000 != 0) => {
            (hash(key), hash((time, size)))
        }
        _ => file_id(key, etag),
    }
}

/// The owner in the ETag of a directory tier's file.
#[must_use]
pub fn owner(etag: &str) -> Option<u32> {
    u32::from_str_radix(etag.split('-').nth(3)?, 16).ok()
}

/// The contents of the manifests read so far, by key.
#[derive(Debug, Default)]
pub struct Exports {
    files: BTreeMap<FileId, Option<(u16, Timestamp)>>,
    /// The hash of each file, and the owner that the file must have for it to apply.
    hashes: BTreeMap<FileId, (Option<u32>, blake3::Hash)>,
    /// The hashes of the blocks of large files, by the hash of the whole.
    blocks: HashMap<String, String>,
    /// The directory and size of each marker that a manifest implies.
    markers: HashSet<(u64, u64)>,
    /// What only earlier deliveries had, by the hash of its key.
    earlier: HashMap<u64, Leftover>,
    /// The files that manifests above the source in a directory tier list: the hashes of the manifest's directory
    /// and of the key, and the manifest's owner.
    listed_above: HashSet<(u64, u64, u32)>,
    /// The keys of the listed files that the listing has not [shown](Self::supersede) yet.
    pub unseen: BTreeSet<String>,
    /// The symlinks that exist only in manifests.
    pub links: BTreeMap<String, Link>,
    /// The directories that manifests describe.
    pub directories: BTreeMap<String, Directory>,
}

/// An object that an earlier delivery has left.
#[derive(Debug)]
struct Leftover {
    id: FileId,
    mtime: Timestamp,
    /// When its manifest was written.
    listed_at: Timestamp,
    /// The hash of its manifest's directory.
    directory: u64,
    /// The owner that the object must have for this to apply.
    owner: Option<u32>,
}

/// A manifest that is being read.
#[derive(Debug)]
pub struct Loading {
    key: String,
    source: String,
    reader: Reader,
    totals: (u64, u64),
    files: Vec<(FileId, (u16, Timestamp))>,
    keys: Vec<String>,
    hashes: Vec<(FileId, blake3::Hash)>,
    blocks: Vec<(String, String)>,
    links: Vec<SymlinkEntry>,
    empty: Vec<(String, u16)>,
    attributes: Vec<Attributes>,
    earlier: Vec<(FileId, Timestamp)>,
    /// Whether an entry of `unfinished` is in the source.
    is_source_unfinished: bool,
    /// When the manifest was written.
    pub written_at: Timestamp,
}

impl Loading {
    /// Begins to read the manifest `key`, for what it says about the key `source` and everything below it.
    #[must_use]
    pub fn new(key: &str, source: &str) -> Self {
        let (reader, totals, files, hashes, links, empty, attributes, earlier) = Default::default();
        let (key, source) = (key.to_owned(), name::trim(source).to_owned());
        let (blocks, keys, is_source_unfinished, written_at) = Default::default();
        Self {
            key,
            source,
            blocks,
            keys,
            reader,
            totals,
            files,
            hashes,
            links,
            empty,
            attributes,
            earlier,
            is_source_unfinished,
            written_at,
        }
    }

    /// Reads the next piece. Returns false if the text is not a manifest, so that the rest need not be fetched.
    pub fn feed(&mut self, piece: &[u8]) -> bool {
        let Self {
            key,
            source,
            blocks,
            keys,
            reader,
            totals,
            files,
            hashes,
            links,
            empty,
            attributes,
            earlier,
            is_source_unfinished,
            ..
        } = self;
        let key_of = |path: &str| Some(name::join(name::split(key).0, path)).filter(|key| name::within(source, key));
        let hash_of = |file: &FileEntry| {
            Some((contents_id(&key_of(&file.path)?, &file.etag), blake3::Hash::from_hex(&file.blake3).ok()?))
        };
        reader.feed(piece, |record| match record {
            Record::File(file) => {
                *totals = (totals.0 + 1, totals.1.saturating_add(file.size));
                let known = key_of(&file.path).filter(|_| is_valid(file.mtime));
                files.extend(known.map(|key| (file_id(&key, &file.etag), (file.mode, file.mtime))));
                // A scan does not pass a manifest on like other objects.
                keys.extend(key_of(&file.path).filter(|key| !is_manifest_name(key)));
                hashes.extend(hash_of(&file));
                if (1..=TEXT_MAX_BYTES).contains(&file.blocks.len()) && key_of(&file.path).is_some() {
                    blocks.push((file.blake3, file.blocks));
                }
            }
            Record::Directory(directory) => empty.extend(key_of(&directory.path).map(|key| (key, directory.mode))),
            Record::Earlier(file) => {
                earlier.extend(key_of(&file.path).map(|key| (file_id(&key, &file.etag), file.mtime)));
                hashes.extend(hash_of(&file));
            }
            Record::Unfinished(path) => *is_source_unfinished |= key_of(name::trim(&path)).is_some(),
            Record::Symlink(link) => links.push(link),
            Record::Attributes(entry) => {
                let known = key_of(&entry.path).filter(|_| is_valid(entry.mtime));
                attributes.extend(known.map(|path| Attributes { path, ..entry }));
            }
        });
        !reader.is_invalid()
    }

    /// The label of the delivery, if it has begun to write to the source and has not finished.
    #[must_use]
    pub fn unfinished(&self) -> Option<String> {
        let (header, (directory, own_name)) = (self.reader.header(), name::split(&self.key));
        if let Some(manifest) = Manifest::decode(header) {
            let is_concerned = self.is_source_unfinished || name::within(&self.source, directory);
            return (manifest.unfinished.is_some() && is_concerned).then_some(manifest.label);
        }
        // A version's claim covers its whole directory. The manifest of a later release has more keys.
        let author = serde_json::from_slice::<Author>(header).ok().filter(|_| own_name == MANIFEST)?;
        (author.claim().trim_ascii() == header.trim_ascii()).then_some(author.label)
    }
}

fn is_valid(time: Timestamp) -> bool {
    time.nanos < 1_000_000_000
}

impl Exports {
    fn add_earlier(&mut self, loaded: &Loading, owner: Option<u32>) {
        let (listed_at, directory) = (loaded.written_at, hash(name::split(&loaded.key).0));
        let leftover = |&(id, mtime): &(FileId, Timestamp)| (id.0, Leftover { id, mtime, listed_at, directory, owner });
        self.earlier.extend(loaded.earlier.iter().map(leftover));
    }

    /// Adds a manifest that has been read to its end. Returns false if no export wrote it, so that it is data.
    pub fn add(&mut self, loaded: Loading, is_directory_tier: bool) -> bool {
        let Some(manifest) = Manifest::decode(loaded.reader.header()) else {
            // The claim of an export in progress, or the manifest of a later release.
            return serde_json::from_slice::<Author>(loaded.reader.header()).is_ok();
        };
        let (directory, own_name) = name::split(&loaded.key);
        let (files, bytes) = loaded.totals;
        self.add_earlier(&loaded, None);
        self.unseen.extend(loaded.keys);
        self.hashes.extend(loaded.hashes.into_iter().map(|(id, hash)| (id, (None, hash))));
        self.blocks.extend(loaded.blocks);
        let named = (own_name != MANIFEST).then(|| own_name.to_owned());
        let marker = Marker { files, bytes, manifest: named, ..manifest.marker() };
        self.markers.insert((hash(directory), marker.encode().len() as u64));
        // The tier itself has everything then, including the changes that were made after the export.
        let is_native = is_directory_tier && manifest.native;
        self.files.extend(loaded.files.into_iter().map(|(id, known)| (id, (!is_native).then_some(known))));
        if is_native {
            return true;
        }
        let paths: HashSet<&str> = loaded.links.iter().map(|link| link.path.as_str()).collect();
        let mut attributes: HashMap<&str, &Attributes> =
            loaded.attributes.iter().map(|entry| (entry.path.as_str(), entry)).collect();
        for entry in &loaded.links {
            let key = name::join(directory, &entry.path);
            if name::within(&loaded.source, &key) {
                let mtime = attributes.remove(key.as_str()).map(|known| known.mtime);
                let resolves_to = entry.resolves_to.as_ref().map(|path| name::join(directory, path));
                let target = link::portable_target(entry, &paths).into_bytes();
                self.links.insert(key, Link { target, is_recorded: true, resolves_to, mtime });
            }
        }
        for (key, known) in attributes {
            let directory = self.directories.entry(key.to_owned()).or_default();
            (directory.mode, directory.mtime) = (Some(known.mode), Some(known.mtime));
        }
        for (key, mode) in loaded.empty {
            let directory = self.directories.entry(key).or_default();
            (directory.is_listed, directory.mode) = (true, Some(mode));
        }
        true
    }

    /// Adds only the hashes and the leftovers of a manifest in a directory tier, for the files that have the same owner. `etag` is the
    /// manifest's own.
    pub fn add_owned_hashes(&mut self, loaded: Loading, etag: &str) {
        if Manifest::decode(loaded.reader.header()).is_some()
            && let Some(owner) = owner(etag)
        {
            self.add_earlier(&loaded, Some(owner));
            let directory = hash(name::split(&loaded.key).0);
            self.listed_above.extend(loaded.files.iter().map(|(id, _)| (directory, id.0, owner)));
            self.hashes.extend(loaded.hashes.into_iter().map(|(id, hash)| (id, (Some(owner), hash))));
            self.blocks.extend(loaded.blocks);
        }
    }

    /// Returns the recorded BLAKE3 of this version of an object, in hexadecimal.
    #[must_use]
    pub fn blake3(&self, key: &str, etag: &str) -> Option<String> {
        if self.hashes.is_empty() {
            return None;
        }
        let (needed, hash) = self.hashes.get(&contents_id(key, etag))?;
        (needed.is_none() || *needed == owner(etag)).then(|| hash.to_hex().to_string())
    }

    /// Returns the [`FileEntry::blocks`] of a file with this [hash](Self::blake3). Empty if none are recorded.
    #[must_use]
    pub fn blocks(&self, blake3: &str) -> String {
        self.blocks.get(blake3).cloned().unwrap_or_default()
    }

    /// Whether a manifest lists `key` as a file, which makes it data whatever its name is.
    #[must_use]
    pub fn lists(&self, key: &str) -> bool {
        let key = hash(key);
        self.files.range((key, 0)..=(key, u64::MAX)).next().is_some()
    }

    /// Whether only an earlier delivery than the last had this object. One that was put there afterwards is not meant.
    #[must_use]
    pub fn is_earlier(&self, key: &str, etag: &str, mtime: Timestamp) -> bool {
        self.earlier.get(&hash(key)).is_some_and(|old| {
            (old.id == file_id(key, etag) || mtime == old.mtime || mtime <= old.listed_at)
                && (old.owner.is_none() || old.owner == owner(etag))
                && !self.lists(key)
                // Another output to the same destination has it now.
                && owner(etag).is_none_or(|uid| !self.listed_above.contains(&(old.directory, old.id.0, uid)))
        })
    }

    /// Returns the recorded mode and modification time of this version of an object.
    #[must_use]
    pub fn file(&self, key: &str, etag: &str) -> Option<(u16, Timestamp)> {
        if self.files.is_empty() {
            return None;
        }
        self.files.get(&file_id(key, etag)).copied().flatten()
    }

    /// Whether an object has the place and the size of a manifest's marker, whose name the user may have chosen.
    #[must_use]
    pub fn may_be_marker(&self, key: &str, size_bytes: u64) -> bool {
        self.markers.contains(&(hash(name::split(key).0), size_bytes))
    }

    /// Notes that the entry `key` exists, and forgets the files, symlinks and directories that it has replaced.
    pub fn supersede(&mut self, key: &str, is_directory: bool) {
        self.unseen.remove(key);
        if !is_directory {
            // A symlink may have taken the place of their directory. '0' follows '/'.
            if !self.unseen.is_empty() {
                self.unseen.extract_if(format!("{key}/")..format!("{key}0"), |_| true).for_each(drop);
            }
            self.directories.remove(key);
        }
        if !self.links.is_empty() {
            for above in name::with_parents(key) {
                self.links.remove(above);
            }
        }
    }
}

#[cfg(test)]
#[path = "exports_tests.rs"]
mod tests;
