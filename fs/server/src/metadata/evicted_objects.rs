//! Lists the objects that a shard's extents reference: evicted ones for the collector, and imported ones for exports.
//!
//! A scan reads one snapshot, because a copy can move a reference to an inode that a paged scan has already passed.
//! The result is paged by digest. Each object is therefore judged by a single snapshot, even if another leader serves
//! the next page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_env::Kv;
use forebay_meta::{Export, ShardError};
use forebay_tier::evict::key;
use forebay_tier::origin::{self, Origin};
use forebay_types::ShardId;
use forebay_wire::meta::{FsckReply, MetaError, MetaReply};
use forebay_wire::tier::ImportInUse;
use futures::future::{BoxFuture, FutureExt, Shared};

use super::{Metadata, ReplicaHandle, read_lock};

/// Digests per reply.
const PAGE: usize = 1 << 16;
/// How long to wait for a scan before replying with an empty page. Shorter than a client's timeout for a leader.
const PAGE_WAIT: Duration = Duration::from_millis(700);
/// A scan is dropped after this long without a request.
const IDLE: Duration = Duration::from_secs(60);

type Scan<T> = Shared<BoxFuture<'static, Result<Arc<Vec<T>>, String>>>;
/// Shard, term and the requester's id. A scan counts only in the term in which it began: a replica that has stopped
/// leading may be replaced or erased, and its snapshot would then lack extents.
type ScanId = (ShardId, u64, u64);

/// The scans on this host, each with the time of its last request.
pub(super) struct Scans<T>(Mutex<BTreeMap<ScanId, (Scan<T>, Instant)>>);

impl<T: Send + Sync + 'static> Scans<T> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ScanId, (Scan<T>, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find_or_start(&self, id: ScanId, scan: impl FnOnce() -> Result<Vec<T>, ShardError> + Send + 'static) -> Scan<T> {
        let start = || {
            let scanning = tokio::task::spawn_blocking(move || scan().map(Arc::new).map_err(|error| error.to_string()));
            scanning.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
        };
        let mut scans = self.lock();
        scans.retain(|_, (_, asked)| asked.elapsed() < IDLE);
        let (scan, asked) = scans.entry(id).or_insert_with(|| (start(), Instant::now()));
        *asked = Instant::now();
        scan.clone()
    }
}

fn evicted(export: &Export<Arc<dyn Kv>>) -> Result<Vec<u64>, ShardError> {
    let mut digests = Vec::new();
    export.visit_objects(|object| {
        let digest = key::is_evicted(&object.key).then(|| key::digest(&object.key));
        if digest != digests.last().copied() {
            digests.extend(digest);
        }
    })?;
    digests.sort_unstable();
    digests.dedup();
    Ok(digests)
}

/// Extents are read first: a file that is recalled meanwhile has an origin record by the time that those are read.
fn imports(export: &Export<Arc<dyn Kv>>, wanted: &[u64], with_hot_files: bool) -> Result<Vec<ImportInUse>, ShardError> {
    let select = |tier, key: &str, etag: &str, size_bytes| {
        let digest = key::import_digest(tier, key);
        wanted.binary_search(&digest).is_ok().then(|| ImportInUse { digest, etag: etag.to_owned(), size_bytes })
    };
    let (mut found, mut hot) = (BTreeSet::new(), Vec::new());
    export.visit_objects(|object| found.extend(select(object.tier, &object.key, &object.etag, object.object_bytes)))?;
    if with_hot_files {
        export.visit_xattr(origin::XATTR.as_bytes(), |fs, ino, value| {
            let origin = Origin::decode_for(value, (fs, ino));
            let import = origin.and_then(|origin| select(origin.tier, &origin.key, &origin.etag, origin.size));
            hot.extend(import.map(|import| (fs, ino, import)));
        })?;
    }
    for (fs, ino, import) in hot {
        // A dataset is evicted only while no job holds it, and a later job stages the source's new version.
        if export.unfrozen_file(fs, ino)?.is_some_and(|file| file.size == import.size_bytes) {
            found.insert(import);
        }
    }
    Ok(found.into_iter().collect())
}

impl Metadata {
    /// Serves [`FsckRead::EvictedObjects`](forebay_wire::meta::FsckRead::EvictedObjects). The caller confirms that this
    /// host has led the shard throughout.
    pub(super) async fn evicted_objects(&self, served: &ReplicaHandle, scan: u64, from: u64) -> MetaReply {
        let Some(term) = served.lead.get().ready else { return self.not_served(served.id, None) };
        let id = (served.id, term, scan);
        let export = read_lock(&served.shard).export();
        let scan = self.object_scans.find_or_start(id, move || evicted(&export));
        let (digests, next) = match tokio::time::timeout(PAGE_WAIT, scan).await {
            Err(_) => (Vec::new(), Some(from)),
            Ok(Err(reason)) => return MetaReply::Error(MetaError::Storage { reason }),
            Ok(Ok(all)) => {
                let rest = &all[all.partition_point(|digest| *digest < from)..];
                (rest.iter().take(PAGE).copied().collect(), rest.get(PAGE).copied())
            }
        };
        if next.is_none() {
            self.object_scans.lock().remove(&id);
        }
        MetaReply::Fsck(Box::new(FsckReply::EvictedObjects { digests, next }))
    }

    /// Serves [`FsckRead::ImportsInUse`](forebay_wire::meta::FsckRead::ImportsInUse), under the same condition.
    pub(super) async fn imports_in_use(
        &self,
        served: &ReplicaHandle,
        scan: u64,
        digests: Vec<u64>,
        hot: bool,
    ) -> MetaReply {
        let Some(term) = served.lead.get().ready else { return self.not_served(served.id, None) };
        let (id, export) = ((served.id, term, scan), read_lock(&served.shard).export());
        let scan = self.import_scans.find_or_start(id, move || imports(&export, &digests, hot));
        let Ok(ended) = tokio::time::timeout(PAGE_WAIT, scan).await else {
            return MetaReply::Fsck(Box::new(FsckReply::ImportsInUse(None)));
        };
        self.import_scans.lock().remove(&id);
        match ended {
            Ok(found) => MetaReply::Fsck(Box::new(FsckReply::ImportsInUse(Some(found.to_vec())))),
            Err(reason) => MetaReply::Error(MetaError::Storage { reason }),
        }
    }
}
