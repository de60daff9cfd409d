//! Upload: writes a snapshot to a tier, as its differences from the newest upload there.
//!
//! The order is marker, objects, manifest, receipt, and removal of the marker. While the marker exists, no deletion
//! frees the objects that this upload writes or builds on. A restarted upload forms the same objects, and skips those
//! that exist.

mod repair;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster};
use forebay_cluster::UPLOAD_JOB;
use forebay_object::PutMode;
use forebay_tier::evict::blocks;
use forebay_tier::pieces::SMALL_BYTES;
use forebay_tier::progress::Account;
use forebay_tier::upload::{
    Change, ENCRYPTED_FORMAT, FORMAT, LAYERS_MAX, Locator, Manifest, Marker, Object, PACK_BYTES, Packer, Parts,
    SPAN_BYTES, Sealed, Span, changes, id_of,
};
use forebay_types::{Attr, ByteRange, FileKind, FsId, InodeId, TierId, Uuid};
use forebay_wire::access::WrappedKey;
use forebay_wire::cluster::ClusterError;
use forebay_wire::snapshot::SnapshotState;
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, try_join, try_join_all};

use self::repair::Stored;
use self::source::Source;
use super::task::Work;
use super::{error, identity};
use crate::uploads::{Inodes, Repository};

/// Inodes that are described, and spans that are read, concurrently.
const CONCURRENCY: usize = 64;
/// The most steps that wait for their data to be read.
const STEPS_MAX: usize = 4096;
/// The interval at which the hold on the snapshot is renewed.
const HOLD_EVERY: Duration = Duration::from_secs(30);

/// Uploads a snapshot of the task's filesystem.
pub(crate) async fn run(work: &Work, snapshot: FsId, tier: TierId) -> Result<(), TierError> {
    let (holding, uploading) = (hold(work, snapshot).boxed(), work.retry(|| attempt(work, snapshot, tier).boxed()));
    tokio::select! {
        biased;
        deleted = holding => Err(deleted),
        ended = uploading => ended,
    }
}

/// Keeps retention from deleting the snapshot. Returns only if the snapshot is gone, which also ends an upload that
/// waits for its store.
async fn hold(work: &Work, snapshot: FsId) -> TierError {
    loop {
        let held = work.stores.cluster().hold_snapshot(snapshot, UPLOAD_JOB, true).await;
        let is_gone = matches!(held, Err(ClientError::Cluster(ClusterError::NotFound { .. })));
        // An upload that has read everything can still finish.
        tokio::time::sleep(HOLD_EVERY).await;
        if is_gone {
            return source::deleted(snapshot);
        }
    }
}

async fn attempt(work: &Work, snapshot: FsId, tier: TierId) -> Result<(), TierError> {
    work.task.change(Account::start_over);
    let store = work.tier(tier).await?;
    let locator = Locator::new(&store.url(""), work.stores.map().await?.cluster, work.fs, snapshot);
    let is_encrypted = work.filesystem().await?.is_encrypted();
    let key = if is_encrypted { work.stores.keys(work.fs).await?.first().cloned() } else { None };
    let repository = Repository::new(store, locator.clone()).with_key(key);
    identity::ensure(&work.stores, tier).await?;
    let source = Source { work, snapshot };
    let (base, damaged) = match repair::examine(source, &repository).await? {
        Stored::Whole(manifest) => {
            if is_encrypted {
                // The master key may have changed since.
                repository.rewrap(&manifest, Some(wrapped_key(work, snapshot).await?)).await?;
            }
            work.task.change(|account| account.found_done(manifest.files, manifest.bytes));
            repository.put_receipt().await?;
            return repository.remove(&locator.marker_key()).await;
        }
        Stored::Nothing => (None, repair::known_damage(work, &repository).boxed().await?),
        Stored::Damaged { layers, packs } => (Some(layers), packs),
    };
    let mode = if base.is_some() { PutMode::Overwrite } else { PutMode::Create };
    let mut manifest = new_manifest(work, snapshot, is_encrypted).await?;
    let run = begin(&repository).await?;
    write_layer(source, (&repository, tier), run, (base, &damaged), &mut manifest).await?;
    match read_run(&repository).await? {
        Some(found) if found == run => {
            if is_encrypted {
                // An upload can outlast a change of the master key.
                manifest.key = Some(wrapped_key(work, snapshot).await?);
            }
            let sent = repository.commit_as(&manifest, mode).await?;
            work.task.change(|account| account.moved(sent));
        }
        // Another task has finished the same upload.
        _ if repository.complete().await?.contains(&locator.number) => {}
        _ => return Err(repository.deleted()),
    }
    repository.put_receipt().await?;
    repository.remove(&locator.marker_key()).await
}

/// Returns the filesystem's data key in its current wrapping.
async fn wrapped_key(work: &Work, snapshot: FsId) -> Result<WrappedKey, TierError> {
    let cluster = work.stores.cluster();
    // The policy is only as new as the known map.
    cluster.current_map().await.map_err(|failure| error::filesystem("", failure))?;
    let policy = cluster.access_policy().await.map_err(error::keys)?;
    policy.filesystem(work.fs).and_then(|fs| fs.keys.first()).cloned().ok_or_else(|| source::deleted(snapshot))
}

/// Returns the manifest of a snapshot, without key, counts and layers.
async fn new_manifest(work: &Work, snapshot: FsId, is_encrypted: bool) -> Result<Manifest, TierError> {
    let cluster = work.stores.cluster();
    let catalog = cluster.snapshots(work.fs).await.map_err(|failure| error::filesystem("", failure))?;
    let map = cluster.current_map().await.map_err(|failure| error::filesystem("", failure))?;
    let entry = catalog.snapshots.iter().find(|entry| entry.id == snapshot && entry.state == SnapshotState::Ready);
    let (Some(entry), Some(fs)) = (entry, map.filesystems.iter().find(|fs| fs.id == work.fs)) else {
        return Err(source::deleted(snapshot));
    };
    Ok(Manifest {
        format: if is_encrypted { ENCRYPTED_FORMAT } else { FORMAT },
        key: None,
        cluster: map.cluster.to_string(),
        fs: work.fs.0,
        number: snapshot.snapshot_number(),
        filesystem: fs.name.clone(),
        snapshot: entry.name.clone(),
        time_s: entry.time_s,
        compression: fs.compression.to_string(),
        root: id_of(InodeId::ROOT),
        files: 0,
        bytes: 0,
        layers: Vec::new(),
    })
}

/// Returns the run in the upload's marker, if there is one.
async fn read_run(repository: &Repository) -> Result<Option<Uuid>, TierError> {
    let key = repository.locator().marker_key();
    match repository.read_unsized(&key).await {
        Err(TierError::Missing { .. }) => Ok(None),
        data => Marker::decode(&data?).map(Some).map_err(|fault| repository.damaged(&key, fault.0)),
    }
}

/// Writes the marker unless it exists, and returns its run.
async fn begin(repository: &Repository) -> Result<Uuid, TierError> {
    let run = Cluster::new_task_id().map_err(|failure| error::filesystem("", failure))?;
    match repository.write(&repository.locator().marker_key(), &Marker::encode(run), PutMode::Create).await {
        Ok(_) => Ok(run),
        Err(TierError::Exists { url }) => {
            let reason = "the marker was removed while it was read".to_owned();
            read_run(repository).await?.ok_or(TierError::Unavailable { url, reason })
        }
        Err(error) => Err(error),
    }
}

/// Returns the layers of the repository's newest upload.
async fn newest_layers(repository: &Repository) -> Result<Vec<Vec<Object>>, TierError> {
    let mut numbers = repository.complete().await?;
    while let Some(number) = numbers.pop_last() {
        match repository.with_number(number).manifest().await {
            Err(TierError::Missing { .. }) => {}
            manifest => return Ok(manifest?.layers),
        }
    }
    Ok(Vec::new())
}

/// The bytes of an inode that count in the totals.
fn data_bytes(attr: &Attr) -> u64 {
    if attr.kind == FileKind::Regular { attr.allocated_bytes.min(attr.size) } else { 0 }
}

/// Writes the objects of the upload, and fills in the manifest's counts and layers. It builds on `base`, or else on the
/// newest upload, and reuses nothing in the `damaged` packs.
async fn write_layer(
    source: Source<'_>,
    (repository, tier): (&Repository, TierId),
    run: Uuid,
    (base, damaged): (Option<Vec<Vec<Object>>>, &BTreeSet<String>),
    manifest: &mut Manifest,
) -> Result<(), TierError> {
    let work = source.work;
    let mut pages = source.pages().await?;
    while let Some(page) = pages.next_page().await? {
        for inode in &page {
            if inode.attr.kind != FileKind::Directory {
                manifest.files += 1;
                manifest.bytes += data_bytes(&inode.attr);
                work.task.change(|account| account.found(data_bytes(&inode.attr)));
            }
        }
    }
    let base = match base {
        Some(layers) => layers,
        None => newest_layers(repository).await?,
    };
    let mut stored = repository.objects().await?;
    stored.retain(|key, _| !damaged.contains(key));
    let mut old = repository.inodes(&base);
    let next_old = old.next_parts().await?;
    let (target, is_full) = (Target { work, repository, tier, stored: &stored }, base.len() >= LAYERS_MAX);
    let (packer, batch) = (Packer::new(run).with_key(repository.key().cloned()), Batch::default());
    let mut writer = LayerWriter { source, target, is_full, old, next_old, packer, batch };
    let mut pages = source.pages().await?;
    while let Some(page) = pages.next_page().await? {
        for inodes in page.chunks(CONCURRENCY) {
            let mut describing = Vec::new();
            for inode in inodes {
                describing.push(source.describe(inode).boxed());
            }
            let mut described = try_join_all(describing).await?.into_iter();
            for inode in inodes {
                writer.add(&inode.attr, described.next().unwrap_or_default()).await?;
            }
        }
    }
    let layer = writer.finish().await?;
    manifest.layers = if is_full { Vec::new() } else { base };
    if !layer.is_empty() {
        manifest.layers.push(layer);
    }
    Ok(())
}

/// The repository that receives the objects.
#[derive(Clone, Copy)]
struct Target<'a> {
    work: &'a Work,
    repository: &'a Repository,
    tier: TierId,
    /// The stored sizes of the objects that existed at the start.
    stored: &'a BTreeMap<String, u64>,
}

impl Target<'_> {
    fn has(self, object: &Object) -> bool {
        self.stored.get(&object.key) == Some(&blocks::stored_bytes(object.bytes))
    }

    async fn write_all(self, objects: Vec<Sealed>) -> Result<(), TierError> {
        let mut writes = Vec::new();
        for sealed in objects {
            if !self.has(&sealed.object) {
                writes.push(self.write(sealed).boxed());
            }
        }
        try_join_all(writes).await.map(drop)
    }

    async fn write(self, sealed: Sealed) -> Result<(), TierError> {
        let (key, repository) = (self.repository.locator().key(&sealed.object.key), self.repository);
        let (key, data) = (key.as_str(), sealed.data.as_slice());
        let (up, tier) = (&self.work.stores.up, self.tier);
        let put = move || {
            let writing = async move {
                let _slot = up.slot(tier).await;
                // The name is the hash of the data, so only a damaged copy can be replaced by something different.
                repository.write(key, data, PutMode::Overwrite).await
            };
            writing.boxed()
        };
        let sent = self.work.retry(put).await?;
        self.work.task.change(|account| account.moved(sent));
        Ok(())
    }
}

/// Steps whose data is read together.
#[derive(Default)]
struct Batch {
    steps: Vec<Change>,
    /// Each inode and range to read. A range may include several spans, and the holes between them.
    reads: Vec<(u64, Span)>,
    read_bytes: u64,
    /// The progress that the batch completes.
    done_files: u64,
    done_bytes: u64,
}

impl Batch {
    /// Adds a span to the reads. Those of a fragmented file are joined, so that they do not take a request each.
    fn add_read(&mut self, id: u64, span: &Span) {
        let is_near = |(file, last): &&mut (u64, Span)| {
            *file == id
                && span.range.offset - last.range.end() < SMALL_BYTES
                && span.range.end() - last.range.offset <= SPAN_BYTES
        };
        if let Some((_, last)) = self.reads.last_mut().filter(is_near) {
            self.read_bytes += span.range.end() - last.range.end();
            last.range = ByteRange::between(last.range.offset, span.range.end());
            last.extents.extend_from_slice(&span.extents);
        } else {
            self.read_bytes += span.range.len;
            self.reads.push((id, span.clone()));
        }
    }
}

/// Compares the snapshot's inodes with those of the earlier upload, and writes the differences.
struct LayerWriter<'a> {
    source: Source<'a>,
    target: Target<'a>,
    /// Whether the layer replaces the earlier ones.
    is_full: bool,
    old: Inodes,
    /// The earlier upload's first inode that has not been compared.
    next_old: Option<(u64, Parts)>,
    packer: Packer,
    batch: Batch,
}

impl LayerWriter<'_> {
    /// Adds the snapshot's next inode.
    async fn add(&mut self, attr: &Attr, new: (Parts, Vec<Span>)) -> Result<(), TierError> {
        let id = id_of(attr.ino);
        let old = self.advance_to(Some(id)).await?;
        self.compare(id, old, new, data_bytes(attr)).await?;
        self.batch.done_files += u64::from(attr.kind != FileKind::Directory);
        Ok(())
    }

    /// Removes the earlier upload's inodes before `id`, or all for `None`. Returns its values for `id`.
    async fn advance_to(&mut self, id: Option<u64>) -> Result<Parts, TierError> {
        while let Some((old_id, old)) = self.next_old.take_if(|next| id.is_none_or(|id| next.0 <= id)) {
            self.next_old = self.old.next_parts().await?;
            if Some(old_id) == id {
                return Ok(old);
            }
            self.compare(old_id, old, (Parts::new(), Vec::new()), 0).await?;
        }
        Ok(Parts::new())
    }

    /// Queues the steps for one inode, which adds `bytes` to the progress.
    async fn compare(&mut self, id: u64, old: Parts, new: (Parts, Vec<Span>), mut bytes: u64) -> Result<(), TierError> {
        let target = self.target;
        let steps = changes(id, old, new, self.is_full, |pack| target.has(pack));
        for step in steps {
            if let Change::Read { span, .. } = &step {
                let counted = span.range.len.min(bytes);
                bytes -= counted;
                self.batch.done_bytes += counted;
                self.batch.add_read(id, span);
            }
            self.batch.steps.push(step);
            let batch = &self.batch;
            if batch.read_bytes >= PACK_BYTES || batch.reads.len() >= CONCURRENCY || batch.steps.len() >= STEPS_MAX {
                self.flush().await?;
            }
        }
        self.batch.done_bytes += bytes;
        if self.batch.done_files >= STEPS_MAX as u64 { self.flush().await } else { Ok(()) }
    }

    /// Reads and packs the batch's data. Meanwhile it writes the objects that the previous batch has completed.
    async fn flush(&mut self) -> Result<(), TierError> {
        let Batch { steps, reads: wanted, done_files, done_bytes, .. } = std::mem::take(&mut self.batch);
        let (source, target) = (self.source, self.target);
        let _memory = target.work.stores.up.reserve(2 * PACK_BYTES).await;
        let mut reads = Vec::new();
        for (id, span) in &wanted {
            reads.push(source.read(*id, span).boxed());
        }
        let (reading, writing) = (try_join_all(reads).boxed(), target.write_all(self.packer.take()).boxed());
        let (read, ()): (Vec<Bytes>, ()) = try_join(reading, writing).await?;
        let mut at = 0;
        for step in steps {
            match step {
                Change::Write(record) => self.packer.record(record),
                Change::Read { id, span, old } => {
                    at += usize::from(wanted[at].0 != id || wanted[at].1.range.end() < span.range.end());
                    let from = (span.range.offset - wanted[at].1.range.offset) as usize;
                    self.packer.data(id, &span, old, &read[at][from..][..span.range.len as usize]);
                }
            }
        }
        target.work.task.change(|account| {
            account.file_at(0, done_bytes);
            (0..done_files).for_each(|_| account.file_done());
        });
        Ok(())
    }

    /// Writes what is left, and returns the layer's segments.
    async fn finish(&mut self) -> Result<Vec<Object>, TierError> {
        self.advance_to(None).await?;
        self.flush().await?;
        let layer = self.packer.finish();
        self.target.write_all(self.packer.take()).await?;
        Ok(layer)
    }
}
