//! Write-back: takes a file's dirty data to the drives, and commits it to the metadata.
//!
//! A file has one flush at a time, under its flush lock. A flush starts when a caller needs the data stored, when much is
//! dirty ([`buffering`], [`stream`]), when the data is old ([`timer`]), after `close` ([`close_queue`]) and before a
//! snapshot. [`WriteBack`] has the methods for all of them.

mod buffering;
mod close_queue;
mod flush_batch;
mod padding;
mod run_bounded;
mod shared_stripe;
mod snapshot_flush;
mod stream;
mod stripes;
mod timer;

use std::borrow::Cow;
use std::sync::Arc;

use forebay_cache::{Packed, WriteBuffer, pack};
use forebay_meta::PADDED;
use forebay_types::{ByteRange, Cred, Errno, InodeId, LeaseMode, LifetimeClass, limits};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, ReadOp};
use futures::StreamExt;
use futures::future::BoxFuture;

pub(crate) use self::close_queue::CloseQueue;
pub(crate) use self::flush_batch::Pieces;
use self::flush_batch::{FlushBatch, ranges_of};
pub(crate) use self::padding::Padding;
pub(crate) use self::stream::Prewritten;
pub use self::stripes::Written;
use crate::dedup::{Claim, Deduplicator};
use crate::file::{File, FileState, Files, Touch};
use crate::grants::Admission;
use crate::read::around::ReadAroundCache;
use crate::replay::APPENDER;
use crate::shard::{Fence, Shards};
use crate::space::CachedSpace;
use crate::stripe::Stripes;
use crate::stripe::pool::{StripePool, UncommittedStripe};
use crate::{ClientError, namespace};

/// Write-back of a file starts at this many dirty bytes.
const FLUSH_AT_BYTES: u64 = 8 << 20;

/// Number of files flushed concurrently in a bulk write-back.
pub(crate) const FILES_AT_ONCE: usize = 16;

/// A file in the mirror is committed without its padding if that has at most this many runs. The commit can then be logged.
const FEW_PADDING_RUNS: usize = 32;

/// As the end of a flush: all of the file's dirty data.
pub(crate) const TO_END: u64 = u64::MAX;

/// The write-back of one session. It knows nothing of names and reads, so it can run whichever of them waits for it.
#[derive(Clone)]
pub(crate) struct WriteBack {
    pub shards: Shards,
    pub stripes: Stripes,
    pub files: Arc<Files>,
    pub pool: Arc<StripePool>,
    pub dedup: Arc<Deduplicator>,
    pub read_around: Arc<ReadAroundCache>,
    pub cached_space: Arc<CachedSpace>,
}

impl WriteBack {
    /// Commits everything written to a file so far. An earlier loss is left for `fsync` to report.
    pub(crate) async fn settle(&self, ino: InodeId) -> Result<(), ClientError> {
        match self.files.find(ino) {
            Some(file) => self.flush_file(&file).await,
            None => Ok(()),
        }
    }

    /// Call before showing a file's buffered data or its size. If the data has outlived its lease, another node may have
    /// overwritten or truncated it, and only the replay tells. Data that cannot be stored, as on full drives, stays visible.
    pub(crate) async fn settle_unleased(&self, file: &Arc<File>) -> Result<(), ClientError> {
        let (ino, has_data) = (file.ino, file.lock().local_size(0) > 0);
        if has_data && !self.shards.leases.is_valid(ino.shard()) {
            // If the leases have ended, any request registers again and finds out which ones are lost.
            Box::pin(self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino })).await?;
        }
        if !has_data || file.lock().replays_since_ms().is_none() {
            return Ok(());
        }
        match Box::pin(self.flush_file(file)).await {
            Err(error @ ClientError::TimedOut { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Takes the flush lock, and writes back all dirty data of a file.
    pub(crate) async fn flush_file(&self, file: &Arc<File>) -> Result<(), ClientError> {
        let _one_at_a_time = file.flush_lock.lock().await;
        self.ignore_removed(file, self.flush_locked(file, TO_END).await)
    }

    /// Tries to flush the dirty files that `chosen` accepts. Their data stays dirty after a failure.
    pub(crate) async fn flush_where(&self, chosen: impl Fn(&FileState) -> bool) {
        let mut files = self.files.all();
        files.retain(|file| {
            let state = file.lock();
            !state.is_clean() && chosen(&state)
        });
        futures::stream::iter(files)
            .for_each_concurrent(FILES_AT_ONCE, |file| async move { drop(self.flush_file(&file).await) })
            .await;
    }

    /// The result of a flush, which is success if the file was closed and removed.
    fn ignore_removed(&self, file: &File, flushed: Result<(), ClientError>) -> Result<(), ClientError> {
        match flushed {
            // The file was removed before or during the flush, so its data is not needed.
            Err(ClientError::Posix(Errno::NoEntry)) if file.lock().opens == 0 => {
                self.files.drop_dirty(file.ino);
                Ok(())
            }
            flushed => flushed,
        }
    }

    /// Writes back a file's dirty data before offset `end`. The caller holds its flush lock.
    pub(crate) async fn flush_locked(&self, file: &Arc<File>, end: u64) -> Result<(), ClientError> {
        // Boxed to keep this future small, because most closed files have nothing to flush.
        match self.take_dirty(file, end) {
            Some(flush_batch) => self.flush_taken(file, flush_batch).await,
            None => Ok(()),
        }
    }

    fn flush_taken<'a>(
        &'a self,
        file: &'a File,
        mut flush_batch: FlushBatch<'a>,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let mut prewritten = flush_batch.prewritten.take();
            let mut attempts = self.shards.cluster.retry_budget();
            let result = loop {
                match self.write_back(&flush_batch, prewritten.take()).await {
                    // Slots moved to other drives during the write.
                    Err(error @ ClientError::NotDurable { .. }) => {
                        if attempts.pause(&error).await.is_err() {
                            break Err(error);
                        }
                        attempts.refresh(&self.shards.cluster).await;
                    }
                    ended => break ended,
                }
            };
            let mut state = file.lock();
            let is_acknowledged = flush_batch.through.is_none();
            // No retry would help: the file's creation or its name has conflicted, or the data had no grant.
            let is_final = |error: &&ClientError| {
                let is_gone = matches!(error, ClientError::Posix(Errno::NoEntry)) && state.opens > 0;
                is_acknowledged && (is_gone || state.is_over_limit(error))
            };
            let lost = result.as_ref().err().filter(is_final);
            if let Some(error) = lost {
                tracing::info!(ino = %file.ino, bytes = flush_batch.buffer.bytes(), %error, "dirty data discarded");
                self.files.losses.report_data(file.ino, &mut state, error.clone());
            }
            let is_done = result.is_ok() || lost.is_some();
            state.write_back_fails = is_acknowledged && !is_done;
            drop(state);
            if is_done {
                flush_batch.done();
            }
            result
        })
    }

    async fn write_back(
        &self,
        flush_batch: &FlushBatch<'_>,
        mut prewritten: Option<Prewritten>,
    ) -> Result<(), ClientError> {
        let mut attempts = self.shards.cluster.retry_budget();
        loop {
            match self.write_back_or_split(flush_batch, prewritten.take()).await {
                // Space that this client freed may be credited shortly.
                Err(error)
                    if self.shards.freed.is_awaited(self.shards.leases.now())
                        && flush_batch.file.lock().is_over_limit(&error) =>
                {
                    attempts.pause(&error).await.map_err(|_| error)?;
                }
                ended => return ended,
            }
        }
    }

    /// A commit that is refused as malformed or too large is the client's mistake, and the same commit would fail for ever.
    /// So the data is written again in the plainest form, in halves until they are accepted. Another node may append
    /// after any of them, so each ends where a write did. A shard also refuses [padding](PADDED) in this way.
    async fn write_back_or_split(
        &self,
        flush_batch: &FlushBatch<'_>,
        prewritten: Option<Prewritten>,
    ) -> Result<(), ClientError> {
        let mut rest = Cow::Borrowed(&*flush_batch.buffer);
        let reused = prewritten.map(|it| it.reuse(flush_batch.file, rest.to_mut())).unwrap_or_default();
        let padding = flush_batch.padding(ranges_of(&rest), FEW_PADDING_RUNS + 1);
        if (1..=FEW_PADDING_RUNS).contains(&padding.len())
            && self.shards.leases.delegations.find(|it| it.has_full_file(flush_batch.file.ino))
        {
            padding.into_iter().for_each(|range| rest.to_mut().remove(range));
        }
        match self.write_back_once(flush_batch, &rest, reused, self.dedup.is_on()).await {
            Err(error) if is_malformed(&error) => {
                tracing::info!(ino = %flush_batch.file.ino, %error, "a commit was refused; writing its data in pieces");
            }
            ended => return ended,
        }
        let mut left = vec![(*flush_batch.buffer).clone()];
        while let Some(mut data) = left.pop() {
            let padding = flush_batch.padding(ranges_of(&data), limits::EXTENTS_PER_MESSAGE + 1);
            // Each hole takes memory, so a buffer gets only so many at a time.
            if padding.len() <= limits::EXTENTS_PER_MESSAGE {
                padding.into_iter().for_each(|range| data.remove(range));
                match Box::pin(self.write_back_once(flush_batch, &data, Vec::new(), false)).await {
                    Ok(()) => continue,
                    Err(error) if is_malformed(&error) && data.bytes() > 1 => {}
                    Err(error) => return Err(error),
                }
            }
            let first = data.take_first_half();
            left.extend([data, first]);
        }
        Ok(())
    }

    /// Writes `data`, and commits it together with the stripes that are `reused`.
    async fn write_back_once(
        &self,
        flush_batch: &FlushBatch<'_>,
        data: &WriteBuffer,
        reused: Vec<Written>,
        deduplicates: bool,
    ) -> Result<(), ClientError> {
        let file = flush_batch.file;
        let map = self.shards.cluster.map().await?;
        let full = usize::from(map.geometry.data) * limits::CHUNK_MAX_BYTES;
        let to_drives = flush_batch.through == Some(Admission::ThroughToDrives);
        let parts = if to_drives { pack_into_stripes(data, full) } else { self.pack(data, full) };
        let has_stripes = parts.iter().any(|part| matches!(part, Packed::Stripe(_)));
        // Only stripes have a lifetime class, so inline data needs no RPC for it.
        let class = if has_stripes { self.class_of(file).await? } else { LifetimeClass::default() };
        // If the writer is waiting, stripes are committed directly on the shard, which must know the file first. So
        // release the file from the mirror while its data is in flight.
        let may_be_refused = flush_batch.through.is_some() || !flush_batch.padding(ranges_of(data), 1).is_empty();
        let for_shard = !flush_batch.behind && (has_stripes || !reused.is_empty() || may_be_refused);
        let let_go = async { if for_shard { self.shards.let_go(file.ino).await } else { Ok(()) } };
        let write = async {
            if has_stripes && deduplicates && !to_drives {
                Box::pin(self.write_new_blocks(file.ino, class, (flush_batch.touch.authors.only(), data), full)).await
            } else {
                self.write_parts(file.ino, class, parts).await
            }
        };
        let (written, let_go) = tokio::join!(write, let_go);
        let_go?;
        let mut ready = Written::default();
        // The parts are not in the file's order, and a replay would append their commits as they come. So those with
        // appended data share the last commit, with the claims, which must not precede any data.
        let (mut parts, mut last) = (Vec::new(), Written::default());
        for part in reused.into_iter().chain(written?) {
            let is_last = flush_batch.touch.appended_from.is_some_and(|from| {
                !part.claims.is_empty() || part.extents.iter().any(|extent| extent.range.end() > from)
            });
            if is_last { last.extend(part) } else { parts.push(part) }
        }
        parts.push(last);
        for part in parts {
            if ready.extents.len() + part.extents.len() > limits::EXTENTS_PER_COMMIT {
                self.commit(flush_batch, std::mem::take(&mut ready)).await?;
            }
            ready.extend(part);
        }
        self.commit(flush_batch, ready).await
    }

    async fn commit(&self, flush_batch: &FlushBatch<'_>, ready: Written) -> Result<(), ClientError> {
        if ready.extents.is_empty() {
            ready.claims.into_iter().for_each(Claim::committed);
            return Ok(());
        }
        let Written { mut extents, receipts, stripes, claims } = ready;
        extents.sort_by_key(|extent| extent.range.offset);
        let (ino, Touch { at, drop_privileges, appended_from, .. }) = (flush_batch.file.ino, flush_batch.touch);
        let behind = flush_batch.through.is_none();
        let fence = Fence::File { file: flush_batch.file, lost: flush_batch.lost };
        let may_be_logged = stripes.iter().filter(|_| flush_batch.behind).filter_map(UncommittedStripe::data);
        let _keeping = self.shards.log().keep(&self.stripes, may_be_logged.collect()).await?;
        // Appended data has a commit of its own, so that a replay can move it.
        let from = appended_from.unwrap_or(TO_END);
        let unsent =
            if behind && from < TO_END { self.shards.appended_to(flush_batch.file).await?.max(from) } else { from };
        let mut is_whole =
            extents.iter().all(|extent| extent.range.end() <= from || extent.range.offset.max(from) >= unsent);
        let writer =
            if flush_batch.padding(extents.iter().map(|it| it.range), 1).is_empty() { Cred::ROOT } else { PADDED };
        for (part, cred) in [(ByteRange::between(0, from), writer), (ByteRange::between(unsent, TO_END), APPENDER)] {
            let extents = Vec::from_iter(extents.iter().filter_map(|extent| extent.clip(part)));
            let Some(size_at_least) = extents.last().map(|last| last.range.end()) else { continue };
            let receipts = receipts.clone();
            let op = MutateOp::Commit { ino, extents, receipts, size_at_least, touch: at, drop_privileges, behind };
            let reply = self.shards.mutate_within(ino.shard(), &cred, op, Some(fence)).await;
            flush_batch.file.lock().is_at_capacity = matches!(reply, Err(ClientError::Posix(Errno::NoSpace)));
            match reply? {
                MetaReply::Logged { mut failed, .. } => {
                    if let Some((_, error)) = failed.pop() {
                        self.replay_failed(flush_batch, error)?;
                        is_whole = false;
                    }
                }
                reply => drop(namespace::expect_attr(reply)?),
            }
        }
        if is_whole {
            stripes.into_iter().for_each(UncommittedStripe::named);
            claims.into_iter().for_each(Claim::committed);
        }
        Ok(())
    }

    /// Handles the error of a commit that was [replayed](crate::replay). After a conflict the flush goes on.
    fn replay_failed(&self, flush_batch: &FlushBatch<'_>, error: MetaError) -> Result<(), ClientError> {
        let ino = flush_batch.file.ino;
        match error {
            MetaError::Posix(Errno::Stale) if flush_batch.through.is_none() => {
                tracing::error!(%ino, "dropped writes that conflict with another node's changes");
                self.files.losses.report_data(ino, &mut flush_batch.file.lock(), ClientError::LeaseLost { ino });
                // The kernel may have read the dropped bytes. It may also be waiting for this flush.
                let (leases, file) = (self.shards.leases.clone(), flush_batch.file.clone());
                tokio::spawn(async move {
                    drop(file.flush_lock.lock().await);
                    leases.forget(ino).await;
                });
                Ok(())
            }
            MetaError::NotDurable { stripe, have, need } => Err(ClientError::NotDurable { stripe, have, need }),
            MetaError::Posix(errno) if errno != Errno::Stale => Err(errno.into()),
            _ => Err(ClientError::LeaseLost { ino }),
        }
    }

    async fn class_of(&self, file: &Arc<File>) -> Result<LifetimeClass, ClientError> {
        let known = {
            let state = file.lock();
            state.known.file().map(|(_, class)| *class).or(state.class)
        };
        match known {
            Some(class) => Ok(class),
            None => self.class_for_flush(file.ino).await.inspect(|class| file.lock().class = Some(*class)),
        }
    }

    /// Asks for the lifetime class of a file that is being flushed, without revoking any range lease.
    async fn class_for_flush(&self, ino: InodeId) -> Result<LifetimeClass, ClientError> {
        let has_leases = self.shards.cluster.options().leases;
        let op = if !has_leases || self.shards.leases.mode(ino) == Some(LeaseMode::Exclusive) {
            ReadOp::Extents { ino, range: ByteRange::new(0, 1), must: false }
        } else {
            ReadOp::Class { ino }
        };
        match self.shards.read(ino.shard(), &Cred::ROOT, op).await? {
            MetaReply::Extents { class, .. } => Ok(class),
            _ => Err(ClientError::UnexpectedReply { what: "Class" }),
        }
    }

    /// [`pack`] for this filesystem. Metadata is not encrypted, so an encrypted filesystem stores no file data inline.
    pub(crate) fn pack(&self, buffer: &WriteBuffer, stripe_bytes: usize) -> Vec<Packed> {
        if self.stripes.is_encrypted() { pack_into_stripes(buffer, stripe_bytes) } else { pack(buffer, stripe_bytes) }
    }
}

/// Whether the shard or the connection has refused a request for its form.
fn is_malformed(error: &ClientError) -> bool {
    matches!(error, ClientError::Posix(Errno::Invalid) | ClientError::Net(forebay_net::NetError::Frame { .. }))
}

fn pack_into_stripes(buffer: &WriteBuffer, stripe_bytes: usize) -> Vec<Packed> {
    pack(buffer, stripe_bytes)
        .into_iter()
        .map(|(Packed::Inline(runs) | Packed::Stripe(runs))| Packed::Stripe(runs))
        .collect()
}
