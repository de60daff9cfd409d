//! Writes several small files into a shared stripe and exchanges their extents with one mutation.

use bytes::Bytes;
use forebay_cache::{Run, WriteBuffer, build_stripe};
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, LifetimeClass, Location, ShardId, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{FileExchange, MutateOp};

use super::MoverOps;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::dedup::Claim;
use crate::stripe::pool::UncommittedStripe;

/// After this many stripes found their drives full, the filesystem counts as full.
const FULL_STRIPES: u32 = 3;

/// One file of [`MoverOps::exchange_all`].
#[derive(Clone, Debug)]
pub struct SmallFile {
    pub ino: InodeId,
    /// The extents that the file must still have for the range of `data`.
    pub expect: Vec<Extent>,
    /// The file's bytes from offset 0: at least one, and at most [`limits::CHUNK_MAX_BYTES`].
    pub data: Bytes,
    /// Name and value of an extended attribute to set with the exchange, as in [`MoverOps::exchange`].
    pub xattr: Option<(Bytes, Bytes)>,
}

/// Durable stripes that no file references yet. Dropping them abandons them.
#[derive(Default)]
struct SharedStripes {
    /// The new extents of each file written so far.
    extents: Vec<Vec<Extent>>,
    receipts: Vec<Receipt>,
    stripes: Vec<UncommittedStripe>,
    claims: Vec<Claim>,
}

impl MoverOps<'_> {
    /// [`Self::write_stripes`] and [`Self::exchange`] for up to [`limits::FILES_PER_COMMIT`] different files of one
    /// shard, which then share stripes, or are stored inline if all are small enough.
    /// Either all files are exchanged or none; [`Errno::Again`] means that one of them
    /// no longer has the expected extents.
    pub async fn exchange_all(self, class: LifetimeClass, files: &[SmallFile]) -> Result<(), ClientError> {
        let Some(shard) = files.first().map(|file| file.ino.shard()) else { return Ok(()) };
        let is_valid =
            |file: &SmallFile| file.ino.shard() == shard && (1..=limits::CHUNK_MAX_BYTES).contains(&file.data.len());
        if files.len() > limits::FILES_PER_COMMIT || !files.iter().all(is_valid) {
            return Err(Errno::Invalid.into());
        }
        let SharedStripes { extents, receipts, stripes, claims } =
            match inline(files).filter(|_| !self.fs.is_encrypted()) {
                Some(extents) => SharedStripes { extents, ..SharedStripes::default() },
                None if self.deduplicates_recalls() => self.write_unknown_files(shard, class, files).await?,
                None => self.write_shared_stripes(shard, class, files).await?,
            };
        let exchanges = files.iter().zip(extents).map(|(file, replace)| FileExchange {
            ino: file.ino,
            expect: file.expect.clone(),
            replace,
            xattr: file.xattr.clone(),
        });
        let op = MutateOp::ExchangeAll { files: exchanges.collect(), receipts };
        match self.fs.shards.mutate(shard, &Cred::ROOT, op).await {
            // Slots moved to other drives during the write, so the caller has to write again with a newer map.
            Err(ClientError::NotDurable { .. }) => {
                let mut attempts = RetryBudget::new(self.fs.shards.cluster.options().timeout);
                attempts.refresh(&self.fs.shards.cluster).await;
                return Err(Errno::Again.into());
            }
            reply => reply?,
        };
        stripes.into_iter().for_each(UncommittedStripe::named);
        claims.into_iter().for_each(Claim::committed);
        for cached in files.iter().filter_map(|file| self.fs.files.find(file.ino)) {
            cached.lock().known.clear();
        }
        Ok(())
    }

    /// [`Self::write_shared_stripes`] for the files that deduplication does not find. Each is at most one block.
    async fn write_unknown_files(
        self,
        shard: ShardId,
        class: LifetimeClass,
        files: &[SmallFile],
    ) -> Result<SharedStripes, ClientError> {
        let mut buffers = Vec::new();
        for file in files {
            let mut buffer = WriteBuffer::default();
            buffer.write(0, file.data.clone());
            buffers.push(buffer);
        }
        let all: Vec<_> = buffers.iter().map(|buffer| (None, buffer)).collect();
        let lookups = self.fs.dedup.look_up(shard, &all).await;
        let unknown = files.iter().zip(&lookups).filter(|(_, lookup)| !lookup.rest.is_empty());
        let unknown: Vec<SmallFile> = unknown.map(|(file, _)| file.clone()).collect();
        let mut written = self.write_shared_stripes(shard, class, &unknown).await?;
        let mut of_unknown = std::mem::take(&mut written.extents).into_iter();
        for lookup in lookups {
            let new = if lookup.rest.is_empty() { Vec::new() } else { of_unknown.next().unwrap_or_default() };
            let (found, claim) = lookup.finish(&new);
            written.extents.push([found, new].concat());
            written.claims.extend(claim);
        }
        Ok(written)
    }

    /// Writes whole files into as many stripes as they need; stripes are narrower while hosts are down. A stripe that
    /// too few drives accept is replaced by another until the deadline.
    async fn write_shared_stripes(
        self,
        shard: ShardId,
        class: LifetimeClass,
        files: &[SmallFile],
    ) -> Result<SharedStripes, ClientError> {
        self.fs.write_back.admit_move(files.iter().map(|file| file.data.len()).sum()).await?;
        let mut attempts = RetryBudget::new(self.fs.shards.cluster.options().timeout);
        let codec = self.fs.shards.cluster.map().await?.compression(self.fs.id()).codec();
        let (mut written, mut full) = (SharedStripes::default(), 0);
        while written.extents.len() < files.len() {
            let (id, geometry, stripe) = self.fs.write_back.pool.take(&self.fs.shards, shard, class).await?;
            let runs = runs_within(&files[written.extents.len()..], usize::from(geometry.data));
            let built = build_stripe(id, geometry, &runs, codec).map_err(|error| {
                tracing::error!(%error, "cannot build a stripe");
                ClientError::Posix(Errno::Io)
            })?;
            match self.fs.stripes.write(id, built.layout, built.data).await {
                Ok(receipts) => {
                    written.extents.extend(built.extents);
                    written.receipts.extend(receipts);
                    written.stripes.push(stripe);
                }
                Err(failure) => {
                    let error = stripe.refused(failure);
                    full += u32::from(matches!(error, ClientError::Posix(Errno::NoSpace)));
                    if full >= FULL_STRIPES {
                        return Err(error);
                    }
                    attempts.pause(&error).await.map_err(|_| error)?;
                    attempts.refresh(&self.fs.shards.cluster).await;
                }
            }
        }
        Ok(written)
    }
}

/// The files' data as inline extents, if every file is small enough.
fn inline(files: &[SmallFile]) -> Option<Vec<Vec<Extent>>> {
    let extents = |file: &SmallFile| {
        let (range, location) = (ByteRange::new(0, file.data.len() as u64), Location::Inline(file.data.clone()));
        (file.data.len() <= limits::INLINE_MAX).then(|| vec![Extent { range, location }])
    };
    files.iter().map(extents).collect()
}

/// The data of the first files, as many as fit a stripe with this number of data chunks.
fn runs_within(files: &[SmallFile], data_chunks: usize) -> Vec<Vec<Run>> {
    let mut free_bytes = data_chunks * limits::CHUNK_MAX_BYTES;
    let run = |file: &SmallFile| {
        free_bytes = free_bytes.checked_sub(file.data.len())?;
        Some(vec![Run { file_offset: 0, pieces: vec![file.data.clone()] }])
    };
    files.iter().map_while(run).collect()
}
