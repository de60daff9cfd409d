//! Reads from the extent table which files have data in cold tiers, and which objects they reference.

use forebay_env::Kv;
use forebay_types::{FsId, InodeId, Location, ObjectRef, Timestamp};
use forebay_wire::meta::{FsckReply, MetaError};
use forebay_wire::tier::ColdFile;

use crate::error::ShardError;
use crate::key;
use crate::record::{ExtentRecord, decode};
use crate::shard::{Export, Shard};
use crate::snapshot::View;

/// Extents read for one reply. The shard applies no log entry meanwhile.
const PAGE: usize = 1024;

impl<K: Kv> Shard<K> {
    /// Whether most of a file's hot bytes are reserved holes, which no eviction frees.
    #[must_use]
    pub fn is_mostly_reserved(&self, fs: FsId, ino: InodeId) -> bool {
        let inode = self.view(Timestamp::default()).inode(fs, ino).ok().flatten();
        inode.is_some_and(|inode| inode.reservation.unused_bytes > crate::quota::space(&inode).bytes / 2)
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
}
