//! Reads plain, stored data from the drives straight into an application's memory. No cache is searched or filled.

use forebay_net::Destination;
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{ByteRange, Extent, InodeId, Location};
use futures::future::{BoxFuture, join_all};

use super::fetcher::PARTS_AT_ONCE;
use super::{Reader, View};
use crate::ClientError;

impl Reader {
    pub fn read_in_place(
        &self,
        ino: InodeId,
        offset: u64,
        len: u32,
        to: Destination,
    ) -> BoxFuture<'_, Result<Option<u32>, ClientError>> {
        Box::pin(async move {
            // The node's read cache is filled from private memory only.
            let needs_private_copy = self.fetcher.stripes.is_encrypted() || self.fetcher.read_cache.get().is_some();
            let is_aligned = offset.is_multiple_of(BLOCK_BYTES as u64) && to.at.is_multiple_of(8);
            let file = self.files.get(ino);
            let is_clean = || file.lock().is_clean();
            if needs_private_copy || !is_aligned || !self.shards.cluster.is_plain_tcp() || !is_clean() {
                return Ok(None);
            }
            let range = ByteRange::new(offset, len.into());
            let View { unstored, known, size, .. } = self.view(&file, range).await?;
            if offset >= size || !unstored.is_empty() {
                return Ok(None);
            }
            let wanted = ByteRange::between(offset, size.min(range.end()));
            let parts: Vec<Extent> = known.parts(wanted).take(PARTS_AT_ONCE).collect();
            let (mut reads, mut done) = (Vec::new(), 0_u64);
            for part in parts {
                match part.location {
                    Location::Stripe(at) if part.range.offset == offset + done => {
                        reads.push(self.fetcher.stripes.read_into(at, part.range.len as u32, to.after(done as usize)));
                    }
                    _ => return Ok(None),
                }
                done += part.range.len;
            }
            let is_read = done == wanted.len && !join_all(reads).await.contains(&false);
            Ok((is_read && is_clean()).then_some(done as u32))
        })
    }
}
