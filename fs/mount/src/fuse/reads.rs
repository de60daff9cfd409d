//! READ. What goes into the kernel's [pages](super::kernel::pages) is read under a lease, and ends early only where the kernel knows that the file does.

use bytes::Bytes;
use forebay_fuse::Context;
use forebay_fuse::abi::ReadRequest;
use forebay_types::{ByteRange, InodeId};

use crate::fuse::kernel::pages::{InUse, Phase};
use crate::fuse::{Ops, Outcome};

/// How often a lease may come to nothing before it is used, and how often bytes are read under one. Then they are read without.
const LEASES: u32 = 32;
const READS: u32 = 4;

impl Ops {
    pub(super) async fn read(&self, at: &Context, ino: InodeId, read: ReadRequest) -> Outcome<Vec<Bytes>> {
        let ReadRequest { handle, offset, size, lock_owner, .. } = read;
        let (range, bytes) = (ByteRange::new(offset, size.into()), offset..offset + u64::from(size));
        let pages = lock_owner.is_none().then(|| {
            self.refills.read(ino, bytes.clone(), at.caller().pid);
            self.kernel.pages.uses(ino, &bytes, Phase::Waiting)
        });
        self.writes.until_over(ino, bytes).await;
        self.fs.reads(handle.0, ino, range);
        if let Some(pages) = pages {
            let found = self.read_leased(&pages, ino, range).await?;
            if found.is_none() {
                pages.must_not_keep();
            }
            at.hold(pages);
            if let Some(pieces) = found {
                return Ok(pieces);
            }
        }
        self.fs.read_pieces(ino, offset, size).await
    }

    /// `None` where no lease is to be had for long enough.
    async fn read_leased(&self, pages: &InUse, ino: InodeId, range: ByteRange) -> Outcome<Option<Vec<Bytes>>> {
        let (mut leases, mut reads) = (0, 0);
        while leases < LEASES && reads < READS {
            let Some(attr) = pages.begin_reading(|| self.fs.seen(ino)) else {
                leases += if Box::pin(self.fs.lease_to_keep(ino, range)).await? { 1 } else { LEASES };
                continue;
            };
            self.appenders.paged(ino);
            // The kernel fills up with zeros to where it takes the file to end.
            if attr.size < range.end() && !self.kernel.shorten(&attr).await {
                // What changes the size may wait for other nodes, and they for the lease.
                pages.end_reading(Phase::Waiting);
                self.writes.until_over(ino, 0..u64::MAX).await;
                leases += 1;
                continue;
            }
            let pieces = self.fs.read_pieces(ino, range.offset, range.len as u32).await?;
            let end = range.offset + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            if end < attr.size.min(range.end()) {
                // It has been cut off meanwhile.
                pages.end_reading(Phase::Waiting);
            } else if pages.end_reading(Phase::Answering) {
                if self.fs.believed(ino).is_some_and(|now| now.version != attr.version) {
                    pages.must_not_keep();
                }
                return Ok(Some(pieces));
            }
            reads += 1;
        }
        Ok(None)
    }
}
