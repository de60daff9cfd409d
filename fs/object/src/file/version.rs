//! A file's ETag, and whether another file is a copy of the one that an ETag names.
//!
//! An ETag is `mtime-size-inode-owner`, in hexadecimal; release 0.1.0 wrote the first three fields. `cp -a` and a
//! restore from a backup change the inode number, so a read accepts a file with the same size, owner and modification
//! time. A time of whole seconds was set by a program and says little about the contents, so such a file's ETag also
//! has its birth time and its directory, and a copy of it is accepted only in a new directory.
//!
//! An import appends the change time as `-tTIME`. A read ignores it, because `chmod`, `ln` and `mv` set that time too.

use std::fs::Metadata;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use super::access::metadata;

const CTIME: &str = "-t";
const SECOND_NS: i128 = 1_000_000_000;
/// The resolutions, in nanoseconds, to which archives and file servers cut times.
const RESOLUTIONS_NS: [i128; 5] = [1, 100, 1_000, 1_000_000, SECOND_NS];

/// The fields of an ETag.
struct Version<'a> {
    mtime_ns: i128,
    size: &'a str,
    inode: &'a str,
    owner: Option<&'a str>,
    born: Option<&'a str>,
    directory: Option<&'a str>,
}

impl<'a> Version<'a> {
    fn parse(etag: &'a str) -> Option<Self> {
        let mut fields = etag.split_once(CTIME).map_or(etag, |(before, _)| before).split('-');
        Some(Self {
            mtime_ns: u128::from_str_radix(fields.next()?, 16).ok()? as i128,
            size: fields.next()?,
            inode: fields.next()?,
            owner: fields.next(),
            born: fields.next().filter(|time| time.starts_with('b')),
            directory: fields.next(),
        })
    }
}

/// Whether two optional fields are equal, as far as both are known.
fn agree(a: Option<&str>, b: Option<&str>) -> bool {
    a.zip(b).is_none_or(|(a, b)| a == b)
}

fn mtime_ns(meta: &Metadata) -> i128 {
    i128::from(meta.mtime()) * SECOND_NS + i128::from(meta.mtime_nsec())
}

pub(super) fn ctime_ns(meta: &Metadata) -> i128 {
    i128::from(meta.ctime()) * SECOND_NS + i128::from(meta.ctime_nsec())
}

fn born_ns(meta: &Metadata) -> Option<i128> {
    Some(meta.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos() as i128)
}

/// Returns the ETag of a file in the directory `dir`.
pub(super) fn etag_of(meta: &Metadata, dir: &OwnedFd) -> io::Result<String> {
    let etag = format!("{:x}-{:x}-{:x}-{:x}", mtime_ns(meta), meta.len(), meta.ino(), meta.uid());
    if meta.mtime_nsec() != 0 {
        return Ok(etag);
    }
    // Inode numbers are reused. Without birth times, the change time at least gives a replaced file another ETag.
    let born = born_ns(meta).map_or_else(|| format!("c{:x}", ctime_ns(meta)), |born| format!("b{born:x}"));
    Ok(format!("{etag}-{born}-{}", directory_id(dir)?))
}

/// What tells a directory from its copies, and stays when it is renamed.
pub(super) fn directory_id(dir: &OwnedFd) -> io::Result<String> {
    let dir = metadata(dir)?;
    Ok(format!("{:x}", dir.ino() ^ born_ns(&dir).unwrap_or(0) as u64))
}

pub(crate) fn with_ctime(etag: &str, ctime_ns: i128) -> String {
    format!("{etag}{CTIME}{ctime_ns:x}")
}

/// Whether an ETag has this change time, or none.
pub(crate) fn has_ctime(etag: &str, ctime_ns: Option<i128>) -> bool {
    agree(etag.split_once(CTIME).map(|(_, time)| time), ctime_ns.map(|time| format!("{time:x}")).as_deref())
}

/// Whether two ETags of a directory tier name the same unchanged file. False for the ETags of object stores.
#[must_use]
pub fn is_same_file(a: &str, b: &str) -> bool {
    Version::parse(a)
        .zip(Version::parse(b))
        .is_some_and(|(a, b)| (a.mtime_ns, a.size, a.inode) == (b.mtime_ns, b.size, b.inode) && agree(a.born, b.born))
}

/// Whether the file with the ETag `found` and the metadata `meta` is a copy of the one that had the ETag `expected`.
pub(super) fn is_copy(expected: &str, found: &str, meta: &Metadata) -> bool {
    let Some((was, is)) = Version::parse(expected).zip(Version::parse(found)) else { return false };
    let has_time = RESOLUTIONS_NS.iter().any(|unit| was.mtime_ns - was.mtime_ns.rem_euclid(*unit) == is.mtime_ns);
    // Two files that are written in one clock tick share their time, but only a copy is younger than its time.
    let is_younger = born_ns(meta).unwrap_or_else(|| ctime_ns(meta)) > was.mtime_ns;
    let is_replaced = was.directory.is_some() && was.directory == is.directory;
    // A recall reads as root. Without the owner, a user could move another's private file into the place of their own.
    let has_owner = if was.owner.is_some() { was.owner == is.owner } else { meta.mode() & 0o004 != 0 };
    has_time && is_younger && !is_replaced && was.size == is.size && has_owner
}

/// Adds an owner to an ETag of release 0.1.0, which has none and so accepts only copies that every user may read.
/// Returns `None` for any other ETag.
#[must_use]
pub fn with_owner(etag: &str, uid: u32) -> Option<String> {
    Version::parse(etag).filter(|version| version.owner.is_none()).map(|_| format!("{etag}-{uid:x}"))
}

/// Whether two ETags have the same owner.
#[must_use]
pub fn has_same_owner(a: &str, b: &str) -> bool {
    Version::parse(a).zip(Version::parse(b)).is_some_and(|(a, b)| a.owner.is_some() && a.owner == b.owner)
}

/// Whether two ETags have the same size.
pub(super) fn has_same_size(a: &str, b: &str) -> bool {
    Version::parse(a).zip(Version::parse(b)).is_some_and(|(a, b)| a.size == b.size)
}
