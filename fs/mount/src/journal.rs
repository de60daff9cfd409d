//! The daemon's journal, and its recovery by the [guard](crate::guard) after a kill.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use forebay_client::{ClientOptions, Cluster, Filesystem, Recovery};
use forebay_direct::{Journal, Sizing};
use forebay_net::{ClusterKey, Role};
use futures::{FutureExt, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::checkpoints::mark_after_kill;
use crate::daemon::{self, MountRequest};
use crate::guard::Orphan;
use crate::losses::{JobErrors, LossReports};
use crate::takeover::{Noted, Refusal};
use crate::{MountError, MountOptions};

/// The room for copies is this plus a multiple of the limits on dirty data and on copies of mapped pages. Those and the
/// log's limit are reached long before it is full, and unused room takes no memory.
const BASE_BYTES: u64 = 2 << 30;
const BYTES_PER_DIRTY_BYTE: u64 = 4;
/// How long a recovery waits for the cluster, which has ended the session by then.
const RECOVERY_TIME: Duration = Duration::from_secs(2 * 3600);
const MARKS_AT_ONCE: usize = 16;

static JOURNAL: OnceLock<Journal> = OnceLock::new();

/// Creates the journal of this process, unless it goes without. Call it before anything uses the buffer pool.
pub(crate) fn create(options: &MountOptions) {
    if !options.journal {
        return;
    }
    let sizing = Sizing::of_this_machine();
    let pool_bytes = options.within_memory(sizing.pool_bytes, |limits| limits.pool_bytes);
    let bounded_bytes = sizing.dirty_limit_bytes + crate::fuse::page_copy_limit_bytes(options);
    match Journal::create((BASE_BYTES + BYTES_PER_DIRTY_BYTE * bounded_bytes) as usize, pool_bytes as usize) {
        Ok(journal) => drop(JOURNAL.set(journal)),
        Err(error) => tracing::warn!(%error, "cannot create the journal: a killed client will lose its unsynced work"),
    }
}

pub(crate) fn get() -> Option<&'static Journal> {
    JOURNAL.get()
}

/// The memory of the journal and of the buffer pool in it.
pub(crate) fn resident_bytes() -> u64 {
    get().and_then(|journal| journal.file().metadata().ok()).map_or(0, |file| file.blocks() * 512)
}

/// How a recovery reaches the cluster.
#[derive(Serialize, Deserialize)]
pub(crate) struct Contact {
    hosts: Vec<String>,
    filesystem: String,
    key: OsString,
    name: String,
    timeout: Duration,
}

impl Contact {
    pub fn of(MountRequest { source, options, .. }: &MountRequest, cluster: &Cluster) -> Self {
        let (mut hosts, map) = (source.seeds.clone(), cluster.known_map());
        let known = map.iter().flat_map(|map| &map.hosts).map(|host| host.address.clone());
        hosts.extend(known.filter(|address| !source.seeds.contains(address)).take(64));
        let (filesystem, name) = (source.filesystem.clone(), daemon::client_name(options));
        Self { hosts, filesystem, key: options.key.clone().into(), name, timeout: options.timeout }
    }

    /// Reads the key, whose file may be gone by the time of a recovery.
    pub fn read_key(&self) -> Option<ClusterKey> {
        ClusterKey::load(self.key.as_ref()).ok()
    }

    /// Stores the work in a daemon's journal and ends its session, unless the daemon has done so itself or a successor
    /// continues it. Blocks.
    pub fn recover(
        &self,
        (journal, mount): (&File, &Orphan),
        earlier_key: Option<ClusterKey>,
    ) -> Result<(), MountError> {
        if !Recovery::is_needed(journal) {
            return Ok(());
        }
        let key = ClusterKey::watch(self.key.as_ref()).or_else(|error| earlier_key.ok_or(error))?;
        daemon::run_on(daemon::runtime()?, async {
            let options = ClientOptions { timeout: self.timeout, delegate: true, ..ClientOptions::default() };
            let cluster = Cluster::new(self.hosts.clone(), key, Role::Client, &self.name, options);
            let Err(reason) = self.store(&cluster, journal, mount).await else { return Ok(()) };
            tracing::error!(reason, "cannot store the killed client's unsynced work");
            mount.abort(&Refusal::Ended);
            let fs = Filesystem::mount(&cluster, &self.filesystem, &self.name).await.map_err(daemon::cluster_error)?;
            let recorded = fs.record_loss(format!("the unsynced work of its killed client: {reason}")).await;
            fs.abandon().await;
            recorded.map_err(daemon::cluster_error)
        })
    }

    async fn store(&self, cluster: &Cluster, journal: &File, mount: &Orphan) -> Result<(), String> {
        let Some(recovery) = Recovery::open(cluster, journal).map_err(|error| error.to_string())? else {
            return Ok(());
        };
        let noted = Noted::read(recovery.notes()).map_err(|error| error.to_string())?;
        noted.opens().for_each(|(ino, write)| recovery.keep_open(ino, write));
        let (fs, jobs) = (recovery.filesystem(), Arc::<JobErrors>::default());
        let (operations, bytes) = (fs.operations_not_sent(), fs.dirty_bytes());
        tracing::info!(operations, bytes, "the client has ended: storing its unsynced work");
        let reports = LossReports::start(fs.clone(), jobs.clone(), &tokio::runtime::Handle::current());
        let losses = Arc::<AtomicU64>::default();
        let counted = losses.clone();
        fs.on_loss(move |loss| {
            counted.fetch_add(1, Ordering::Relaxed);
            reports.add(loss);
        });
        let stored = recovery.store().shared();
        if let Some(plan) = mount.plan() {
            let check = || if losses.load(Ordering::Relaxed) == 0 { Ok(()) } else { Err(Refusal::Loss) };
            mount.abort(&plan.take_over((&recovery, journal, &noted), (stored.clone(), check), self.timeout).await);
        }
        let store = async {
            stored.await.map_err(|error| error.to_string())?;
            let unfinished = futures::stream::iter(noted.unfinished_files());
            unfinished.for_each_concurrent(MARKS_AT_ONCE, |ino| mark_after_kill(fs, ino)).await;
            jobs.until_losses_are_assigned().await;
            match losses.load(Ordering::Relaxed) {
                0 => tracing::info!("stored the killed client's work"),
                losses => tracing::warn!(losses, "dropped a part of the killed client's work, and stored the rest"),
            }
            Ok(())
        };
        let stored = timeout(RECOVERY_TIME, store).await;
        fs.abandon().await;
        stored.unwrap_or_else(|_| Err("the cluster has not accepted it within two hours".into()))
    }
}
