//! The JSON of an upload. The names of fields and variants are the format.

use std::collections::BTreeMap;

use forebay_crypto::DataKey;
use forebay_types::{FileKind, Timestamp, Uuid};
use forebay_wire::access::WrappedKey;
use serde::{Deserialize, Serialize};

use super::{ENCRYPTED_FORMAT, FORMAT, LAYERS_MAX, Locator, Malformed, OBJECTS, PACK_BYTES, hash};
use crate::evict::key::ENCRYPTED_SUFFIX;

pub(super) const INODE: u8 = 0;
pub(super) const ATIME: u8 = 1;
pub(super) const XATTR: u8 = 2;
pub(super) const ENTRY: u8 = 3;
pub(super) const DATA: u8 = 4;

/// The leading digits of the run and of the data's hash that form an object's key. Some stores put the whole key,
/// encoded, into one file name, which leaves about 130 bytes.
const RUN_DIGITS: usize = 16;
const NAME_DIGITS: usize = 40;

/// The values of one inode, by `part` and `at`.
pub type Parts = BTreeMap<(u8, u64), Value>;

/// The description of one upload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Manifest {
    /// The version of the format.
    pub format: u32,
    /// The id of the cluster that wrote it.
    pub cluster: String,
    /// The filesystem's id in that cluster.
    pub fs: u32,
    /// The snapshot's number.
    pub number: u32,
    /// The filesystem's name.
    pub filesystem: String,
    /// The snapshot's name.
    pub snapshot: String,
    /// When the snapshot was taken, in seconds since 1970.
    pub time_s: i64,
    /// The filesystem's compression setting.
    pub compression: String,
    /// The `id` of the root directory.
    pub root: u64,
    /// Inodes other than directories.
    pub files: u64,
    /// Their data, without holes.
    pub bytes: u64,
    /// The segments of each layer, oldest layer first.
    pub layers: Vec<Vec<Object>>,
    /// The key of an encrypted upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<WrappedKey>,
}

impl Manifest {
    /// Decodes the manifest that was read from `locator`.
    ///
    /// # Errors
    /// [`Malformed`] if it is invalid, has another format, or is that of another upload.
    pub fn decode(locator: &Locator, data: &[u8]) -> Result<Self, Malformed> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let invalid = |error: serde_json::Error| Malformed(format!("it is not a manifest: {error}"));
        let format = serde_json::from_slice::<Version>(data).map_err(invalid)?.format;
        if !(FORMAT..=ENCRYPTED_FORMAT).contains(&format) {
            let fault =
                format!("it has format {format}, and this release reads up to {ENCRYPTED_FORMAT}: upgrade Forebay");
            return Err(Malformed(fault));
        }
        let manifest: Self = serde_json::from_slice(data).map_err(invalid)?;
        let repository = format!("{}-{}", manifest.cluster, manifest.fs);
        if repository != locator.repository || manifest.number != locator.number {
            return Err(Malformed(format!("it is the manifest of upload {} in {repository}", manifest.number)));
        }
        if manifest.key.is_some() != (format == ENCRYPTED_FORMAT) {
            return Err(Malformed(format!("its key does not fit format {format}")));
        }
        let fits = |segment: &Object| segment.is_valid() && segment.is_encrypted() == manifest.key.is_some();
        if manifest.layers.len() > LAYERS_MAX || !manifest.layers.iter().flatten().all(fits) {
            return Err(Malformed("its list of segments is invalid".to_owned()));
        }
        Ok(manifest)
    }

    /// Encodes the manifest.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialize")
    }
}

/// The marker of an unfinished upload.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Marker {
    /// 32 random hexadecimal digits. The first 16 are the directory of the objects that the upload writes.
    pub run: String,
}

impl Marker {
    /// Returns the run of an encoded marker.
    ///
    /// # Errors
    /// [`Malformed`] if it is not a marker.
    pub fn decode(data: &[u8]) -> Result<Uuid, Malformed> {
        let run = serde_json::from_slice::<Self>(data).ok().and_then(|marker| marker.run.parse().ok());
        run.ok_or_else(|| Malformed("it is not the marker of an upload".to_owned()))
    }

    /// Encodes the marker of a run.
    pub fn encode(run: Uuid) -> Vec<u8> {
        serde_json::to_vec(&Self { run: run.to_string() }).expect("strings always serialize")
    }
}

/// A reference to a pack or a segment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug, Default)]
pub struct Object {
    /// Its key below the repository.
    pub key: String,
    /// The size of its data, without checksums.
    pub bytes: u64,
}

impl Object {
    /// Returns the object in which `run` stores `data`.
    pub fn of(run: Uuid, data: &[u8], key: Option<&DataKey>) -> Self {
        let (name, suffix) = key.map_or_else(|| (hash(data), ".1"), |key| (key.hash(data), ENCRYPTED_SUFFIX));
        let key = format!("{OBJECTS}/{}/{}{suffix}", &run.to_string()[..RUN_DIGITS], &name[..NAME_DIGITS]);
        Self { key, bytes: data.len() as u64 }
    }

    fn is_encrypted(&self) -> bool {
        self.key.ends_with(ENCRYPTED_SUFFIX)
    }

    /// Whether a key below the repository is that of a pack or a segment.
    pub fn is_key(key: &str) -> bool {
        let is_hex = |text: &str, len: usize| text.len() == len && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let stem = key.strip_suffix(".1").or(key.strip_suffix(ENCRYPTED_SUFFIX));
        let parts = || stem?.strip_prefix(OBJECTS)?.strip_prefix('/')?.split_once('/');
        parts().is_some_and(|(run, name)| is_hex(run, RUN_DIGITS) && is_hex(name, NAME_DIGITS))
    }

    pub(super) fn is_valid(&self) -> bool {
        Self::is_key(&self.key) && (1..=PACK_BYTES).contains(&self.bytes)
    }

    /// The tags of an encrypted object have already bound its data to its name.
    pub(super) fn is_named_after(&self, data: &[u8]) -> bool {
        self.is_encrypted() || self.key.ends_with(&format!("/{}.1", &hash(data)[..NAME_DIGITS]))
    }
}

/// One line of a segment.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Record {
    /// The inode.
    pub id: u64,
    /// The kind of value.
    pub part: u8,
    /// The position among the inode's values of that kind.
    pub at: u64,
    /// `None` removes the record of an earlier layer.
    pub value: Option<Value>,
}

impl Record {
    pub(super) fn key(&self) -> (u64, u8, u64) {
        (self.id, self.part, self.at)
    }
}

/// The value of a record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// The attributes.
    Inode(Inode),
    /// The access time.
    Atime(Time),
    /// An extended attribute.
    Xattr(Xattr),
    /// An entry of a directory.
    Entry(Entry),
    /// A range of a file's data.
    Data(Data),
}

/// The attributes of an inode.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Inode {
    /// File type.
    pub kind: Kind,
    /// Permission bits.
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    /// The size of a regular file; otherwise 0.
    pub size: u64,
    /// Modification time.
    pub mtime: Time,
    /// Device number, in the 32-bit encoding of Linux.
    pub rdev: u32,
    /// Whether the file's data is immutable.
    pub sealed: bool,
    /// The target of a symlink; otherwise empty.
    pub target: Hex,
}

/// A file type.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A Unix domain socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl From<FileKind> for Kind {
    fn from(kind: FileKind) -> Self {
        match kind {
            FileKind::Regular => Self::File,
            FileKind::Directory => Self::Directory,
            FileKind::Symlink => Self::Symlink,
            FileKind::Fifo => Self::Fifo,
            FileKind::Socket => Self::Socket,
            FileKind::CharDevice => Self::CharDevice,
            FileKind::BlockDevice => Self::BlockDevice,
        }
    }
}

/// Seconds and nanoseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Time(pub i64, pub u32);

impl From<Timestamp> for Time {
    fn from(time: Timestamp) -> Self {
        Self(time.secs, time.nanos)
    }
}

impl From<Time> for Timestamp {
    fn from(time: Time) -> Self {
        Self { secs: time.0, nanos: time.1 }
    }
}

/// An extended attribute.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Xattr {
    pub name: Hex,
    pub value: Hex,
}

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Entry {
    pub name: Hex,
    /// Its inode.
    pub id: u64,
}

/// Where a range of a file's data is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Data {
    /// The range's length.
    pub len: u64,
    pub pack: Object,
    /// The offset in the pack's data.
    pub offset: u64,
    /// The hash of the range's data.
    pub hash: String,
    /// The hash of the extents that it was read from. Only later uploads use it.
    pub source: String,
}

/// Bytes that are written as hexadecimal digits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
#[serde(try_from = "String", into = "String")]
pub struct Hex(pub Vec<u8>);

impl From<Hex> for String {
    fn from(bytes: Hex) -> Self {
        let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
        bytes.0.iter().flat_map(|&byte| [digit(byte >> 4), digit(byte & 15)]).collect()
    }
}

impl TryFrom<String> for Hex {
    type Error = Malformed;

    fn try_from(text: String) -> Result<Self, Malformed> {
        let digit = |letter: u8| char::from(letter).to_digit(16);
        let byte = |pair: &[u8]| Some(((digit(pair[0])? << 4) | digit(*pair.get(1)?)?) as u8);
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
        bytes.map(Self).ok_or_else(|| Malformed("a name or value is not hexadecimal".to_owned()))
    }
}
