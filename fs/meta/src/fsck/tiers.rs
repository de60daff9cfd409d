//! Reads from the extent table which files have data in cold tiers, and which objects they reference.

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{Attr, FsId, InodeId, Location, ObjectRef, Timestamp};
use forebay_wire::meta::{FsckReply, MetaError};
use forebay_wire::tier::ColdFile;

use crate::error::ShardError;
use crate::key;
use crate::record::{ExtentRecord, decode};
use crate::shard::{Export, Shard};
use crate::snapshot::View;

/// Extents read for one reply. The shard applies no log entry meanwhile.
const PAGE: usize = 1024;

/// An extent whose data is in a cold tier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ColdExtent {
    /// The live filesystem.
    pub fs: FsId,
    pub ino: InodeId,
    /// For an extent that only snapshots have: the newest one that had it.
    pub until: Option<FsId>,
    pub len: u64,
    /// Its data.
    pub object: ObjectRef,
    /// Its key, without the prefix that differs between replicas.
    pub position: Vec<u8>,
}

/// Decodes a row of the extent table, if it is readable and cold.
fn cold_extent(row: &[u8], value: &[u8]) -> Option<ColdExtent> {
    let ExtentRecord { len, location: Location::Object(object) } = decode("extent", value).ok()? else { return None };
    let fs = key::fs_of(row);
    let until = row.last_chunk().filter(|_| fs.is_history()).map(|until| FsId(u32::from_be_bytes(*until)));
    let fs = FsId(fs.0 & !FsId(0).history().0);
    Some(ColdExtent { fs, ino: key::ino_of(row), until, len, object, position: row.get(3..)?.to_vec() })
}

impl<K: Kv> Shard<K> {
    /// Whether most of a file's hot bytes are reserved holes, which no eviction frees.
    pub fn is_mostly_reserved(&self, fs: FsId, ino: InodeId) -> bool {
        let inode = self.view(Timestamp::default()).inode(fs, ino).ok().flatten();
        inode.is_some_and(|inode| inode.reservation.unused_bytes > crate::quota::space(&inode).bytes / 2)
    }

    /// Returns the cold extents in a page of the extent table, which covers all filesystems and snapshots, and the
    /// position of the next page. The first page is at the empty position.
    pub fn cold_extents(&self, from: &[u8]) -> Result<(Vec<ColdExtent>, Option<Vec<u8>>), ShardError> {
        let (start, end) = self.keys().all(b'E');
        let rows = self.kv().scan(&start.max(self.keys().whole(from)), &end, PAGE + 1)?;
        let cold = rows.iter().take(PAGE).filter_map(|(row, value)| cold_extent(row, value));
        Ok((cold.collect(), rows.get(PAGE).map(|(row, _)| row[3..].to_vec())))
    }

    /// Whether an extent of [`Self::cold_extents`] still references its object.
    pub fn has_cold_extent(&self, extent: &ColdExtent) -> Result<bool, ShardError> {
        let row = self.keys().whole(&extent.position);
        let now = self.kv().get(&row)?.and_then(|value| cold_extent(&row, &value));
        Ok(now.is_some_and(|now| now.object == extent.object))
    }

    /// Serves [`FsckRead::ColdFiles`](forebay_wire::meta::FsckRead::ColdFiles). `fs` may be the id of a snapshot.
    pub fn cold_files(&self, fs: FsId, (ino, offset): (InodeId, u64)) -> Result<FsckReply, MetaError> {
        let live = self.view(Timestamp::default());
        let snapshot = fs.is_snapshot().then(|| View::open(&live, fs)).transpose()?;
        let (tx, fs) = match &snapshot {
            Some(view) => (view.tx(), view.fs),
            None => (self.view(Timestamp::default()), fs),
        };
        let rows = tx.scan(&(tx.keys.extent(fs, ino, offset), tx.keys.of_fs(b'E', fs).1), PAGE + 1)?;
        let position = |row: &[u8]| (InodeId(key::number(row, 8)), key::number(row, 16));
        let mut files: Vec<ColdFile> = Vec::new();
        for (row, value) in rows.iter().take(PAGE) {
            let ExtentRecord { len, location } = decode("extent", value)?;
            let Location::Object(object) = location else { continue };
            let (ino, _) = position(row);
            match files.last_mut() {
                Some(last) if (last.ino, last.tier) == (ino, object.tier) => last.bytes += len,
                _ => files.push(ColdFile { ino, tier: object.tier, bytes: len, key: object.key }),
            }
        }
        Ok(FsckReply::ColdFiles { files, next: rows.get(PAGE).map(|(row, _)| position(row)) })
    }
}

impl<K: Kv> Export<K> {
    /// Visits the object of every cold extent, in all filesystems and from one snapshot. Fails at an unreadable extent,
    /// which might reference any object.
    pub fn visit_objects(&self, mut visit: impl FnMut(&ObjectRef)) -> Result<(), ShardError> {
        let mut unreadable = None;
        self.visit_table(b'E', &mut |_, value| {
            match decode("extent", value) {
                Ok(ExtentRecord { location: Location::Object(object), .. }) => visit(&object),
                Ok(_) => {}
                Err(error) => unreadable = Some(error),
            }
            unreadable.is_none()
        })?;
        unreadable.map_or(Ok(()), Err)
    }

    /// Visits the inode and the value of every live extended attribute with this name.
    pub fn visit_xattr(&self, name: &[u8], mut visit: impl FnMut(FsId, InodeId, &[u8])) -> Result<(), ShardError> {
        self.visit_table(b'X', &mut |row, value| {
            if row.get(16..) == Some(name)
                && let Ok(value) = decode::<Bytes>("extended attribute", value)
            {
                visit(key::fs_of(row), key::ino_of(row), &value);
            }
            true
        })
    }

    /// The attributes of a file that exists now and is not frozen.
    pub fn unfrozen_file(&self, fs: FsId, ino: InodeId) -> Result<Option<Attr>, ShardError> {
        Ok(self.inode(fs, ino)?.filter(|inode| !inode.frozen).map(|inode| inode.attr))
    }
}
