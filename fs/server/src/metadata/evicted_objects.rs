//! Lists the evicted objects that a shard's extents reference, for the collector.
//!
//! A scan reads one snapshot, because a copy can move a reference to an inode that a paged scan has already passed.
//! The result is paged by digest. Each object is therefore judged by a single snapshot, even if another leader serves
//! the next page.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_env::Kv;
use forebay_meta::Export;
use forebay_tier::evict::key;
use forebay_types::ShardId;
use forebay_wire::meta::{FsckReply, MetaError, MetaReply};
use futures::future::{BoxFuture, FutureExt, Shared};

use super::{Metadata, ReplicaHandle, read_lock};

/// Digests per reply.
const PAGE: usize = 1 << 16;
/// How long to wait for a scan before replying with an empty page. Shorter than a client's timeout for a leader.
const PAGE_WAIT: Duration = Duration::from_millis(700);
/// A scan is dropped after this long without a request.
const IDLE: Duration = Duration::from_secs(60);

type Scan = Shared<BoxFuture<'static, Result<Arc<Vec<u64>>, String>>>;
/// Shard, term and the requester's id. A scan counts only in the term in which it began: a replica that has stopped
/// leading may be replaced or erased, and its snapshot would then lack extents.
type ScanId = (ShardId, u64, u64);

/// The scans on this host, each with the time of its last request.
#[derive(Default)]
pub(super) struct Scans(Mutex<BTreeMap<ScanId, (Scan, Instant)>>);

impl Scans {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ScanId, (Scan, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find_or_start(&self, id: ScanId, export: Export<Arc<dyn Kv>>) -> Scan {
        let mut scans = self.lock();
        scans.retain(|_, (_, asked)| asked.elapsed() < IDLE);
        let (scan, asked) = scans.entry(id).or_insert_with(|| (start(export), Instant::now()));
        *asked = Instant::now();
        scan.clone()
    }
}

fn start(export: Export<Arc<dyn Kv>>) -> Scan {
    let scanning = tokio::task::spawn_blocking(move || -> Result<Arc<Vec<u64>>, String> {
        let mut digests = Vec::new();
        let visited = export.visit_objects(|object| {
            let digest = key::is_evicted(&object.key).then(|| key::digest(&object.key));
            if digest != digests.last().copied() {
                digests.extend(digest);
            }
        });
        visited.map_err(|error| error.to_string())?;
        digests.sort_unstable();
        digests.dedup();
        Ok(Arc::new(digests))
    });
    scanning.map(|ended| ended.unwrap_or_else(|error| Err(error.to_string()))).boxed().shared()
}

impl Metadata {
    /// Serves [`FsckRead::EvictedObjects`](forebay_wire::meta::FsckRead::EvictedObjects). The caller confirms that this
    /// host has led the shard throughout.
    pub(super) async fn evicted_objects(&self, served: &ReplicaHandle, scan: u64, from: u64) -> MetaReply {
        let Some(term) = served.lead.get().ready else { return self.not_served(served.id, None) };
        let id = (served.id, term, scan);
        let export = read_lock(&served.shard).export();
        let (digests, next) = match tokio::time::timeout(PAGE_WAIT, self.object_scans.find_or_start(id, export)).await {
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
}
