//! Opening, closing, and the shape of files.

use std::sync::Arc;

use forebay_client::Allocation;
use forebay_fuse::Context;
use forebay_fuse::abi::{Caller, WriteRequest};
use forebay_types::{Attr, ByteRange, Errno, InodeId};
use forebay_wire::meta::SetAttr;

use crate::fuse::convert::OpenMode;
use crate::fuse::kernel::pages::{InUse, Phase};
use crate::fuse::{Ops, Outcome};

const KEEP_SIZE: i32 = nix::libc::FALLOC_FL_KEEP_SIZE;
const PUNCH_HOLE: i32 = nix::libc::FALLOC_FL_PUNCH_HOLE;
const ZERO_RANGE: i32 = nix::libc::FALLOC_FL_ZERO_RANGE;

/// Reads a mode of `fallocate`; `None` for what cannot be done: nothing can be taken out of the middle of a file.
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
    /// `open` of a file that is there; its new attributes, where this has changed them. The kernel asks to cut a file off by itself, but not
    /// one that it wanted made and that somebody else has made meanwhile.
    pub(super) async fn open(&self, caller: Caller, ino: InodeId, mode: OpenMode) -> Outcome<Option<Attr>> {
        let cred = self.cred(caller);
        self.fs.open(&cred, ino, mode.read, mode.write).await?;
        if !mode.truncate {
            return Ok(None);
        }
        let truncated = Box::pin(self.fs.set(&cred, ino, SetAttr { size: Some(0), ..SetAttr::default() })).await;
        if truncated.is_err() {
            // The kernel closes only what it was told is open. The first failure is the one that counts.
            let _ = self.fs.release(ino).await;
        }
        truncated.map(Some)
    }

    /// Does the work of a request by `thread` that gives a file another size.
    pub(super) async fn resize(
        &self,
        ino: InodeId,
        size: u64,
        thread: u32,
        change: impl Future<Output = Outcome<Attr>>,
    ) -> Outcome<Attr> {
        let resizing = self.open_files.begin_resize(ino, size);
        if resizing.may_have_writes {
            self.writes.until_over(ino, 0..u64::MAX).await;
        }
        let _under_way = self.writes.begin(ino, size..u64::MAX);
        let attr = self.kernel.resizing(ino, change).await?;
        if attr.size == size {
            resizing.finish(thread);
        }
        Ok(attr)
    }

    /// `fallocate`. The kernel does not say whether the caller may keep set-id bits: the superuser may.
    pub(super) async fn allocate(
        &self,
        caller: Caller,
        ino: InodeId,
        (offset, len): (u64, u64),
        mode: i32,
    ) -> Outcome<()> {
        let allocation = allocation(mode).ok_or(Errno::NotSupported)?;
        let range = ByteRange { offset, len: len.min(u64::MAX - offset) };
        self.fs.fallocate(ino, range, allocation, caller.uid != 0).await
    }

    /// `write`, at the end of the file where the descriptor appends.
    pub(super) async fn write(&self, at: &Context, ino: InodeId, write: WriteRequest) -> Outcome<()> {
        let (from_cache, thread) = (write.from_cache, at.caller().pid);
        let bytes = write.offset..write.offset + write.data.len() as u64;
        self.open_files.cover(ino, bytes.end, !from_cache);
        let phase = if from_cache { Phase::WritingBack } else { Phase::Writing };
        let pages = Arc::new(self.kernel.pages.uses(ino, &bytes, phase));
        at.hold(pages.clone());
        if from_cache {
            return self.fs.write_pages(ino, write.offset, write.data, self.killed.are_stuck()).await;
        }
        let _under_way = self.writes.begin(ino, bytes.clone());
        self.kernel.sizes.writing(ino, thread, bytes.end);
        let overtaken = self.refills.overtook(ino, &bytes, thread).then(|| self.kernel.pages.doubt(ino));
        if !self.fs.has_lease(ino) {
            // Nobody is going to say when another node writes over it.
            Box::pin(self.kernel.pages.forget_written(ino, &bytes)).await;
        }
        let written = self.put(at, ino, write, &pages).await;
        if let Some(doubt) = overtaken {
            // Before the answer: a mapping waits for no doubt.
            Box::pin(self.kernel.pages.forget_some(ino, bytes, doubt)).await;
        }
        written
    }

    /// Gives the client what a program has written.
    async fn put(&self, at: &Context, ino: InodeId, write: WriteRequest, pages: &InUse) -> Outcome<()> {
        let WriteRequest { offset, data, flags, kill_privileges, .. } = write;
        if flags.cast_signed() & nix::libc::O_APPEND == 0 {
            return if kill_privileges {
                self.fs.write_unprivileged(ino, offset, data).await
            } else {
                self.fs.write(ino, offset, data).await
            };
        }
        // The kernel goes by where it takes the end to be, which other nodes may have moved.
        let doubt = self.kernel.pages.doubt(ino);
        at.hold(doubt.clone());
        let place = if kill_privileges {
            self.fs.append_unprivileged(ino, data).await?
        } else {
            self.fs.append(ino, data).await?
        };
        if place != offset {
            pages.confirms(doubt);
        }
        Ok(())
    }

    /// After a write. The kernel has no page that lacks it, where it has gone [past them](super::appenders).
    pub(super) async fn keep_pages_true(&self, ino: InodeId, past_pages: bool) {
        let pages = &self.kernel.pages;
        if !past_pages {
            self.appenders.paged(ino);
        } else if self.appenders.take_pages(ino) {
            Box::pin(pages.forget(ino, pages.doubt(ino))).await;
        }
    }

    /// `copy_file_range`; where the files' bytes cannot be shared the kernel copies them.
    pub(super) async fn copy(
        &self,
        caller: Caller,
        (from, offset): (InodeId, u64),
        to: (InodeId, u64),
        len: u64,
    ) -> Outcome<u64> {
        self.fs.copy_range(from, ByteRange::new(offset, len), to, caller.uid != 0).await
    }

    /// `lseek` to data or to a hole; the kernel does the rest itself.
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
