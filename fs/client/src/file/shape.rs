//! Operations on a file's size, holes and shared ranges: truncate, `fallocate`, range copies and seeks.
//!
//! Each change is one mutation that is sent after a flush, so no earlier write can be applied after it.

use bytes::Bytes;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, InodeId, Location, limits};
use forebay_wire::meta::{MetaReply, MutateOp, SetAttr, SharedBytes};
use forebay_wire::xattr;

use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::journal::Entry;
use crate::namespace::expect_attr;
use crate::write_back::TO_END;

/// Smaller ranges are copied instead of shared if sharing would take more than one commit. The copy is written back
/// after `close` in a shared stripe, so the caller does not wait.
const SHARED_FROM_BYTES: u64 = 1 << 20;

/// Whether an extent is in an object that eviction wrote.
fn is_evicted(extent: &Extent) -> bool {
    matches!(&extent.location, Location::Object(object) if object.key.split('/').any(|part| part == ".forebay-evicted"))
}

/// What `fallocate` is to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Allocation {
    /// Zero the range.
    pub zero: bool,
    /// Keep the file's size. Otherwise the file grows to at least the end of the range.
    pub keep_size: bool,
}

impl Filesystem {
    /// Flushes a file and sets its size. Dirty data beyond the new size is not written, and stays dirty if this fails.
    pub async fn truncate(&self, cred: &Cred, ino: InodeId, set: SetAttr) -> Result<Attr, ClientError> {
        let Some(size) = set.size else { return self.setattr(cred, ino, set).await };
        self.shards.acquire_to_write(ino).await;
        let file = self.files.get(ino);
        file.until_merged().await;
        let _one_at_a_time = self.write_back.lock_whole(&file).await;
        self.write_back.flush_locked(&file, size).await?;
        file.lock().cuts_begun += 1;
        let discards = !file.lock().journaled.is_empty();
        let _record = discards.then(|| self.shards.leases.recorder.add(&Entry::Truncation { ino, size }));
        let op = MutateOp::SetAttr { ino, set };
        let attr = expect_attr(self.shards.mutate(ino.shard(), cred, op).await?)?;
        self.files.sub_dirty(file.lock().cut(size));
        self.files.forget(ino);
        Ok(attr)
    }

    /// Zeroes or reserves a range of an open file (`fallocate`). Zeroing without extending punches a hole, and ends the
    /// reservation.
    pub async fn fallocate(
        &self,
        ino: InodeId,
        range: ByteRange,
        what: Allocation,
        drop_privileges: bool,
    ) -> Result<(), ClientError> {
        if range.offset.checked_add(range.len).is_none_or(|end| end > limits::FILE_SIZE_MAX) {
            return Err(Errno::TooBig.into());
        }
        let mut attempts = crate::cluster::RetryBudget::new(self.cluster().options().timeout);
        loop {
            match self.fallocate_once(ino, range, what, drop_privileges).await {
                // Space that this client freed may be credited shortly.
                Err(error @ ClientError::Posix(Errno::NoSpace))
                    if self.shards.freed.is_awaited(self.shards.leases.now()) =>
                {
                    attempts.pause(&error).await.map_err(|_| error)?;
                }
                ended => return ended,
            }
        }
    }

    async fn fallocate_once(
        &self,
        ino: InodeId,
        range: ByteRange,
        Allocation { zero, keep_size }: Allocation,
        drop_privileges: bool,
    ) -> Result<(), ClientError> {
        let reserves = !(zero && keep_size);
        // Copying tools preallocate every file. For a file in the mirror that goes into the log and needs no RPC.
        let is_small = reserves && !zero && range.len <= limits::LOGGED_RESERVE_BYTES;
        if is_small {
            self.shards.acquire_to_write(ino).await;
        }
        let draws = is_small && self.shards.leases.delegations.may_grow(ino);
        let op = if reserves {
            let unreserved = match draws {
                true => self.space.draw_unreserved(range.len).await?,
                false => self.space.unreserved_space().await?.0.free_bytes,
            };
            let free_bytes = self.write_back.reservable(range.len, unreserved).await?;
            MutateOp::Reserve { ino, range, zero, keep_size, drop_privileges, free_bytes }
        } else {
            MutateOp::Fallocate { ino, range, zero, keep_size, drop_privileges }
        };
        let file = self.files.get(ino);
        file.until_merged().await;
        let _one_at_a_time = self.write_back.lock_whole(&file).await;
        self.write_back.flush_locked(&file, TO_END).await?;
        let result = self.shards.mutate(ino.shard(), &Cred::ROOT, op).await.and_then(expect_attr);
        file.lock().known.clear();
        if reserves {
            self.space.forget_space(draws).await;
        }
        result.map(drop)
    }

    /// Makes a range read as zeros (`FALLOC_FL_PUNCH_HOLE`); the size stays.
    pub async fn punch(&self, ino: InodeId, range: ByteRange) -> Result<(), ClientError> {
        self.fallocate(ino, range, Allocation { zero: true, keep_size: true }, false).await
    }

    /// Shares a range of one open file with another, or with another offset of itself, without copying data. Returns
    /// the number of bytes shared, which is short if `from` ends early or has very many extents. [`Errno::CrossDevice`]
    /// means that the caller should copy instead: the range is small, its data was just moved, it is evicted and
    /// the files are in different shards, or it has cold data that only its own hashes can verify.
    pub async fn copy_range(
        &self,
        from: InodeId,
        range: ByteRange,
        (to, to_offset): (InodeId, u64),
        drop_privileges: bool,
    ) -> Result<u64, ClientError> {
        let source = self.getattr(from).await?;
        self.accessed(from);
        if self.expected_hash(&source).await?.is_some() {
            return Err(Errno::CrossDevice.into());
        }
        if from.shard() != to.shard() || self.shards.leases.delegations.has_file(to) {
            match range.len.min(source.size.saturating_sub(range.offset)) {
                0 => return Ok(0),
                1..SHARED_FROM_BYTES => return Err(Errno::CrossDevice.into()),
                _ => {}
            }
        }
        self.share_range(from, range, (to, to_offset), drop_privileges).await
    }

    /// The name and value of the attribute with a file's hashes, if it has cold data. A copy of that data needs it too.
    pub async fn expected_hash(&self, file: &Attr) -> Result<Option<(&'static str, Bytes)>, ClientError> {
        if !file.xattrs || file.cold_bytes == 0 {
            return Ok(None);
        }
        for name in [xattr::HASHES, xattr::EXPECTED] {
            match self.getxattr(&Cred::ROOT, file.ino, name.as_bytes()).await {
                Err(ClientError::Posix(Errno::NoData)) => {}
                found => return Ok(Some((name, found?))),
            }
        }
        Ok(None)
    }

    /// [`Self::copy_range`] that also shares a small range, and data that has an [expected hash](Self::expected_hash).
    pub async fn share_range(
        &self,
        from: InodeId,
        range: ByteRange,
        (to, to_offset): (InodeId, u64),
        drop_privileges: bool,
    ) -> Result<u64, ClientError> {
        let is_apart = from.shard() != to.shard();
        // Lock in inode order, so that two copies in opposite directions cannot deadlock.
        let (first, second) = (self.files.get(from.min(to)), self.files.get(from.max(to)));
        tokio::join!(first.until_merged(), second.until_merged());
        let _first = self.write_back.lock_whole(&first).await;
        self.write_back.flush_locked(&first, TO_END).await?;
        let _second = if from == to { None } else { Some(self.write_back.lock_whole(&second).await) };
        if from != to {
            self.write_back.flush_locked(&second, TO_END).await?;
        }
        let op = if is_apart {
            // The source's shard can share only stripes that it knows of.
            self.shards.let_go(from).await?;
            let known = self.fetcher.fetch_extents(from, range).await?;
            // Nothing would keep the collector from deleting the object before the other shard references it.
            if known.extents.iter().any(is_evicted) {
                return Err(Errno::CrossDevice.into());
            }
            let Some(told) = known.range.intersect(ByteRange::new(0, known.attr.size)) else { return Ok(0) };
            MutateOp::Share(SharedBytes::of(&known.extents, told, (to, to_offset), drop_privileges))
        } else {
            MutateOp::CopyRange { from, range, to, to_offset, drop_privileges }
        };
        let reply = self.shards.mutate(to.shard(), &Cred::ROOT, op).await;
        self.files.get(to).lock().known.clear();
        self.files.forget(from);
        self.files.forget(to);
        match reply {
            Ok(MetaReply::Copied { bytes, .. }) => Ok(bytes),
            Ok(_) => Err(ClientError::UnexpectedReply { what: "a copy" }),
            Err(ClientError::Posix(Errno::Stale)) if is_apart => Err(Errno::CrossDevice.into()),
            Err(error) => Err(error),
        }
    }

    /// Makes a cold range of `to` share the hot extents that another file has at the same offsets. The caller must know
    /// that both files hold the same object. Returns the bytes shared, which are fewer if there are very many extents,
    /// and the new attributes.
    pub async fn share_hot_copy(
        &self,
        extents: &[Extent],
        range: ByteRange,
        to: InodeId,
    ) -> Result<(u64, Attr), ClientError> {
        let op = MutateOp::ShareHotCopy(SharedBytes::of(extents, range, (to, range.offset), false));
        let reply = self.shards.mutate(to.shard(), &Cred::ROOT, op).await;
        if let Some(file) = self.files.find(to) {
            file.lock().known.clear();
        }
        match reply? {
            MetaReply::Copied { bytes, attr } => Ok((bytes, attr)),
            _ => Err(ClientError::UnexpectedReply { what: "a copy" }),
        }
    }

    /// The first byte at or after `offset` that is data (or, with `hole`, that is a hole; the end of the file counts
    /// as one). `ENXIO` where there is none.
    pub async fn seek(&self, ino: InodeId, offset: u64, hole: bool) -> Result<u64, ClientError> {
        self.until_merged(ino).await;
        self.write_back.settle(ino).await?;
        let (file, mut at) = (self.files.get(ino), offset);
        loop {
            let rest = ByteRange::between(at, u64::MAX);
            // The cached window serves many seeks from hole to hole. Past it, request the whole rest, which may be
            // terabytes of hole.
            let known = if at == offset {
                self.fetcher.extents(&file, ByteRange::new(at, 1)).await?
            } else {
                self.fetcher.fetch_extents(ino, rest).await?
            };
            let size = known.attr.size;
            if offset >= size {
                return Err(Errno::NoDevice.into());
            }
            for extent in known.parts(rest).filter(|extent| extent.location != Location::Hole) {
                let gap = extent.range.offset > at;
                match (hole, gap) {
                    (true, true) => return Ok(at),
                    (false, _) => return Ok(extent.range.offset.max(at)),
                    (true, false) => at = at.max(extent.range.end()),
                }
            }
            let told = known.range.end();
            if told >= size || told <= at && known.extents.is_empty() {
                return if hole { Ok(at.min(size)) } else { Err(Errno::NoDevice.into()) };
            }
            if hole && told > at {
                return Ok(at);
            }
            at = at.max(told);
        }
    }
}
