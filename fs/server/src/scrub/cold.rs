//! Checks that the cold extents of some shards can be read, in all filesystems and snapshots, and names the files of
//! those that cannot.
//!
//! The files of datasets are left out. They are a cache of their source, which its owner may change at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use forebay_meta::ColdExtent;
use forebay_mover::paths;
use forebay_mover::{Stores, read_for_file, read_object};
use forebay_object::file::with_owner;
use forebay_tier::evict::key;
use forebay_types::{FsId, InodeId, ObjectRef, ShardId, TierId};
use forebay_wire::scrub::DamageKind;
use forebay_wire::snapshot::{DIRECTORY, SnapshotState};
use forebay_wire::tier::TierError;
use futures::future::{FutureExt, join_all};

use super::Scrubber;

/// Extents that are checked concurrently.
const CONCURRENCY: usize = 16;
/// The size of each read.
const READ_BYTES: u64 = 4 << 20;
/// The most files whose paths are looked up. Further ones are named by inode number.
const NAMED_MAX: usize = 100_000;
/// Where the stager keeps datasets.
const DATASETS: &str = "/.forebay/datasets/";

/// The unreadable files of each filesystem: for each inode, the newest snapshot that has it unless it is live, and why.
type Lost = BTreeMap<FsId, BTreeMap<InodeId, (Option<FsId>, DamageKind, String)>>;

/// Reads all of an extent's data if `reads` and it has checksums, and otherwise its last byte.
async fn check(stores: &Arc<Stores>, extent: &ColdExtent, owner: Option<u32>, reads: bool) -> Result<(), TierError> {
    let ColdExtent { object, len, .. } = extent;
    let mut at = if reads && key::has_checksums(&object.key) { 0 } else { len.saturating_sub(1) };
    while at < *len {
        let (mut piece, piece_bytes) =
            (ObjectRef { offset: object.offset + at, ..object.clone() }, READ_BYTES.min(len - at));
        let read = read_object(stores, &piece, piece_bytes).await;
        if let (Err(TierError::Changed { .. }), Some(etag)) =
            (&read, owner.and_then(|uid| with_owner(&piece.etag, uid)))
        {
            piece.etag = etag;
            read_object(stores, &piece, piece_bytes).await?;
        } else if let Err(changed @ TierError::Changed { .. }) = read {
            // The file's hashes may show that only the ETag has changed.
            let verified = read_for_file(stores, Some((extent.fs, extent.ino)), &piece, piece_bytes).boxed().await;
            verified.map_err(|error| if error.is_transient() { error } else { changed })?;
        } else {
            read?;
        }
        at += piece_bytes;
    }
    Ok(())
}

impl Scrubber {
    pub(super) async fn cold_data(&mut self, stores: &Arc<Stores>, shards: &[ShardId]) {
        let (mut lost, mut down) = (Lost::new(), BTreeSet::new());
        for &shard in shards {
            let mut position = Some(Vec::new());
            while let Some(from) = position.take() {
                match self.member.metadata.read_applied(shard, |state| state.cold_extents(&from)) {
                    Some(Ok((extents, next))) => {
                        position = next;
                        for batch in extents.chunks(CONCURRENCY) {
                            self.check_extents(stores, shard, batch, (&mut lost, &mut down)).await;
                        }
                        tokio::task::yield_now().await;
                    }
                    Some(Err(error)) => self.note_skipped(format!("the cold data of {shard}: {error}")),
                    None => self.note_skipped(format!("the cold data of {shard}, whose replica has moved")),
                }
            }
        }
        for (fs, files) in lost {
            self.name_files(stores, fs, files).await;
        }
    }

    /// Checks extents, except those in a tier that is `down`.
    async fn check_extents(
        &mut self,
        stores: &Arc<Stores>,
        shard: ShardId,
        extents: &[ColdExtent],
        (lost, down): (&mut Lost, &mut BTreeSet<TierId>),
    ) {
        let (member, reads) = (self.member.clone(), self.reads_cold_data());
        let (mut checks, mut bytes) = (Vec::new(), 0);
        for extent in extents.iter().filter(|extent| !down.contains(&extent.object.tier)) {
            let file = member.metadata.read_applied(shard, |state| state.export().unfrozen_file(extent.fs, extent.ino));
            let owner = file.and_then(Result::ok).flatten().map(|attr| attr.uid);
            if owner.is_none() && extent.until.is_none() && !key::is_evicted(&extent.object.key) {
                continue;
            }
            bytes += if reads && key::has_checksums(&extent.object.key) { extent.len } else { 0 };
            checks.push(check(stores, extent, owner, reads).map(move |checked| (extent, owner, checked)).boxed());
        }
        self.throttle(bytes).await;
        for (extent, owner, checked) in join_all(checks).await {
            self.findings.cold_extents += 1;
            let Err(error) = checked else { continue };
            if error.is_transient() {
                if down.insert(extent.object.tier) {
                    self.note_skipped(format!("cold data: {error}"));
                }
            } else if matches!(
                member.metadata.read_applied(shard, |state| state.has_cold_extent(extent)),
                Some(Ok(true))
            ) {
                let kind = if key::is_evicted(&extent.object.key) {
                    DamageKind::EvictedFile
                } else {
                    DamageKind::ImportedFile
                };
                let files = lost.entry(extent.fs).or_default();
                if files.len() < NAMED_MAX {
                    let whose = owner.map(|uid| format!(" (owner: uid {uid})")).unwrap_or_default();
                    files.entry(extent.ino).or_insert((extent.until, kind, format!("{error}{whose}")));
                } else {
                    self.findings.add(kind, format!("{} of {}: {error}", extent.ino, extent.fs));
                }
            }
        }
        self.show();
    }

    async fn name_files(
        &mut self,
        stores: &Arc<Stores>,
        fs: FsId,
        files: BTreeMap<InodeId, (Option<FsId>, DamageKind, String)>,
    ) {
        let map = self.member.map.get();
        let Some(entry) = map.filesystems.iter().find(|entry| entry.id == fs && !entry.is_being_deleted()) else {
            return;
        };
        let mut snapshots = stores.cluster().snapshots(fs).await.map(|catalog| catalog.snapshots).unwrap_or_default();
        snapshots.retain(|snapshot| snapshot.state == SnapshotState::Ready);
        let mut places = BTreeMap::<Option<usize>, BTreeSet<InodeId>>::new();
        for (ino, (until, ..)) in &files {
            match until.map(|until| snapshots.iter().rposition(|snapshot| snapshot.id <= until)) {
                // Its snapshots have been deleted.
                Some(None) => {}
                place => drop(places.entry(place.flatten()).or_default().insert(*ino)),
            }
        }
        for (place, inodes) in places {
            let snapshot = place.map(|at| &snapshots[at]);
            let mut found = match stores.filesystem(fs).await {
                Ok(session) => paths::find(&session, snapshot.map(|snapshot| snapshot.id), inodes.clone()).await,
                Err(_) => BTreeMap::new(),
            };
            let root = snapshot.map_or_else(String::new, |snapshot| format!("/{DIRECTORY}/{}", snapshot.name));
            for ino in inodes {
                let ((_, kind, cause), path) =
                    (&files[&ino], found.remove(&ino).unwrap_or_else(|| format!("/({ino})")));
                if *kind == DamageKind::EvictedFile || !path.starts_with(DATASETS) {
                    self.note_damage(*kind, format!("{}:{root}{path}: {cause}", entry.name));
                }
            }
        }
    }
}
