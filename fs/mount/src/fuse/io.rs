//! File operations: open, write, resize, allocate, copy and seek.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use forebay_client::{Allocation, Author, Writer};
use forebay_fuse::Context;
use forebay_fuse::abi::{Caller, WriteRequest};
use forebay_types::{Attr, ByteRange, Errno, InodeId};
use forebay_wire::meta::SetAttr;

use crate::fuse::channel::open_files::WriteStart;
use crate::fuse::convert::OpenMode;
use crate::fuse::kernel::pages::{InUse, Phase};
use crate::fuse::{Ops, Outcome};

const KEEP_SIZE: i32 = nix::libc::FALLOC_FL_KEEP_SIZE;
const PUNCH_HOLE: i32 = nix::libc::FALLOC_FL_PUNCH_HOLE;
const ZERO_RANGE: i32 = nix::libc::FALLOC_FL_ZERO_RANGE;

/// Parses a `fallocate` mode. Returns `None` if it is unsupported, such as collapsing a range.
fn allocation(mode: i32) -> Option<Allocation> {
    const ZERO_KEEP: i32 = ZERO_RANGE | KEEP_SIZE;
    const PUNCH: i32 = PUNCH_HOLE | KEEP_SIZE;
    let (zero, keep_size) = match mode {
        0 => (false, false),
        KEEP_SIZE => (false, true),
        ZERO_RANGE => (true, false),
        PUNCH | ZERO_KEEP => (true, true),
        _ => return None,
    };
    Some(Allocation { zero, keep_size })
}

impl Ops {
    /// Opens an existing file. Returns its new attributes if the open truncated it. The kernel normally truncates with
    /// a separate request, but not if it asked to create the file and another process created it first.
    pub(super) async fn open(&self, caller: Caller, ino: InodeId, mode: OpenMode) -> Outcome<Option<Attr>> {
        let cred = self.cred(caller);
        self.fs.open(&cred, ino, mode.read, mode.write).await?;
        if !mode.truncate {
            return Ok(None);
        }
        let truncated = Box::pin(self.fs.set(&cred, ino, SetAttr { size: Some(0), ..SetAttr::default() })).await;
        if truncated.is_err() {
            // The kernel sends no RELEASE for a failed open. Report the first error, not this one.
            let _ = self.fs.release(ino).await;
        }
        truncated.map(Some)
    }

    /// Runs a request that changes a file's size.
    pub(super) async fn resize(
        &self,
        (ino, handle): (InodeId, Option<forebay_fuse::abi::Handle>),
        size: u64,
        at: &Context,
        change: impl Future<Output = Outcome<Attr>>,
    ) -> Outcome<Attr> {
        let resizing = self.open_files.begin_resize(ino, size);
        if resizing.may_have_writes {
            self.writes.until_done(ino, 0..u64::MAX).await;
        }
        let _under_way = self.writes.begin(ino, size..u64::MAX);
        // No open file has the handle 0.
        let attr = self.kernel.resizing(ino, self.fs.through_handle(ino, handle.map_or(0, |it| it.0), change)).await?;
        // An emptied file lacks nothing any more.
        if size == 0 {
            let _ = self.write_errors.take(at, ino, None);
            if attr.xattrs {
                Box::pin(crate::losses::unmark(&self.fs, &attr)).await;
            }
        }
        self.mapped.zeroed(ino, size..u64::MAX);
        self.kernel.extend_first(ino, attr.size).await;
        self.mapped.old_ends.resized(ino);
        if attr.size == size {
            resizing.finish(at.caller().pid);
        }
        Ok(attr)
    }

    /// `fallocate`. The kernel does not say whether the caller may keep set-id bits, so only root keeps them.
    pub(super) async fn allocate(
        &self,
        caller: Caller,
        ino: InodeId,
        (offset, len): (u64, u64),
        mode: i32,
    ) -> Outcome<()> {
        let allocation = allocation(mode).ok_or(Errno::NotSupported)?;
        let range = ByteRange { offset, len: len.min(u64::MAX - offset) };
        self.fs.fallocate(ino, range, allocation, caller.uid != 0).await?;
        if !allocation.keep_size {
            self.kernel.extend_first(ino, range.end()).await;
            self.mapped.old_ends.resized(ino);
        }
        if allocation.zero {
            self.mapped.zeroed(ino, range.offset..range.end());
        }
        Ok(())
    }

    /// `write`. An append descriptor writes at the end of the file.
    pub(super) async fn write(&self, at: &Context, ino: InodeId, write: WriteRequest) -> Outcome<()> {
        let (from_cache, thread) = (write.from_cache, at.caller().pid);
        let bytes = write.offset..write.offset + write.data.len() as u64;
        let phase = if from_cache { Phase::WritingBack } else { Phase::Writing };
        let pages = Arc::new(self.kernel.pages.uses(ino, &bytes, phase));
        at.hold(pages.clone());
        let (under_way, flags) =
            ((!from_cache).then(|| self.writes.begin(ino, bytes.clone())), write.flags.cast_signed());
        let WriteStart { is_direct, has_pages, is_overtaken } = self.open_files.write(ino, &write, thread);
        if from_cache {
            return self.write_back(ino, write.offset, write.data).await;
        }
        let is_cached = !is_direct && flags & nix::libc::O_DIRECT == 0;
        let drops_pages = is_cached && self.mapped.is_stream(ino, &bytes);
        if is_cached && !drops_pages {
            self.mapped.written(ino, write.offset, &write.data);
        }
        // A `stat` must not show the new size while a mapping still has the old last page.
        let _stale = has_pages.then(|| self.kernel.pages.pending_invalidation(ino));
        self.kernel.sizes.writing(ino, thread, bytes.end);
        let overtaken = is_overtaken.then(|| self.kernel.pages.pending_invalidation(ino));
        // Without a lease, no invalidation would arrive when another node overwrites these pages.
        let is_leased =
            || self.fs.has_lease(ino) || self.fs.holds_range(ino, ByteRange::between(bytes.start, bytes.end));
        if drops_pages || !(is_direct || is_leased()) {
            Box::pin(self.kernel.pages.invalidate_written(ino, &bytes)).await;
        }
        if drops_pages && self.kernel.pages.is_pending(ino) {
            // The kernel may have kept them.
            self.mapped.written(ino, write.offset, &write.data);
        }
        let written = self.put(at, ino, write, &pages).await;
        self.mapped.old_ends.written(ino).await;
        if let Some(pending_invalidation) = overtaken {
            // Invalidate before replying, because mappings do not wait for pending invalidations.
            Box::pin(self.kernel.pages.invalidate_range(ino, bytes.clone(), pending_invalidation)).await;
        }
        drop(under_way);
        let at_offset = (flags & nix::libc::O_APPEND == 0).then_some(bytes);
        if is_direct && let Some(stale) = self.open_files.direct_io(ino, |direct| direct.take_stale(at_offset)) {
            let pages = &self.kernel.pages;
            Box::pin(pages.invalidate_range(ino, stale, pages.pending_invalidation(ino))).await;
        }
        written
    }

    /// Whether a write comes from a descriptor with [direct I/O](super::direct_io).
    pub(super) fn is_direct(&self, ino: InodeId, write: &WriteRequest) -> bool {
        !write.from_cache && self.open_files.direct_io(ino, |direct| direct.writers.contains(&write.handle))
    }

    /// Handles the kernel's write-back of mapped pages.
    async fn write_back(&self, ino: InodeId, offset: u64, data: Bytes) -> Outcome<()> {
        let (before, _updates_copies) = self.mapped.writing_back(ino, offset, &data);
        let let_go = self.killed.are_stuck();
        let may_be_stale =
            self.kernel.pages.is_pending(ino) || self.open_files.direct_io(ino, |direct| !direct.writers.is_empty());
        if self.fs.writes_behind(ino) && !self.fs.is_merging(ino) && !may_be_stale {
            // Neither another node nor direct I/O has changed the file since the kernel read these pages.
            self.fs.check_mapped_stores(ino)?;
            return self.fs.write_pages(ino, offset, (before, data), let_go).await;
        }
        self.fs.merge_pages(ino, offset, (before, data), let_go).await
    }

    /// Passes an application's write to the client.
    async fn put(&self, at: &Context, ino: InodeId, write: WriteRequest, pages: &InUse) -> Outcome<()> {
        let WriteRequest { handle, offset, data, flags, kill_privileges, .. } = write;
        let author = Some(Author::new(at.caller().uid, at.caller().pid));
        let writer = Writer { ino, id: handle.0, unprivileged: kill_privileges, author };
        if self.is_completed(at) {
            // Its offset is not known, and other nodes may have overwritten it since.
            pages.must_not_keep();
            return Ok(());
        }
        if flags.cast_signed() & nix::libc::O_APPEND == 0 {
            return self.recorded(at, pin!(self.fs.write(writer, offset, data))).await;
        }
        // The kernel caches the data at what it thinks is the end of the file, which other nodes may have moved.
        let pending_invalidation = self.kernel.pages.pending_invalidation(ino);
        at.hold(pending_invalidation.clone());
        let end = offset + data.len() as u64;
        let landed = self.recorded(at, pin!(self.fs.append(writer, data))).await?;
        if landed < offset {
            self.kernel.appended_after_truncation(ino, end);
        }
        if landed != offset {
            pages.confirms(pending_invalidation);
        }
        Ok(())
    }

    /// `copy_file_range`. If the files cannot share the extents, the kernel copies the data.
    pub(super) async fn copy(
        &self,
        caller: Caller,
        (from, offset): (InodeId, u64),
        to: (InodeId, u64),
        len: u64,
    ) -> Outcome<u64> {
        // The kernel has cut the range at the size that it has, and would end the next call there without a request.
        self.kernel.lengthen(from, offset.saturating_add(len).saturating_add(1)).await?;
        self.fs.copy_range(from, ByteRange::new(offset, len), to, caller.uid != 0).await
    }

    /// `lseek` with `SEEK_DATA` or `SEEK_HOLE`. The kernel handles the other modes itself.
    pub(super) async fn seek(&self, ino: InodeId, offset: i64, whence: i32) -> Outcome<u64> {
        let hole = match whence {
            nix::libc::SEEK_DATA => false,
            nix::libc::SEEK_HOLE => true,
            _ => return Err(Errno::Invalid.into()),
        };
        let offset = u64::try_from(offset).map_err(|_| Errno::NoDevice)?;
        self.fs.seek(ino, offset, hole).await
    }
}

#[cfg(test)]
#[path = "io_tests.rs"]
mod tests;
