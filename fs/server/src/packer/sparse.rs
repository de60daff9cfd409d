//! Stripe compaction: reclaims the space of mostly dead stripes ([`SparseStripes`]).
//!
//! A job's files are usually deleted together with their stripes, which needs no compaction, but long-lived data loses
//! a file at a time. A stripe is compacted only if it is unchanged since the previous scan, because one deletion is
//! often followed by more. Compaction starts when it would free a set fraction of the shard's space ([`WORTH`]), and
//! continues until almost nothing is left to gain ([`ENOUGH`]). With a single threshold, gradual deletions could waste
//! that fraction permanently.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use forebay_cache::repack::neighbours;
use forebay_client::{ClientError, Filesystem};
use forebay_meta::{ExtentsOf, ShardError, SparseStripes};
use forebay_types::{Errno, Extent, FsId, InodeId, ShardId, StripeId, limits};
use forebay_wire::level::Level;
use forebay_wire::meta::dedup::StripeUsers;

use super::Packer;

/// Minimum interval between scans of a shard's stripes.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a scan is at least this many times its duration.
const SCAN_PAUSE_FACTOR: u32 = 100;
/// Compaction starts when it would free 1/`WORTH` of the space of the shard's stripes.
const WORTH: u64 = 8;
/// Compaction stops when it would free less than 1/`ENOUGH` of that space.
const ENOUGH: u64 = 64;
/// Rows per page of a scan. The shard cannot apply entries while a page is read.
const PAGE: usize = 1024;

/// The result of a shard's previous scan, and the time of the next.
#[derive(Default)]
pub(super) struct SparseScan {
    next: Option<Instant>,
    found: BTreeMap<StripeId, (u64, u64)>,
    /// Whether compaction is in progress.
    emptying: bool,
}

impl Packer {
    /// Scans a shard if a scan is due, and compacts its sparse stripes if that is worthwhile. Returns whether it
    /// compacted.
    pub(super) async fn compact_sparse(&self, shard: ShardId, look: &mut SparseScan) -> bool {
        let begun = Instant::now();
        if look.next.is_some_and(|next| begun < next) {
            return false;
        }
        let stripes = self.look(shard).await;
        look.next = Some(Instant::now() + SCAN_INTERVAL.max(begun.elapsed() * SCAN_PAUSE_FACTOR));
        let Some(SparseStripes { mut found, room_bytes, .. }) = stripes else { return false };
        let (policy, least_bytes) = (self.member.access.policy(), self.least_encrypted_bytes());
        let is_encrypted =
            |stripe: &StripeId| policy.filesystem(FsId(stripe.tag())).is_some_and(|fs| !fs.keys.is_empty());
        found.retain(|stripe, (_, live)| *live >= least_bytes || !is_encrypted(stripe));
        self.leave_out_shared(shard, &mut found).await;
        let before = std::mem::replace(&mut look.found, found);
        let same = look.found.iter().filter(|(stripe, now)| before.get(stripe) == Some(*now));
        let (mut sparse, mut won) = (BTreeSet::new(), 0);
        for (stripe, (room, live)) in same {
            won += room - live;
            sparse.insert(*stripe);
        }
        if won == 0 {
            return false;
        }
        let (drives, settings) = (self.member.drives.stats().await, self.member.map.get().settings);
        // Writers that are short of space cannot wait until more is deleted.
        let is_short =
            drives.iter().any(|it| it.free_bytes < settings.spare_bytes(it.capacity_bytes) + it.capacity_bytes / WORTH);
        look.emptying = won >= room_bytes / if look.emptying || is_short { ENOUGH } else { WORTH };
        if !look.emptying {
            return false;
        }
        tracing::debug!(%shard, stripes = sparse.len(), won, "compacting sparse stripes");
        self.empty(shard, &sparse).await;
        true
    }

    /// Leaves out the borrowed stripes that another shard references too. Compacting those would undo their sharing.
    async fn leave_out_shared(&self, shard: ShardId, found: &mut BTreeMap<StripeId, (u64, u64)>) {
        if self.member.client.level() < Level::THREE {
            return;
        }
        let users = self.member.users_of(found.keys().copied().filter(|it| it.shard() != shard).collect()).await;
        let is_alone = |users: &Option<StripeUsers>| users.is_some_and(|it| it.live_bytes == 0 && it.borrowers <= 1);
        found.retain(|stripe, _| stripe.shard() == shard || users.get(stripe).is_some_and(is_alone));
    }

    /// An encrypted filesystem has no inline data. With less than this, the smallest stripe would be sparse again.
    fn least_encrypted_bytes(&self) -> u64 {
        u64::from(self.member.map.get().geometry.data) * limits::BLOCK_BYTES as u64 / 2
    }

    async fn look(&self, shard: ShardId) -> Option<SparseStripes> {
        let mut stripes = SparseStripes::default();
        loop {
            let more = self.member.metadata.read_led(shard, |shard| shard.scan_for_sparse(&mut stripes, PAGE)).await?;
            if !readable(shard, more)? {
                return Some(stripes);
            }
        }
    }

    /// Rewrites every extent that references one of these stripes.
    async fn empty(&self, shard: ShardId, sparse: &BTreeSet<StripeId>) {
        let mut after = None;
        loop {
            let page =
                self.member.metadata.read_led(shard, |shard| shard.extents_referencing(sparse, after, PAGE)).await;
            let Some((files, next)) = page.and_then(|page| readable(shard, page)) else { return };
            for ExtentsOf { fs: id, ino, extents } in files {
                let moved = match self.filesystem(id).await {
                    Ok(fs) => self.still_open(id, &fs, self.move_out(&fs, ino, &extents).await).await,
                    Err(error) => Err(error),
                };
                match moved {
                    // If the file was changed or deleted, the next scan finds any remaining work.
                    Ok(()) | Err(ClientError::Posix(Errno::Again | Errno::NoEntry | Errno::Stale)) => {}
                    Err(error) => return tracing::debug!(fs = %id, %ino, %error, "cannot move live data, will retry"),
                }
            }
            match next {
                Some(_) => after = next,
                None => return,
            }
        }
    }

    async fn move_out(&self, fs: &Filesystem, ino: InodeId, extents: &[Extent]) -> Result<(), ClientError> {
        let class = fs.mover().lifetime_class(ino).await?;
        let stripe_bytes = u64::from(self.member.map.get().geometry.data) * limits::CHUNK_MAX_BYTES as u64;
        for part in neighbours(extents, stripe_bytes) {
            let bytes = part.range.len;
            if fs.is_encrypted() && bytes < self.least_encrypted_bytes() {
                continue;
            }
            self.rewrite_part(fs, ino, class, part).await?;
            self.counters.moved(bytes);
        }
        Ok(())
    }
}

fn readable<T>(shard: ShardId, read: Result<T, ShardError>) -> Option<T> {
    read.inspect_err(|error| tracing::error!(%shard, %error, "cannot scan the shard's stripes")).ok()
}
