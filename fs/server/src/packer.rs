//! Defragmentation: each shard leader rewrites the files that consist of too many small extents.
//!
//! A file that was written in small pieces is cheap for its last writer to read, but later costs every reader one
//! request per piece. The shard lists such files ([`forebay_meta::FragmentedFile`]). Once a file has been unchanged for
//! [`QUIET_SECS`], the leader walks its extent map one window at a time. It reads the parts worth rewriting
//! ([`forebay_cache::repack`]), writes them as stripes, and swaps them in if the map is unchanged. The swap revokes any
//! exclusive lease, so a file in use is skipped, and a write ends the pass, until its extent map is the greater cost ([`URGENT_EXTENTS`]).
//!
//! Only the completion of a file is persisted ([`Input::Packed`]), so a new leader starts from the shard's list. The
//! rate limit is shared with the [rewrite](crate::rewrite).

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cache::repack::{Part, plan};
use forebay_client::{ClientError, Filesystem};
use forebay_meta::{FragmentedFile, Input};
use forebay_mover::Stores;
use forebay_types::{Attr, ByteRange, Errno, FsId, InodeId, LifetimeClass, ShardId, limits};
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::DriveClass;
use futures::StreamExt;

use crate::host::Member;
use crate::monitoring::counters::Counters;
use crate::rewrite::has_replica_down;

/// Interval between checks of the shards.
const INTERVAL: Duration = Duration::from_secs(1);
/// A file is defragmented once it has been unchanged for this long.
const QUIET_SECS: u64 = 5;
/// An open file must be unchanged for longer than its writer may buffer data.
const OPEN_QUIET_SECS: u64 = 10;
/// A part of less than a block needs this many extents to be worth a stripe.
const TINY_PART_EXTENTS: usize = 64;
/// Extents of this mean size cost readers little, and a rewrite would empty their caches. Such a file must be closed, and
/// unchanged for longer.
const MEDIUM_BYTES: u64 = 32 << 10;
const MEDIUM_QUIET_SECS: u64 = 300;
/// A file with this many extents is defragmented even while in use, because its extent map takes tens of MiB.
const URGENT_EXTENTS: u64 = 1 << 20;
/// Files per page of the shard's list.
const PAGE: usize = 64;
/// The byte range whose extents are fetched at once.
const WINDOW_BYTES: u64 = 64 << 20;
/// Parts of a file in flight, so that one is read while another is written. More would take CPU from foreground
/// requests.
const CONCURRENT_PARTS: usize = 2;

/// How a pass over a file ended.
enum PassOutcome {
    /// The pass finished, and left the file at this version.
    Packed(u64),
    /// The file was modified or deleted. A later pass retries if it is still listed.
    Changed,
}

/// The host's background task for defragmentation.
pub(crate) struct Packer {
    member: Arc<Member>,
    counters: Arc<Counters>,
    /// The task's own sessions, which take no leases. They are closed whenever the task is idle.
    stores: Stores,
}

impl Packer {
    /// Creates the task for the host `host_name`.
    pub fn new(member: Arc<Member>, counters: Arc<Counters>, host_name: &str) -> Self {
        let stores = Stores::new(member.client.clone(), format!("packer@{host_name}"));
        Self { member, counters, stores }
    }

    /// Runs the task until the host stops.
    pub async fn run(self) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            let mut any = false;
            for shard in self.member.metadata.led() {
                any |= self.pack_shard(shard).await;
            }
            if !any {
                self.stores.close().await;
            }
        }
    }

    /// Makes one pass over a shard's fragmented files. Returns whether any was due.
    async fn pack_shard(&self, shard: ShardId) -> bool {
        let (mut after, mut any) = (None, false);
        loop {
            let page = match self.member.metadata.read_led(shard, |shard| shard.ragged(after, PAGE)).await {
                Some(Ok(page)) => page,
                Some(Err(error)) => {
                    tracing::error!(%shard, %error, "cannot read the list of fragmented files");
                    return any;
                }
                None => return any,
            };
            let (files, next) = page;
            let now = self.member.metadata.now().secs;
            let due = |file: &&FragmentedFile| {
                // A time in the future is from before a clock step, and must not postpone the work.
                let quiet_secs = now.abs_diff(file.changed.secs);
                let is_open = self.member.metadata.is_open(file.fs, file.ino);
                quiet_secs >= if is_open { OPEN_QUIET_SECS } else { QUIET_SECS }
                    && !has_replica_down(&self.member.map.get(), shard)
                    && (file.mean_bytes < MEDIUM_BYTES || quiet_secs >= MEDIUM_QUIET_SECS && !is_open)
                    || file.extents >= URGENT_EXTENTS
            };
            for file in files.iter().filter(due) {
                if self.member.is_paused(BackgroundWork::Rewrite).await {
                    return false;
                }
                any = true;
                self.pack_file(shard, file).await;
            }
            match next {
                Some(_) => after = next,
                None => return any,
            }
        }
    }

    async fn pack_file(&self, shard: ShardId, file: &FragmentedFile) {
        let FragmentedFile { fs, ino, extents, .. } = *file;
        match self.pass(fs, ino, extents >= URGENT_EXTENTS).await {
            Ok(PassOutcome::Packed(version)) => {
                // If leadership was lost or the file has changed, it stays listed and is processed again.
                let _ = self.member.metadata.submit(shard, Input::Packed { fs, ino, version }).await;
                tracing::debug!(%fs, %ino, extents, "packed");
            }
            Ok(PassOutcome::Changed) => {}
            Err(error) => tracing::debug!(%fs, %ino, %error, "cannot defragment the file, will retry"),
        }
    }

    async fn filesystem(&self, id: FsId) -> Result<Filesystem, ClientError> {
        self.stores.filesystem(id).await.map(Filesystem::using_spare).map_err(|error| {
            tracing::debug!(fs = %id, %error, "cannot defragment the filesystem now");
            ClientError::Posix(Errno::Io)
        })
    }

    /// Passes `done` through. If the session has ended, drops it so that the next use opens a new one.
    async fn still_open<T>(&self, id: FsId, fs: &Filesystem, done: Result<T, ClientError>) -> Result<T, ClientError> {
        if matches!(done, Err(ClientError::SessionEnded)) {
            self.stores.forget(id, fs.session()).await;
        }
        done
    }

    /// Makes one pass over a file.
    async fn pass(&self, id: FsId, ino: InodeId, is_urgent: bool) -> Result<PassOutcome, ClientError> {
        let fs = self.filesystem(id).await?;
        self.still_open(id, &fs, self.windows(&fs, ino, is_urgent).await).await
    }

    async fn windows(&self, fs: &Filesystem, ino: InodeId, is_urgent: bool) -> Result<PassOutcome, ClientError> {
        let class = fs.mover().lifetime_class(ino).await?;
        let stripe_bytes = u64::from(self.member.map.get().geometry.data) * limits::CHUNK_MAX_BYTES as u64;
        let mut at = 0;
        let mut version = None;
        loop {
            let (attr, extents) = fs.mover().extents_of(ino, ByteRange::new(at, WINDOW_BYTES)).await?;
            if version.is_some_and(|version| version != attr.version) {
                return Ok(PassOutcome::Changed);
            }
            let mut now = attr.version;
            // Defragmenting idle data would bring it back to the hot drives.
            let (map, mut parts) = (self.member.map.get(), plan(&extents, stripe_bytes));
            parts.retain(|part| part.expect.iter().all(|it| map.extent_class(it) != Some(DriveClass::Warm)));
            parts.retain(|part| part.range.len >= limits::BLOCK_BYTES as u64 || part.expect.len() >= TINY_PART_EXTENTS);
            let mut parts = futures::stream::iter(parts)
                .map(|part| self.pack(fs, ino, class, part))
                .buffer_unordered(CONCURRENT_PARTS);
            while let Some(ended) = parts.next().await {
                match ended {
                    // Further exchanges would keep the writer from holding a lease.
                    Ok(changed) if changed.mtime != attr.mtime && !is_urgent => return Ok(PassOutcome::Changed),
                    // Each exchange raises the version, but the replies may arrive in any order.
                    Ok(changed) => now = changed.version.max(now),
                    Err(ClientError::Posix(Errno::Again | Errno::NoEntry | Errno::Stale)) => {
                        return Ok(PassOutcome::Changed);
                    }
                    Err(error) => return Err(error),
                }
            }
            at += WINDOW_BYTES;
            if extents.is_empty() && at < attr.size {
                at = fs.mover().first_data(ino, ByteRange::between(at, attr.size)).await?.unwrap_or(attr.size);
            }
            if at >= attr.size {
                return Ok(PassOutcome::Packed(now));
            }
            version = Some(now);
        }
    }

    /// Rewrites one part into its own stripe, within the rate limit. Returns the file's new attributes.
    async fn pack(&self, fs: &Filesystem, ino: InodeId, class: LifetimeClass, part: Part) -> Result<Attr, ClientError> {
        let (bytes, extents) = (part.range.len, part.expect.len() as u64);
        self.member.wait_for_pack_rate(bytes, false).await;
        let stripes = part.expect.iter().filter_map(|extent| extent.location.stripe()).map(|at| at.stripe);
        fs.mover().mark_moved(stripes.collect(), [ino.shard()].into()).await?;
        let begun = Instant::now();
        let attr = fs.mover().repack(ino, class, part).await?;
        // Reading a part takes one request per extent, so record the latency per extent.
        self.member.rewrites.note_latency(begun.elapsed() / extents.max(1) as u32);
        self.counters.packed(extents, bytes);
        Ok(attr)
    }
}
