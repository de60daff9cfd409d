//! Defragmentation: rewrites adjacent extents into stripes and swaps those into the file's extent map.

use bytes::BytesMut;
use forebay_cache::repack::Part;
use forebay_types::{Attr, Errno, InodeId, LifetimeClass};
use futures::{StreamExt, TryStreamExt};

use super::MoverOps;
use crate::ClientError;

/// Number of extents read concurrently. Kept low, because this is background work.
const READS_AT_ONCE: usize = 4;

impl MoverOps<'_> {
    /// Defragments one part of a file, invisibly to readers, and returns the new attributes. [`Errno::Again`] if the
    /// extent map no longer matches the part.
    pub async fn repack(self, ino: InodeId, class: LifetimeClass, part: Part) -> Result<Attr, ClientError> {
        let mut read = futures::stream::iter(part.expect.clone())
            .map(|extent| async move {
                let bytes = self.read_extent(&extent).await?;
                let whole = bytes.len() as u64 == extent.range.len;
                whole.then_some(bytes).ok_or(ClientError::Posix(Errno::Io))
            })
            .buffered(READS_AT_ONCE);
        let mut data = BytesMut::with_capacity(part.range.len as usize);
        while let Some(bytes) = read.try_next().await? {
            data.extend_from_slice(&bytes);
        }
        let written = self.write_stripes(ino, class, part.range.offset, data.freeze()).await?;
        self.exchange(ino, part.expect, written, None).await
    }
}
