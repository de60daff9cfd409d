//! The calls that movers and the defragmenter use to relocate a file's data without changing its contents.
//!
//! The caller reads the extents, writes their data elsewhere, and then exchanges the old extents for the new ones. The
//! exchange fails if the file has changed meanwhile, so no write is lost.

mod create_tree;
mod exchange_all;
mod import_all;
mod repack;
mod rewrite;

use bytes::Bytes;
use forebay_cache::WriteBuffer;
use forebay_types::{Attr, ByteRange, Cred, Errno, Extent, InodeId, LifetimeClass, limits};
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::meta::{MutateOp, NewContent, NewNode};

pub use exchange_all::SmallFile;

use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::dedup::Claim;
use crate::filesystem::Filesystem;
use crate::namespace::{self, NewEntry};
use crate::read::fetcher::joined;
use crate::stripe::ReadError;
use crate::stripe::pool::UncommittedStripe;
use crate::write_back::Written;

/// The calls that import files and relocate their data. Obtained from [`Filesystem::mover`].
#[derive(Clone, Copy)]
pub struct MoverOps<'a> {
    fs: &'a Filesystem,
}

impl Filesystem {
    /// Returns a handle that imports files and relocates their data.
    pub fn mover(&self) -> MoverOps<'_> {
        MoverOps { fs: self }
    }
}

impl MoverOps<'_> {
    /// Creates a file with the given owner, times and content, as the superuser. An existing file is returned
    /// unchanged.
    pub async fn import(
        self,
        parent: InodeId,
        name: &[u8],
        mode: u16,
        content: NewContent,
    ) -> Result<NewEntry, ClientError> {
        self.fs.names.placed((parent, name), |parent| self.import_in(parent, name, mode, content.clone())).await
    }

    async fn import_in(
        self,
        parent: InodeId,
        name: &[u8],
        mode: u16,
        content: NewContent,
    ) -> Result<NewEntry, ClientError> {
        let _change = self.fs.shards.leases.change(parent, name);
        let name = Bytes::copy_from_slice(name);
        let content = Some(Box::new(content));
        let (node, mode) = (NewNode::File, mode.into());
        let op = MutateOp::Create { parent, name, node, mode, exclusive: false, open: false, content };
        let reply = self.fs.shards.mutate(parent.shard(), &Cred::ROOT, op).await?;
        self.fs.names.entry(reply).await
    }

    /// Reads one extent, whatever the file's map is by now. [`Errno::Again`] if its data was freed because nothing
    /// references it any more. An extent in a cold tier is an error.
    pub async fn read_extent(self, extent: &Extent) -> Result<Bytes, ClientError> {
        let mut attempts = RetryBudget::new(self.fs.shards.cluster.options().timeout);
        self.fs.fetcher.fetch_of(Default::default(), extent, &mut attempts).await.map(joined).map_err(|error| {
            match error {
                ReadError::Gone => Errno::Again.into(),
                ReadError::Failed(error) => error,
            }
        })
    }

    /// Every extent of a range, and the attributes seen with the first of them.
    pub async fn extents_of(self, ino: InodeId, range: ByteRange) -> Result<(Attr, Vec<Extent>), ClientError> {
        let mut at = range.offset;
        let mut first = None;
        let mut all = Vec::new();
        loop {
            let known = self.fs.fetcher.fetch_extents(ino, ByteRange::between(at, range.end())).await?;
            all.extend(known.extents.iter().cloned());
            let attr = *first.get_or_insert(known.attr);
            let next = known.range.end();
            if next >= range.end().min(known.attr.size) || next <= at {
                return Ok((attr, all));
            }
            at = next;
        }
    }

    /// The first offset in `range` that is not in a hole.
    pub async fn first_data(self, ino: InodeId, range: ByteRange) -> Result<Option<u64>, ClientError> {
        Ok(self.fs.fetcher.fetch_extents(ino, range).await?.extents.first().map(|extent| extent.range.offset))
    }

    /// The lifetime class of a file's stripes.
    pub async fn lifetime_class(self, ino: InodeId) -> Result<LifetimeClass, ClientError> {
        Ok(self.fs.fetcher.fetch_extents(ino, ByteRange::new(0, 1)).await?.class)
    }

    /// Writes file data without committing it: a small amount inline, more into stripes of `class`. Pass the result to
    /// [`Self::exchange`].
    pub async fn write_stripes(
        self,
        ino: InodeId,
        class: LifetimeClass,
        file_offset: u64,
        data: Bytes,
    ) -> Result<Written, ClientError> {
        self.write_pieces(ino, class, vec![(file_offset, data)], false).await
    }

    /// [`Self::write_stripes`] for data from a cold tier, each piece with its offset. It is deduplicated unless that is
    /// done by user: any user who could once write the file may have chosen the data.
    pub async fn write_recalled(
        self,
        ino: InodeId,
        class: LifetimeClass,
        pieces: Vec<(u64, Bytes)>,
    ) -> Result<Written, ClientError> {
        self.write_pieces(ino, class, pieces, self.deduplicates_recalls()).await
    }

    async fn write_pieces(
        self,
        ino: InodeId,
        class: LifetimeClass,
        pieces: Vec<(u64, Bytes)>,
        deduplicates: bool,
    ) -> Result<Written, ClientError> {
        let (write_back, mut buffer) = (&self.fs.write_back, WriteBuffer::default());
        pieces.into_iter().for_each(|(offset, data)| buffer.write(offset, data));
        write_back.admit_move(buffer.bytes() as usize).await?;
        let full = usize::from(self.fs.shards.cluster.map().await?.geometry.data) * limits::CHUNK_MAX_BYTES;
        let parts = match deduplicates {
            true => write_back.write_new_blocks(ino, class, (None, &buffer), full).await?,
            false => write_back.write_parts(ino, class, write_back.pack(&buffer, full)).await?,
        };
        let mut ready = Written::default();
        parts.into_iter().for_each(|part| ready.extend(part));
        // What did not fit a narrow stripe comes last.
        ready.extents.sort_by_key(|extent| extent.range.offset);
        Ok(ready)
    }

    fn deduplicates_recalls(self) -> bool {
        self.fs.dedup.mode() == DedupMode::Filesystem
    }

    /// Replaces the extents `expect` with others that hold the same data, and returns the new attributes.
    /// [`Errno::Again`] if the map no longer matches `expect`. `xattr` is the name and value of an extended attribute
    /// to set with the exchange, unless the file has no space for another one.
    pub async fn exchange(
        self,
        ino: InodeId,
        expect: Vec<Extent>,
        replace: Written,
        xattr: Option<(Bytes, Bytes)>,
    ) -> Result<Attr, ClientError> {
        let Written { extents, receipts, stripes, claims } = replace;
        let op = MutateOp::Exchange { ino, expect, replace: extents, receipts, xattr };
        let reply = match self.fs.shards.mutate(ino.shard(), &Cred::ROOT, op).await {
            // Slots moved to other drives during the write. The caller must start over, as if the file had changed.
            Err(ClientError::NotDurable { .. }) => {
                let mut attempts = RetryBudget::new(self.fs.shards.cluster.options().timeout);
                attempts.refresh(&self.fs.shards.cluster).await;
                return Err(Errno::Again.into());
            }
            reply => reply?,
        };
        stripes.into_iter().for_each(UncommittedStripe::named);
        claims.into_iter().for_each(Claim::committed);
        let attr = namespace::expect_attr(reply)?;
        if let Some(file) = self.fs.files.find(ino) {
            file.lock().known.clear();
        }
        Ok(attr)
    }
}
