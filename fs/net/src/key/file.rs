//! The key file: one key on each line, as 64 hexadecimal digits, the current key first. It has mode 0600.
//! Blank lines and spaces do not count.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use forebay_program::draft::{Draft, sync_folder};

use super::{KEY_BYTES, KeyError, MAX_KEYS, Secret, credential, fingerprint, random_secret, to_hex};

/// Permission bits that a key file must not have: any for others, and write for the group.
const FOREIGN_BITS: u32 = 0o027;
/// More than the longest valid file.
const READ_LIMIT: u64 = 4096;

/// A key file that is being changed by a step of a rotation.
pub struct KeyFile {
    path: PathBuf,
    /// The keys that the file had when it was opened.
    before: Vec<Secret>,
    keys: Vec<Secret>,
}

impl KeyFile {
    /// Reads the file at `path`.
    pub fn open(path: &Path) -> Result<Self, KeyError> {
        let keys = read(path)?;
        Ok(Self { path: path.to_owned(), before: keys.clone(), keys })
    }

    /// The fingerprints of the keys, the current one first.
    pub fn fingerprints(&self) -> Vec<String> {
        self.keys.iter().map(fingerprint).collect()
    }

    /// Appends a random key, and returns its fingerprint.
    pub fn add(&mut self) -> Result<String, KeyError> {
        if self.keys.len() >= MAX_KEYS {
            return Err(self.refusal(format!("it holds {MAX_KEYS} keys, which is the limit; retire one first")));
        }
        let secret = random_secret()?;
        self.keys.push(secret);
        Ok(fingerprint(&secret))
    }

    /// Makes the key with this fingerprint the current one.
    pub fn promote(&mut self, key: &str) -> Result<(), KeyError> {
        let at = self.position(key)?;
        self.keys[..=at].rotate_right(1);
        Ok(())
    }

    /// Removes the key with this fingerprint, which must not be the current one.
    pub fn retire(&mut self, key: &str) -> Result<(), KeyError> {
        let at = self.position(key)?;
        if at == 0 {
            return Err(self.refusal(format!("{key} is the current key; promote another one first")));
        }
        self.keys.remove(at);
        Ok(())
    }

    /// Returns the error for a step that is not taken.
    pub fn refusal(&self, reason: String) -> KeyError {
        KeyError::Step { path: self.path.clone(), reason }
    }

    fn position(&self, key: &str) -> Result<usize, KeyError> {
        let all = self.fingerprints();
        let unknown = || self.refusal(format!("it has no key '{key}'; it has: {}", all.join(", ")));
        all.iter().position(|held| held == key).ok_or_else(unknown)
    }

    /// Replaces the file atomically and durably. It keeps its owner, group and mode, and a link to it stays a link.
    pub fn save(&self) -> Result<(), KeyError> {
        replace(&self.path, &text_of(&self.keys), || match read(&self.path)? == self.before {
            true => Ok(()),
            false => Err(self.refusal("another program has changed it meanwhile; run the command again".into())),
        })
    }
}

/// Replaces a file as [`KeyFile::save`] describes, if `check` succeeds at the last moment.
pub(super) fn replace(path: &Path, text: &str, check: impl Fn() -> Result<(), KeyError>) -> Result<(), KeyError> {
    let io = |source| KeyError::Io { path: path.to_owned(), source };
    let target = path.canonicalize().map_err(io)?;
    let draft = Draft::new(&target, text.as_bytes()).and_then(|draft| draft.like(&target, 0o600)).map_err(io)?;
    check()?;
    draft.commit().map_err(io)
}

/// Reads the cluster keys of a file. There is at least one.
pub(super) fn read(path: &Path) -> Result<Vec<Secret>, KeyError> {
    let text = read_text(path)?;
    match credential::parse(path, &text)? {
        Some(_) => Err(credential::not_the_cluster_key(path)),
        None => keys_in(path, &text),
    }
}

pub(super) fn keys_in(path: &Path, text: &str) -> Result<Vec<Secret>, KeyError> {
    parse(text).ok_or_else(|| KeyError::Format { path: path.to_owned() })
}

/// Reads a file that others cannot access.
pub(super) fn read_text(path: &Path) -> Result<String, KeyError> {
    let io = |source| KeyError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(io)?;
    let mode = file.metadata().map_err(io)?.mode() & 0o7777;
    if mode & FOREIGN_BITS != 0 {
        return Err(KeyError::Mode { path: path.to_owned(), mode });
    }
    let mut bytes = Vec::new();
    file.take(READ_LIMIT).read_to_end(&mut bytes).map_err(io)?;
    forebay_program::input::text(&bytes).map_err(|error| io(error.into()))
}

pub(super) fn text_of(keys: &[Secret]) -> String {
    keys.iter().map(|key| to_hex(key) + "\n").collect()
}

/// Writes a new file, readable by its owner only, and durable on return.
pub(super) fn create(path: &Path, text: &str) -> Result<(), KeyError> {
    let io = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => KeyError::Exists { path: path.to_owned() },
        _ => KeyError::Io { path: path.to_owned(), source },
    };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(io)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).and_then(|()| sync_folder(path)).map_err(io)
}

fn parse(text: &str) -> Option<Vec<Secret>> {
    let mut keys = Vec::new();
    for line in text.split_whitespace() {
        let key = parse_key(line.as_bytes())?;
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    (1..=MAX_KEYS).contains(&keys.len()).then_some(keys)
}

pub(super) fn parse_key(text: &[u8]) -> Option<Secret> {
    if text.len() != 2 * KEY_BYTES {
        return None;
    }
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|d| d as u8);
    let mut key = [0; KEY_BYTES];
    for (byte, &[high, low]) in key.iter_mut().zip(text.as_chunks().0) {
        *byte = digit(high)? << 4 | digit(low)?;
    }
    Some(key)
}
