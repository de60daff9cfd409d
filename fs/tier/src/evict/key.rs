//! The keys of evicted objects, which tell the collector which cluster, filesystem and session wrote them.
//!
//! A key is `.forebay-evicted/<cluster>-<filesystem>/<xx>/<session>-<random>.1`. `xx` is the first byte of the random
//! id, which bounds the directories of a directory tier, and `.1` is the version of the [layout](super::blocks).
//! That of an encrypted filesystem is `.2`.
//! Release 0.1.0 wrote plain data to `.forebay-evicted/<filesystem>/<inode>/<version>-<offset>-<random>`.

use forebay_types::{FsId, SessionId, TierId, Uuid};
use forebay_wire::access::site_tier;

use crate::name::{self, EVICTED_PREFIX};

const SUFFIX: &str = ".1";
/// The suffix of the encrypted layout.
pub(crate) const ENCRYPTED_SUFFIX: &str = ".2";
/// The directory, below a filesystem's, of the copies of imported objects that an export has replaced.
const REPLACED: &str = "replaced";

/// The directory of a filesystem's evicted objects.
pub fn directory(cluster: Uuid, fs: FsId) -> String {
    format!("{EVICTED_PREFIX}/{cluster}-{}", fs.0)
}

/// The directory in which release 0.1.0 put the objects of every cluster's filesystem with this id.
pub fn legacy_directory(fs: FsId) -> String {
    format!("{EVICTED_PREFIX}/{}", fs.0)
}

/// Returns the key of a new object. Only `session` may create references to it.
pub fn new(directory: &str, session: SessionId, random: Uuid) -> String {
    format!("{directory}/{:02x}/{}-{random}{SUFFIX}", random.0[0], session.0)
}

/// [`new`] for an encrypted filesystem.
pub fn new_encrypted(directory: &str, session: SessionId, random: Uuid) -> String {
    new(directory, session, random).trim_end_matches(SUFFIX).to_owned() + ENCRYPTED_SUFFIX
}

/// Returns the session that wrote an object, or `None` unless [`new`] made the key for this directory.
pub fn writer(directory: &str, key: &str) -> Option<SessionId> {
    let (session, random) = name::split(key).1.split_once('.')?.0.split_once('-')?;
    let (session, random) = (SessionId(session.parse().ok()?), random.parse().ok()?);
    [new, new_encrypted].iter().any(|key_of| key_of(directory, session, random) == key).then_some(session)
}

/// Whether release 0.1.0 could have written this key for the filesystem.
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
pub fn is_evicted(key: &str) -> bool {
    key.split('/').any(|part| part == EVICTED_PREFIX)
}

/// Whether an object has checksums or tags between its blocks.
pub fn has_checksums(key: &str) -> bool {
    (key.ends_with(SUFFIX) && is_evicted(key)) || is_encrypted(key)
}

/// Whether an object has the encrypted layout.
pub fn is_encrypted(key: &str) -> bool {
    key.ends_with(ENCRYPTED_SUFFIX) && is_evicted(key)
}

/// Identifies an evicted object, through whichever tier it is reached. A collision only keeps an object too long.
pub fn digest(key: &str) -> u64 {
    hash(name::split(key).1)
}

fn hash(text: &str) -> u64 {
    let mut first = [0; 8];
    first.copy_from_slice(&blake3::hash(text.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(first)
}

/// Returns the key of the object that identifies a tier.
pub fn identity(directory: &str, tier: TierId) -> String {
    format!("{directory}/tier-{}.id", tier.0)
}

/// Identifies an imported object, in any version and with anybody's keys.
pub fn import_digest(tier: TierId, key: &str) -> u64 {
    hash(&format!("{}/{key}", site_tier(tier).0))
}

/// Returns the key of the saved copy of one version of an imported object.
pub fn replaced(directory: &str, import_digest: u64, etag: &str) -> String {
    format!("{directory}/{REPLACED}/{import_digest:016x}-{:016x}{SUFFIX}", hash(etag))
}

/// Returns the key of the saved copy of an imported object that had another ETag than `etag` by then.
pub fn replaced_after_change(directory: &str, import_digest: u64, etag: &str) -> String {
    // No ETag has a line break.
    replaced(directory, import_digest, &format!("{etag}\nchanged"))
}

/// Returns the [`import_digest`] in a key of [`replaced`], or `None` for any other key.
pub fn replaced_digest(directory: &str, key: &str) -> Option<u64> {
    let name = key.strip_prefix(directory)?.strip_prefix(&format!("/{REPLACED}/"))?.strip_suffix(SUFFIX)?;
    u64::from_str_radix(name.split_once('-')?.0, 16).ok()
}

/// Returns the directories that a filesystem's objects can be in, innermost first.
pub fn directories(directory: &str) -> Vec<String> {
    let inner = (0..=u8::MAX).map(|first| format!("{directory}/{first:02x}"));
    inner.chain([format!("{directory}/{REPLACED}"), directory.to_owned(), EVICTED_PREFIX.to_owned()]).collect()
}

#[cfg(test)]
#[path = "key_tests.rs"]
mod tests;
