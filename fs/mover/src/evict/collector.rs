//! Deletes the evicted objects that no extent references.
//!
//! An object gets a reference in two ways only: from the session that wrote it, and by a copy within a shard that
//! already has one. So an object is garbage for good if, *after* its session has ended on every shard, a snapshot of
//! each shard lacks it. No clock is involved, and several collectors may run at once. An object is kept if its key is
//! not one that this cluster wrote for this filesystem, and nothing is deleted unless every shard has answered.
//!
//! It also deletes the copies of [replaced](crate::replaced) imports, and keeps a download's claim up to date.

use std::collections::BTreeSet;

use forebay_client::{ClientError, Filesystem};
use forebay_object::Tier;
use forebay_tier::evict::key;
use forebay_types::SessionId;
use forebay_wire::tier::TierError;
use futures::future::FutureExt;
use futures::stream::{self, StreamExt};

use super::session::{CLIENT, OwnSession};
use crate::task::{FileProgress, Work};
use crate::{download, error};

/// Unreferenced objects that are held in memory, and confirmed by one scan.
const BATCH: usize = 100_000;
/// Objects per delete request.
const DELETES: usize = 1000;
/// Sessions that are fenced concurrently.
const CONCURRENT_FENCES: usize = 8;

/// An object that a first scan found no reference to.
struct Suspect<'a> {
    key: String,
    /// `None` for an object of release 0.1.0.
    writer: Option<SessionId>,
    counted: FileProgress<'a>,
}

struct Collector<'a> {
    work: &'a Work,
    /// Newer than every session whose objects may be deleted.
    fs: Filesystem,
    /// The older sessions that have not ended.
    live: BTreeSet<SessionId>,
    /// The directory of the filesystem's evicted objects.
    directory: String,
    dry_run: bool,
    /// The latest scan, as sorted digests.
    referenced: Option<Vec<u64>>,
}

fn explain(error: ClientError) -> TierError {
    error::filesystem("", error)
}

/// Collects in every tier of the task's filesystem.
pub(crate) async fn collect(work: &Work, dry_run: bool, legacy: bool) -> Result<(), TierError> {
    let session = OwnSession::default();
    let fs = session.get(work).await?;
    let status = fs.status().await.map_err(explain)?;
    let live = status.sessions.iter().map(|(session, ..)| *session).collect();
    let directory = key::directory(status.map.cluster, work.fs);
    let mut prefixes = vec![directory.clone()];
    prefixes.extend(legacy.then(|| key::legacy_directory(work.fs)));
    let mut collector = Collector { work, fs, live, directory, dry_run, referenced: None };
    let tiers: Vec<_> = status.map.tiers.iter().filter(|tier| tier.fs == work.fs).map(|tier| tier.id).collect();
    for id in tiers {
        let swept = async {
            let tier = work.tier(id).await?;
            for prefix in &prefixes {
                collector.sweep(&tier, prefix).await?;
            }
            collector.update_claim(&tier).await
        };
        if let Err(error) = swept.await {
            work.failed(error);
        }
    }
    session.close().await;
    Ok(())
}

impl<'a> Collector<'a> {
    async fn sweep(&mut self, tier: &Tier, prefix: &str) -> Result<(), TierError> {
        let (mut suspects, mut copies) = (Vec::new(), Vec::new());
        let mut listing = tier.list(prefix, None);
        while let Some(listed) = listing.next().await {
            let object = match listed {
                Err(TierError::Missing { .. } | TierError::BadName { .. }) => continue,
                listed => listed?,
            };
            if let Some(digest) = key::replaced_digest(&self.directory, &object.key) {
                copies.push((digest, object.key, self.work.found(object.size_bytes)));
                continue;
            }
            let writer = key::writer(&self.directory, &object.key);
            if writer.is_none() && !key::is_legacy(self.work.fs, &object.key) {
                continue;
            }
            let counted = self.work.found(object.size_bytes);
            if writer.is_some_and(|writer| writer >= self.fs.session() || self.live.contains(&writer)) {
                continue;
            }
            if self.referenced.is_none() {
                self.scan().await?;
            }
            if self.is_unreferenced(&object.key) {
                suspects.push(Suspect { key: object.key, writer, counted });
            }
            if suspects.len() >= BATCH {
                self.delete(tier, std::mem::take(&mut suspects)).await?;
            }
        }
        self.delete(tier, suspects).await?;
        self.delete_copies(tier, copies).await
    }

    /// Deletes those copies of replaced imports that no extent needs. Each is given with the digest of its original.
    async fn delete_copies(&self, tier: &Tier, copies: Vec<(u64, String, FileProgress<'a>)>) -> Result<(), TierError> {
        if copies.is_empty() {
            return Ok(());
        }
        let sessions = self.fs.status().await.map_err(explain)?.sessions;
        if sessions.iter().any(|(session, client, ..)| client == CLIENT && *session != self.fs.session()) {
            return Ok(());
        }
        let digests: Vec<u64> = copies.iter().map(|(digest, ..)| *digest).collect();
        let in_use = self.fs.checker().imports_in_use(&digests, false).await.map_err(explain)?;
        let mut needed = BTreeSet::new();
        for import in &in_use {
            needed.insert(key::replaced(&self.directory, import.digest, &import.etag));
            needed.insert(key::replaced_after_change(&self.directory, import.digest, &import.etag));
        }
        for (_, key, counted) in copies {
            if needed.contains(&key) {
                continue;
            }
            if !self.dry_run {
                tier.delete(vec![key]).await?;
            }
            counted.finish();
        }
        Ok(())
    }

    /// Removes a finished download's claim once no file needs the repository, and otherwise writes it if it is missing.
    async fn update_claim(&mut self, tier: &Tier) -> Result<(), TierError> {
        let source = download::source_of(&self.fs, tier).await?;
        let Some((repository, true)) = source.filter(|_| !self.dry_run) else { return Ok(()) };
        let objects = repository.objects().await?;
        if !objects.is_empty() {
            self.scan().await?;
        }
        if objects.keys().all(|key| self.is_unreferenced(key)) {
            self.work.on_fs("", |fs| Box::pin(download::mark_unclaimed(fs, None))).await?;
            return repository.remove_every_claim(self.work.stores.map().await?.cluster, self.work.fs).await;
        }
        download::claim_upload(self.work, &repository, true).await?;
        Box::pin(download::release_earlier(self.work, &repository)).await
    }

    async fn scan(&mut self) -> Result<(), TierError> {
        self.referenced = None;
        self.referenced = Some(self.fs.checker().evicted_objects().await.map_err(explain)?);
        Ok(())
    }

    fn is_unreferenced(&self, key: &str) -> bool {
        self.referenced.as_ref().is_some_and(|digests| digests.binary_search(&key::digest(key)).is_err())
    }

    /// Fences the suspects' sessions, scans again, and deletes those that are still unreferenced.
    async fn delete(&mut self, tier: &Tier, mut suspects: Vec<Suspect<'a>>) -> Result<(), TierError> {
        if suspects.is_empty() {
            return Ok(());
        }
        self.fence(suspects.iter().filter_map(|suspect| suspect.writer).collect()).await?;
        self.scan().await?;
        suspects.retain(|suspect| self.is_unreferenced(&suspect.key));
        for garbage in suspects.chunks(DELETES) {
            if !self.dry_run {
                let keys = garbage.iter().map(|suspect| suspect.key.clone()).collect();
                tier.delete(keys).await?;
            }
            garbage.iter().for_each(|suspect| suspect.counted.finish());
        }
        Ok(())
    }

    /// Makes every shard refuse the sessions. They have ended, but an exchange of theirs may still be in flight.
    async fn fence(&self, sessions: BTreeSet<SessionId>) -> Result<(), TierError> {
        let fence = |session: SessionId| self.fs.fence(session).boxed();
        let mut fences = stream::iter(sessions).map(fence).buffer_unordered(CONCURRENT_FENCES).boxed();
        while let Some(fenced) = fences.next().await {
            fenced.map_err(explain)?;
        }
        Ok(())
    }
}
