//! The keys of evicted objects, which tell the collector which cluster, filesystem and session wrote them.
//!
//! A key is `.forebay-evicted/<cluster>-<filesystem>/<xx>/<session>-<random>.1`. `xx` is the first byte of the random
//! id, which bounds the directories of a directory tier, and `.1` is the version of the [layout](super::blocks).
//! Release 0.1.0 wrote plain data to `.forebay-evicted/<filesystem>/<inode>/<version>-<offset>-<random>`.

use forebay_types::{FsId, InodeId, SessionId, Uuid};

use crate::name::{self, EVICTED_PREFIX};

const SUFFIX: &str = ".1";

/// The directory of a filesystem's evicted objects.
#[must_use]
pub fn directory(cluster: Uuid, fs: FsId) -> String {
    format!("{EVICTED_PREFIX}/{cluster}-{}", fs.0)
}

/// The directory in which release 0.1.0 put the objects of every cluster's filesystem with this id.
#[must_use]
pub fn legacy_directory(fs: FsId) -> String {
    format!("{EVICTED_PREFIX}/{}", fs.0)
}

/// Returns the key of a new object. Only `session` may create references to it.
#[must_use]
pub fn new(directory: &str, session: SessionId, random: Uuid) -> String {
    format!("{directory}/{:02x}/{}-{random}{SUFFIX}", random.0[0], session.0)
}

/// Returns the key of a new object with plain data, as release 0.1.0 wrote it.
#[must_use]
pub fn new_legacy(fs: FsId, ino: InodeId, version: u64, offset: u64, random: Uuid) -> String {
    format!("{}/{}/{version}-{offset}-{:016x}", legacy_directory(fs), ino.0, u128::from_be_bytes(random.0) as u64)
}

/// Returns the session that wrote an object, or `None` unless [`new`] made the key for this directory.
#[must_use]
pub fn writer(directory: &str, key: &str) -> Option<SessionId> {
    let (session, random) = name::split(key).1.strip_suffix(SUFFIX)?.split_once('-')?;
    let session = SessionId(session.parse().ok()?);
    (new(directory, session, random.parse().ok()?) == key).then_some(session)
}

/// Whether release 0.1.0 could have written this key for the filesystem.
#[must_use]
pub fn is_legacy(fs: FsId, key: &str) -> bool {
    let numbers = || {
        let (ino, name) = key.strip_prefix(&legacy_directory(fs))?.strip_prefix('/')?.split_once('/')?;
        let (version, rest) = name.split_once('-')?;
        let (offset, random) = rest.split_once('-')?;
        let are_decimal = [ino, version, offset].iter().all(|number| number.parse::<u64>().is_ok());
        Some(are_decimal && random.len() == 16 && u64::from_str_radix(random, 16).is_ok())
    };
    numbers() == Some(true)
}

/// Whether a key is that of evicted data, of any release, in this tier or in one that is attached below it.
#[must_use]
pub fn is_evicted(key: &str) -> bool {
    key.split('/').any(|part| part == EVICTED_PREFIX)
}

/// Whether an object has checksums between its blocks.
#[must_use]
pub fn has_checksums(key: &str) -> bool {
    key.ends_with(SUFFIX) && is_evicted(key)
}

/// Identifies an evicted object, through whichever tier it is reached. A collision only keeps an object too long.
#[must_use]
pub fn digest(key: &str) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&blake3::hash(name::split(key).1.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(first)
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
