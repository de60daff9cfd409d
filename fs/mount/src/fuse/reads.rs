//! READ. Data for the [page cache](super::kernel::pages) is read under a lease. A reply is short only if the kernel
//! knows that the file ends there, and has no data beyond the kernel's size.

use bytes::Bytes;
use forebay_client::FileRead;
use forebay_fuse::Context;
use forebay_fuse::abi::ReadRequest;
use forebay_types::{ByteRange, InodeId};

use crate::fuse::kernel::pages::{InUse, Phase};
use crate::fuse::{Ops, Outcome};

/// Maximum attempts to complete a READ under a lease. While another node changes the file continuously, about 1 attempt
/// in 10 fails.
const TRIES: u32 = 64;

impl Ops {
    pub(super) async fn read(&self, at: &Context, ino: InodeId, read: ReadRequest) -> Outcome<Vec<Bytes>> {
        let ReadRequest { handle, offset, size, lock_owner, flags, .. } = read;
        let (range, bytes) = (ByteRange::new(offset, size.into()), offset..offset + u64::from(size));
        let file = self.fs.begin_read(ino, handle.0, range, super::counts_as_access(flags.cast_signed()));
        let pages = lock_owner.is_none().then(|| self.kernel.pages.uses(ino, &bytes, Phase::Waiting));
        self.open_files.read(ino, bytes.clone(), pages.is_some().then(|| at.caller().pid));
        let mut old_size = if pages.is_some() { self.size_if_behind(&file, ino, range).await } else { None };
        self.writes.until_done(ino, bytes).await;
        self.fs.until_merged(ino).await;
        let _prefetched = file.read_ahead().await;
        let Some(pages) = pages else { return file.pieces().await };
        let pieces = match self.read_leased((&pages, &file), ino, range, &mut old_size).await? {
            Some(pieces) => pieces,
            None => Box::pin(self.read_unleased(&pages, ino, range)).await?,
        };
        self.mapped.filled(ino, range, &pieces);
        if let Some(size) = old_size.filter(|size| (offset..end_of(range, &pieces)).contains(size)) {
            self.mapped.old_ends.filled(ino, size);
        }
        at.hold(pages);
        Ok(pieces)
    }

    /// The kernel's size, if the file can have mapped stores and `range` may have data beyond that size.
    async fn size_if_behind(&self, file: &FileRead<'_>, ino: InodeId, range: ByteRange) -> Option<u64> {
        let end = || file.attr().map_or(range.end(), |attr| attr.size.min(range.end()));
        let is_wanted = self.mapped.has(ino) && self.kernel.sizes.may_end_before(ino, end());
        if is_wanted { self.kernel.cached_size(ino).await } else { None }
    }

    /// Reads under a lease. Returns `None` if no lease can be held for long enough. `old_size` keeps the first result of
    /// [`Self::size_if_behind`].
    async fn read_leased(
        &self,
        (pages, file): (&InUse, &FileRead<'_>),
        ino: InodeId,
        range: ByteRange,
        old_size: &mut Option<u64>,
    ) -> Outcome<Option<Vec<Bytes>>> {
        let mut is_behind = false;
        for _ in 0..TRIES {
            if pages.is_too_slow() {
                break;
            }
            if old_size.is_none() {
                *old_size = self.size_if_behind(file, ino, range).await;
            }
            let begin = || pages.begin_reading(|| file.attr());
            let mut attr = if std::mem::take(&mut is_behind) { None } else { begin() };
            if attr.is_none() {
                if !Box::pin(self.fs.lease_to_keep(ino, range)).await? {
                    break;
                }
                attr = begin();
            }
            let Some(attr) = attr else { continue };
            self.open_files.paged(ino, range.end());
            // The kernel zero-fills a short reply up to the size it has.
            if attr.size < range.end() && !self.kernel.shorten(&attr).await {
                // The request that changes the size may be waiting for other nodes, and they for this lease.
                pages.end_reading(Phase::Waiting);
                self.writes.until_done(ino, 0..u64::MAX).await;
                continue;
            }
            if !attr.sealed {
                self.lengthen(pages, ino, attr.size.min(range.end())).await?;
            }
            let pieces = file.pieces().await?;
            if end_of(range, &pieces) < attr.size.min(range.end()) {
                // The file was truncated. The shard's reply can show that before the revocation reaches this client.
                pages.end_reading(Phase::Waiting);
                is_behind = true;
            } else if pages.end_reading(Phase::Answering) {
                if file.attr().is_some_and(|now| now.version != attr.version) {
                    pages.must_not_keep();
                }
                return Ok(Some(pieces));
            }
        }
        Ok(None)
    }

    /// Reads without a lease. The pages are invalidated right after the reply.
    async fn read_unleased(&self, pages: &InUse, ino: InodeId, range: ByteRange) -> Outcome<Vec<Bytes>> {
        tracing::debug!(%ino, "filling the page cache without a lease");
        pages.must_not_keep();
        let pieces = self.fs.read_pieces(ino, range.offset, range.len as u32).await?;
        if end_of(range, &pieces) < range.end() {
            self.kernel.shorten(&self.fs.getattr(ino).await?).await;
        }
        if pieces.iter().any(|piece| !piece.is_empty()) {
            self.lengthen(pages, ino, end_of(range, &pieces)).await?;
        }
        Ok(pieces)
    }

    /// Makes sure that the kernel's size is at least `end`.
    async fn lengthen(&self, pages: &InUse, ino: InodeId, end: u64) -> Outcome<()> {
        if self.kernel.lengthen(ino, end).await? {
            // A write may have seen the old size already, and wait for the last page to zero its rest.
            pages.must_not_keep();
        }
        Ok(())
    }
}

/// End offset of the data that was read for `range`.
fn end_of(range: ByteRange, pieces: &[Bytes]) -> u64 {
    range.offset + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>()
}
