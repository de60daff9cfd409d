//! Describes an inode of a snapshot, and finds what differs from an earlier upload.

use std::collections::BTreeMap;

use forebay_types::{Attr, ByteRange, Extent, FileKind, InodeId, Location, limits};
use forebay_wire::meta::DirEntry;
use forebay_wire::xattr;

use super::record::{ATIME, DATA, ENTRY, INODE, XATTR};
use super::{Data, Entry, Hex, Inode, Object, Parts, Record, SPAN_BYTES, Value, Xattr, hash};

/// Returns an inode's `id`. Ids ascend when the shards are read one after the other.
pub fn id_of(ino: InodeId) -> u64 {
    ino.0.rotate_right(limits::SHARD_BITS)
}

/// The inverse of [`id_of`].
pub fn ino_of(id: u64) -> InodeId {
    InodeId(id.rotate_left(limits::SHARD_BITS))
}

/// Returns the values of an inode, except those of its data.
pub fn describe(attr: &Attr, target: &[u8], mut xattrs: Vec<(Vec<u8>, Vec<u8>)>, entries: &[DirEntry]) -> Parts {
    let inode = Inode {
        kind: attr.kind.into(),
        mode: attr.mode & 0o7777,
        uid: attr.uid,
        gid: attr.gid,
        size: if attr.kind == FileKind::Regular { attr.size } else { 0 },
        mtime: attr.mtime.into(),
        rdev: attr.device(),
        sealed: attr.sealed,
        target: Hex(if attr.kind == FileKind::Symlink { target.to_vec() } else { Vec::new() }),
    };
    let mut parts = Parts::from([((INODE, 0), Value::Inode(inode)), ((ATIME, 0), Value::Atime(attr.atime.into()))]);
    // These describe the state of one cluster.
    xattrs.retain(|(name, _)| !xattr::is_internal(name));
    xattrs.sort();
    for (rank, (name, value)) in xattrs.into_iter().enumerate() {
        parts.insert((XATTR, rank as u64), Value::Xattr(Xattr { name: Hex(name), value: Hex(value) }));
    }
    for entry in entries.iter().filter(|entry| !matches!(&entry.name[..], b"." | b"..")) {
        let value = Entry { name: Hex(entry.name.to_vec()), id: id_of(entry.ino) };
        parts.insert((ENTRY, entry.cookie), Value::Entry(value));
    }
    parts
}

/// The data of one record: a longest run without holes within an aligned [`SPAN_BYTES`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The range of the file.
    pub range: ByteRange,
    /// The extents that cover it exactly.
    pub extents: Vec<Extent>,
}

impl Span {
    /// Returns the digest of the extents. Extents are immutable, so equal digests mean equal data.
    pub fn source(&self) -> String {
        hash(&forebay_wire::encode(&self.extents))
    }
}

/// Divides the sorted extents of a file with `size` bytes into spans.
pub fn spans(extents: &[Extent], size: u64) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for extent in extents.iter().filter(|extent| extent.location != Location::Hole) {
        let (mut at, end) = (extent.range.offset, extent.range.end().min(size));
        while at < end {
            let range = ByteRange::between(at, end.min((at / SPAN_BYTES + 1) * SPAN_BYTES));
            match spans.last_mut() {
                Some(last) if last.range.end() == at && last.range.offset / SPAN_BYTES == at / SPAN_BYTES => {
                    last.range.len += range.len;
                    last.extents.extend(extent.clip(range));
                }
                _ => spans.push(Span { range, extents: extent.clip(range).into_iter().collect() }),
            }
            at = range.end();
        }
    }
    spans
}

/// One step in writing a layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Write a record.
    Write(Record),
    /// Read data and write its record.
    Read {
        /// The inode.
        id: u64,
        /// What to read.
        span: Span,
        /// The earlier upload's data at this offset, which is reused if it is equal.
        old: Option<Data>,
    },
}

/// Returns the steps, in the order of a layer, that turn an inode's `old` values into `new` and the data of `spans`.
/// With `is_full`, the layer has no earlier ones, so it repeats what is unchanged. Data is reused only from packs for
/// which `is_stored` holds.
pub fn changes(
    id: u64,
    mut old: Parts,
    (new, spans): (Parts, Vec<Span>),
    is_full: bool,
    is_stored: impl Fn(&Object) -> bool,
) -> Vec<Change> {
    let write = |(part, at): (u8, u64), value: Option<Value>| Change::Write(Record { id, part, at, value });
    let mut steps = BTreeMap::new();
    for (key, value) in new {
        if old.remove(&key).as_ref() != Some(&value) || is_full {
            steps.insert(key, write(key, Some(value)));
        }
    }
    for span in spans {
        let key = (DATA, span.range.offset);
        let before = match old.remove(&key) {
            Some(Value::Data(data)) if data.len == span.range.len && is_stored(&data.pack) => Some(data),
            _ => None,
        };
        if before.as_ref().is_none_or(|data| data.source != span.source()) {
            steps.insert(key, Change::Read { id, span, old: before });
        } else if is_full {
            steps.insert(key, write(key, before.map(Value::Data)));
        }
    }
    if !is_full {
        steps.extend(old.into_keys().map(|key| (key, write(key, None))));
    }
    steps.into_values().collect()
}
