//! What the manifests in and above a source say about it: the modes, times and hashes of its files, its symlinks and its empty
//! directories, and which objects are manifests and markers and not data.
//!
//! A manifest can be written by any user with access to its directory. It only adds names to that directory, and it
//! describes a file only as long as the object has the recorded ETag. In a copy of a delivery, where all ETags differ,
//! the recorded size stands in for that.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use forebay_types::Timestamp;

use crate::hashes::TEXT_MAX_BYTES;
use crate::manifest::{
    Attributes, Author, FileEntry, GENERATION_LABEL, Manifest, Marker, Reader, Record, SymlinkEntry,
};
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
    /// By [`contents_id`].
    contents: BTreeMap<FileId, Contents>,
    /// The hashes of the blocks of large files, by the hash of the whole.
    blocks: HashMap<String, String>,
    /// The directory and size of each marker that a manifest implies.
    markers: HashSet<(u64, u64)>,
    /// What only earlier deliveries had, by the hash of its key.
    earlier: HashMap<u64, Leftover>,
    /// The files that manifests above the source in a directory tier list: the hashes of the manifest's directory
    /// and of the key, and the manifest's owner.
    listed_above: HashSet<(u64, u64, u32)>,
    /// The hash of the key of each symlink and directory of a delivery, and the owner that it must have.
    names: HashSet<(u64, Option<u32>)>,
    /// The keys of the listed files that the listing has not [shown](Self::supersede) yet.
    pub unseen: BTreeSet<String>,
    /// The symlinks that exist only in manifests.
    pub links: BTreeMap<String, Link>,
    /// The directories that manifests describe.
    pub directories: BTreeMap<String, Directory>,
}

/// What a manifest records of a file's data.
#[derive(Clone, Copy, Debug)]
struct Contents {
    blake3: blake3::Hash,
    size_bytes: u64,
    is_earlier: bool,
    scope: Scope,
}

/// An object, symlink or directory that an earlier delivery has left.
#[derive(Debug)]
struct Leftover {
    id: FileId,
    mtime: Timestamp,
    size_bytes: u64,
    /// When its manifest was written.
    listed_at: Timestamp,
    /// The hash of its manifest's directory.
    directory: u64,
    scope: Scope,
}

impl Leftover {
    /// Whether an entry with this size and time is the leftover, and was not put there afterwards.
    fn is(&self, size_bytes: u64, mtime: Timestamp) -> bool {
        mtime == self.mtime || mtime <= self.listed_at || (self.scope.is_copy && size_bytes == self.size_bytes)
    }
}

/// Which objects the entries of a manifest describe.
#[derive(Clone, Copy, Debug, Default)]
struct Scope {
    /// The owner that an object must have for the entry to apply.
    owner: Option<u32>,
    /// Whether another ETag is no sign of an edit: the manifest is in a copy of the directory that it was written to, or is
    /// that of a generation, which never changes.
    is_copy: bool,
}

impl Scope {
    fn applies_to(self, owner: Option<u32>) -> bool {
        self.owner.is_none() || self.owner == owner
    }
}

/// A manifest that is being read.
#[derive(Debug, Default)]
pub struct Loading {
    key: String,
    source: String,
    reader: Reader,
    totals: (u64, u64),
    files: Vec<(FileId, (u16, Timestamp))>,
    /// The keys of its files in the source.
    pub keys: Vec<String>,
    contents: Vec<(FileId, Contents)>,
    blocks: Vec<(String, String)>,
    links: Vec<SymlinkEntry>,
    empty: Vec<(String, u16)>,
    attributes: Vec<Attributes>,
    earlier: Vec<(FileId, Timestamp, u64)>,
    /// Whether an entry of `unfinished` is in the source.
    is_source_unfinished: bool,
    /// When the manifest was written.
    pub written_at: Timestamp,
    /// The [`Manifest::place`] of the directory that it is in.
    pub place: String,
}

impl Loading {
    /// Begins to read the manifest `key`, for what it says about the key `source` and everything below it.
    #[must_use]
    pub fn new(key: &str, source: &str) -> Self {
        Self { key: key.to_owned(), source: name::trim(source).to_owned(), ..Self::default() }
    }

    /// Reads the next piece. Returns false if the text is not a manifest, so that the rest need not be fetched.
    pub fn feed(&mut self, piece: &[u8]) -> bool {
        let (directory, source) = (name::split(&self.key).0, &self.source);
        let key_of = |path: &str| Some(name::join(directory, path)).filter(|key| name::within(source, key));
        let contents_of = |key: &str, file: &FileEntry, is_earlier| {
            let blake3 = blake3::Hash::from_hex(&file.blake3).ok()?;
            let contents = Contents { blake3, size_bytes: file.size, is_earlier, scope: Scope::default() };
            Some((contents_id(key, &file.etag), contents))
        };
        self.reader.feed(piece, |record| match record {
            Record::File(file) => {
                self.totals = (self.totals.0 + 1, self.totals.1.saturating_add(file.size));
                let Some(key) = key_of(&file.path) else { return };
                self.files.extend(is_valid(file.mtime).then(|| (file_id(&key, &file.etag), (file.mode, file.mtime))));
                self.contents.extend(contents_of(&key, &file, false));
                if (1..=TEXT_MAX_BYTES).contains(&file.blocks.len()) {
                    self.blocks.push((file.blake3, file.blocks));
                }
                // A scan does not pass a manifest on like other objects.
                self.keys.extend(Some(key).filter(|key| !is_manifest_name(key)));
            }
            Record::Directory(entry) => self.empty.extend(key_of(&entry.path).map(|key| (key, entry.mode))),
            Record::Earlier(file) => {
                let Some(key) = key_of(&file.path) else { return };
                self.earlier.push((file_id(&key, &file.etag), file.mtime, file.size));
                self.contents.extend(contents_of(&key, &file, true));
            }
            Record::Unfinished(path) => self.is_source_unfinished |= key_of(name::trim(&path)).is_some(),
            Record::Symlink(link) => self.links.push(link),
            Record::Attributes(entry) => {
                let known = key_of(&entry.path).filter(|_| is_valid(entry.mtime));
                self.attributes.extend(known.map(|path| Attributes { path, ..entry }));
            }
        });
        !self.reader.is_invalid()
    }

    /// Whether the text is what is left of a manifest, so that nothing can be said about its delivery.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.reader.begins_like_manifest() && serde_json::from_slice::<Author>(self.reader.header()).is_err()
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
    /// Adds what a manifest says about the entries that exist, for those with this `owner` or else for all.
    fn add_records(&mut self, loaded: &mut Loading, manifest: &Manifest, owner: Option<u32>) {
        let has_moved = !manifest.place.is_empty() && manifest.place != loaded.place;
        let scope = Scope { owner, is_copy: has_moved || manifest.label.starts_with(GENERATION_LABEL) };
        let (listed_at, directory) = (loaded.written_at, hash(name::split(&loaded.key).0));
        for &(id, mtime, size_bytes) in &loaded.earlier {
            self.earlier.insert(id.0, Leftover { id, mtime, size_bytes, listed_at, directory, scope });
        }
        self.names.extend(loaded.attributes.iter().map(|entry| (hash(entry.path.as_str()), owner)));
        self.contents.extend(loaded.contents.drain(..).map(|(id, contents)| (id, Contents { scope, ..contents })));
        self.blocks.extend(loaded.blocks.drain(..));
    }

    /// Adds a manifest that has been read to its end. Returns false if no export wrote it, so that it is data.
    pub fn add(&mut self, mut loaded: Loading, is_directory_tier: bool) -> bool {
        let Some(manifest) = Manifest::decode(loaded.reader.header()) else {
            // The claim of an export in progress, or the manifest of a later release.
            return serde_json::from_slice::<Author>(loaded.reader.header()).is_ok();
        };
        self.add_records(&mut loaded, &manifest, None);
        let (directory, own_name) = name::split(&loaded.key);
        let (files, bytes) = loaded.totals;
        self.unseen.extend(loaded.keys);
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
    pub fn add_owned_hashes(&mut self, mut loaded: Loading, etag: &str) {
        if let Some((manifest, owner)) = Manifest::decode(loaded.reader.header()).zip(owner(etag)) {
            self.add_records(&mut loaded, &manifest, Some(owner));
            let directory = hash(name::split(&loaded.key).0);
            self.listed_above.extend(loaded.files.iter().map(|(id, _)| (directory, id.0, owner)));
        }
    }

    /// Returns the recorded BLAKE3 of this version of an object, in hexadecimal.
    #[must_use]
    pub fn blake3(&self, key: &str, etag: &str) -> Option<String> {
        if self.contents.is_empty() {
            return None;
        }
        let contents = self.contents.get(&contents_id(key, etag))?;
        contents.scope.applies_to(owner(etag)).then(|| contents.blake3.to_hex().to_string())
    }

    /// The records of all versions of an object that has this ETag now.
    fn versions(&self, key: &str, etag: &str) -> Vec<&Contents> {
        let key = hash(key);
        let all = self.contents.range((key, 0)..=(key, u64::MAX)).map(|(_, contents)| contents);
        all.filter(|contents| contents.scope.applies_to(owner(etag))).collect()
    }

    /// [`Self::blake3`] for an object of a delivery that was copied as a whole, unless its manifests disagree.
    #[must_use]
    pub fn blake3_in_copy(&self, key: &str, etag: &str, size_bytes: u64) -> Option<String> {
        let mut versions = self.versions(key, etag);
        versions.retain(|it| it.size_bytes == size_bytes && !it.is_earlier);
        let blake3 = versions.first()?.blake3;
        versions.iter().all(|it| it.scope.is_copy && it.blake3 == blake3).then(|| blake3.to_hex().to_string())
    }

    /// Returns the size that a delivered file had, if no delivery has written it with `size_bytes`.
    #[must_use]
    pub fn other_listed_size(&self, key: &str, etag: &str, size_bytes: u64) -> Option<u64> {
        let versions = self.versions(key, etag);
        let listed = versions.iter().find(|it| !it.is_earlier)?;
        versions.iter().all(|it| it.size_bytes != size_bytes).then_some(listed.size_bytes)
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

    /// The record of `key` as a leftover, unless another output to the same destination has that key now.
    fn leftover(&self, key: &str, owner: Option<u32>) -> Option<&Leftover> {
        self.earlier.get(&hash(key)).filter(|old| {
            old.scope.applies_to(owner)
                && !self.lists(key)
                && owner.is_none_or(|uid| !self.listed_above.contains(&(old.directory, old.id.0, uid)))
        })
    }

    /// Whether only an earlier delivery than the last had this object. One that was put there afterwards is not meant.
    #[must_use]
    pub fn is_earlier(&self, key: &str, etag: &str, size_bytes: u64, mtime: Timestamp) -> bool {
        self.leftover(key, owner(etag)).is_some_and(|old| old.id == file_id(key, etag) || old.is(size_bytes, mtime))
    }

    /// [`Self::is_earlier`] for a symlink of a directory tier, or for a directory, whose key ends in `/`.
    #[must_use]
    pub fn is_earlier_name(&self, key: &str, uid: u32, mtime: Timestamp) -> bool {
        // A directory's time changes with its entries.
        self.leftover(key, Some(uid)).is_some_and(|old| key.ends_with('/') || old.is(0, mtime))
            && [None, Some(uid)].iter().all(|owner| !self.names.contains(&(hash(name::trim(key)), *owner)))
    }

    /// Whether earlier deliveries have left something in the source, and the last ones have nothing there.
    #[must_use]
    pub fn has_only_leftovers(&self) -> bool {
        !self.earlier.is_empty() && self.files.is_empty() && self.listed_above.is_empty() && self.names.is_empty()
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
