//! A filesystem, mounted by one session.

use std::fs::File;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use forebay_types::{Cred, FsId, InodeId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::meta::MutateOp;
use forebay_wire::node::ReadCacheStatus;
use futures::future::BoxFuture;

use crate::background::Background;
use crate::dedup::Deduplicator;
use crate::file::Files;
use crate::leases::Leases;
use crate::namespace::busy_directories::BusyDirectories;
use crate::prefetch::PrefetchState;
use crate::read::ahead::{Blocks, ReadAhead};
use crate::read::around::ReadAroundCache;
use crate::read::node_cache::ReadCache;
use crate::session::Session;
use crate::shard::Shards;
use crate::space::CachedSpace;
use crate::stripe::Stripes;
use crate::write_back::WriteBack;
use crate::{ClientError, Cluster};

/// Cached extents may take a quarter as much memory as dirty data, and at least this much.
const MIN_EXTENT_BYTES: u64 = 64 << 20;

/// A filesystem. Cheap to clone; clones share the session and everything cached. End it with [`Self::unmount`] or
/// [`Self::abandon`]: until then its session is kept alive.
#[derive(Clone)]
pub struct Filesystem {
    pub(crate) shards: Shards,
    pub(crate) stripes: Stripes,
    pub(crate) write_back: Arc<WriteBack>,
    pub(crate) dedup: Arc<Deduplicator>,
    pub(crate) files: Arc<Files>,
    pub(crate) prefetch: Arc<PrefetchState>,
    pub(crate) busy: Arc<BusyDirectories>,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) blocks: Arc<Blocks>,
    pub(crate) read_around: Arc<ReadAroundCache>,
    pub(crate) read_cache: Arc<OnceLock<ReadCache>>,
    pub(crate) cached_space: Arc<CachedSpace>,
    pub(crate) unreserved: Arc<crate::space::reserved::Unreserved>,
    pub(crate) export: Option<tokio::sync::watch::Sender<crate::ExportStatus>>,
    name: Arc<str>,
    background: Arc<Background>,
}

impl Filesystem {
    /// Opens a session on the named filesystem. `client` is this node's display name.
    pub async fn mount(cluster: &Cluster, name: &str, client: &str) -> Result<Self, ClientError> {
        Self::open_session(cluster, name, client).await
    }

    fn open_session<'a>(
        cluster: &'a Cluster,
        name: &'a str,
        client: &'a str,
    ) -> BoxFuture<'a, Result<Self, ClientError>> {
        Box::pin(async move {
            // First, because a credential's map lacks the filesystems that are not exported to it.
            let rule = crate::session::export_rule::fetch(cluster, name).await?;
            let mut id = Self::find(cluster, name).await?;
            let session = Arc::new(Session::open(cluster, client, name).await?);
            if cluster.level() >= forebay_wire::level::Level::TWO {
                // The cached map may be from before the name was reused. From now on the session prevents a deletion.
                cluster.current_map().await?;
                id = Self::find(cluster, name).await?;
            }
            let this = Self::assemble(cluster, (name, id), session, Leases::new(cluster.options()), rule.map(Ok));
            this.start_background_tasks();
            Ok(this)
        })
    }

    /// Builds the filesystem of an open session. Its background tasks are not started yet.
    pub(crate) fn assemble(
        cluster: &Cluster,
        (name, id): (&str, FsId),
        session: Arc<Session>,
        leases: Leases,
        export: Option<crate::ExportStatus>,
    ) -> Self {
        let files = Arc::new(Files::new((cluster.options().dirty_limit_bytes / 4).max(MIN_EXTENT_BYTES) as usize));
        let key = session.is_encrypted.then(|| crate::stripe::encryption::LazyKey::new(id));
        let shards = Shards {
            cluster: cluster.clone(),
            session,
            fs: id,
            opens: Arc::default(),
            leases: Arc::new(leases),
            files: files.clone(),
            locks: Arc::default(),
            freed: Arc::default(),
            accesses: Arc::default(),
        };
        let export = export.map(tokio::sync::watch::Sender::new);
        let stripes = Stripes::new(cluster.clone()).with_key(key).with_export(export.as_ref().map(|it| it.subscribe()));
        let write_back = WriteBack {
            shards: shards.clone(),
            stripes: stripes.clone(),
            files: files.clone(),
            pool: Arc::default(),
            dedup: Arc::new(Deduplicator::new(shards.clone(), stripes.clone())),
            read_around: Arc::new(ReadAroundCache::new(cluster.options().read_around_bytes)),
            cached_space: Arc::default(),
        };
        Self {
            dedup: write_back.dedup.clone(),
            shards,
            stripes,
            files,
            prefetch: Arc::default(),
            busy: Arc::default(),
            read_ahead: Arc::default(),
            blocks: Arc::default(),
            read_around: write_back.read_around.clone(),
            read_cache: Arc::default(),
            cached_space: write_back.cached_space.clone(),
            write_back: Arc::new(write_back),
            unreserved: Arc::default(),
            export,
            name: name.into(),
            background: Arc::default(),
        }
    }

    pub(crate) fn start_background_tasks(&self) {
        self.spawn("write-back", |fs| WriteBack::clone(&fs.write_back).run_timer());
        self.spawn("space-grant", |fs| WriteBack::clone(&fs.write_back).run_grant_renewal());
        self.spawn("lease-renewal", Self::run_lease_renewal);
        self.spawn("lease-eviction", Self::run_lease_eviction);
        self.spawn("operation-log", |fs| async move { fs.shards.log().run().await });
        self.spawn("access-times", Self::run_access_sender);
        self.spawn("kept-access-times", Self::end_kept_accesses);
        self.spawn("expired-closes", Self::flush_expired_closes);
        self.spawn("close-batches", Self::flush_close_batches);
        self.spawn("silent-writers", Self::announce_silent_writers);
        self.spawn("read-around", Self::trim_read_around);
        self.spawn("read-ahead", Self::trim_read_ahead);
        self.spawn("export-rule", Self::follow_export_rule);
        self.spawn("deduplication", |fs| fs.dedup.sender());
    }

    /// Runs a task until the filesystem is unmounted.
    pub(crate) fn spawn<T>(&self, name: &'static str, start: impl Fn(Self) -> T + Send + 'static)
    where
        T: Future<Output = ()> + Send + 'static,
    {
        let fs = self.clone();
        self.background.spawn(name, Box::new(move || Box::pin(start(fs.clone()))));
    }

    /// Lets writes use the spare space that is reserved for rebuilds. For work that frees space.
    #[must_use]
    pub fn using_spare(self) -> Self {
        let stripes = self.stripes.using_spare();
        let write_back = Arc::new(WriteBack { stripes: stripes.clone(), ..WriteBack::clone(&self.write_back) });
        Self { stripes, write_back, ..self }
    }

    /// A handle whose reads go to a snapshot. It shares the caches of stripe data, and nothing that is cached by inode.
    pub(crate) fn handle_of_snapshot(&self, id: FsId) -> Self {
        let files: Arc<Files> = Arc::default();
        let shards = Shards {
            cluster: self.cluster().clone(),
            session: self.shards.session.clone(),
            fs: id,
            opens: Arc::default(),
            leases: Arc::new(Leases::new(self.cluster().options())),
            files: files.clone(),
            locks: Arc::default(),
            freed: Arc::default(),
            accesses: Arc::default(),
        };
        let write_back =
            WriteBack { shards: shards.clone(), files: files.clone(), ..WriteBack::clone(&self.write_back) };
        Self {
            shards,
            files,
            write_back: Arc::new(write_back),
            prefetch: Arc::default(),
            busy: Arc::default(),
            ..self.clone()
        }
    }

    /// Looks up a filesystem's id, fetching the current map if the cached one lacks it.
    async fn find(cluster: &Cluster, name: &str) -> Result<FsId, ClientError> {
        let known = cluster.map().await?;
        let map = if known.filesystem(name).is_some() { known } else { cluster.current_map().await? };
        match map.filesystem(name) {
            Some(fs) => Ok(fs.id),
            None if map.filesystems.iter().any(|fs| fs.given_name() == name && fs.is_being_restored()) => {
                let reason = format!(
                    "filesystem '{name}' is being restored or cloned from a snapshot; try again when that is done"
                );
                Err(ClusterError::Invalid { reason }.into())
            }
            None if map.filesystems.iter().any(|fs| fs.given_name() == name) => {
                Err(ClusterError::Invalid { reason: format!("filesystem '{name}' is being deleted") }.into())
            }
            None => {
                let have: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
                let have = if have.is_empty() { "none".into() } else { have.join(", ") };
                Err(ClusterError::NoFilesystem { name: name.into(), have }.into())
            }
        }
    }

    /// Enables the read cache in the first `bytes` of `file`, at least [`forebay_cache::LEAST_BYTES`]. Nothing else may
    /// use the file. Job scratch data is not cached. Only the first call has an effect.
    pub fn cache_reads(&self, file: File, bytes: u64) -> std::io::Result<()> {
        let cache = ReadCache::start(file, bytes)?;
        // A second cache is dropped, which stops its thread.
        let _ = self.read_cache.set(cache);
        Ok(())
    }

    /// Lowers the memory for cached extent maps.
    pub fn limit_cached_extents(&self, bytes: usize) {
        self.files.extent_budget.limit(bytes);
    }

    /// Lowers the memory for cached names, listings and symlinks' targets.
    pub fn limit_cached_names(&self, bytes: usize) {
        self.shards.leases.lock().limit_names(bytes);
    }

    /// Limits the [copies of delegated directories](Self::mirror_bytes) and the memory of the operations that are not
    /// sent yet, each over all shards. Further operations wait for the log.
    pub fn limit_delegations(&self, mirror_bytes: usize, log_bytes: u64) {
        self.shards.leases.delegations.limit_totals(mirror_bytes, log_bytes);
    }

    /// The read cache's occupancy and hit statistics, or `None` if it is disabled.
    #[must_use]
    pub fn read_cache_use(&self) -> Option<ReadCacheStatus> {
        self.read_cache.get().map(ReadCache::usage)
    }

    /// Records the start of a job on this node. The read cache then first evicts data that is not used again.
    pub fn begin_job(&self) {
        if let Some(cache) = self.read_cache.get() {
            cache.begin_job();
        }
    }

    /// The filesystem's id.
    #[must_use]
    pub fn id(&self) -> FsId {
        self.shards.fs
    }

    /// The filesystem's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster that hosts the filesystem.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.shards.cluster
    }

    /// The session.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.shards.session.id()
    }

    /// The root directory.
    #[must_use]
    pub fn root(&self) -> InodeId {
        InodeId::ROOT
    }

    /// Health of the cluster.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        match self.shards.cluster.ask(&ClusterRequest::Status).await? {
            ClusterReply::Status(status) => Ok(*status),
            _ => Err(ClientError::UnexpectedReply { what: "Status" }),
        }
    }

    /// Ends another client's session. Afterwards none of its requests in flight can apply, because every shard has been
    /// notified, including those that never saw the session.
    pub async fn fence(&self, session: SessionId) -> Result<(), ClientError> {
        self.shards.cluster.ask(&ClusterRequest::CloseSession { session }).await?;
        let map = self.shards.cluster.map().await?;
        let tell = |shard| async move {
            let told = self.shards.mutate(shard, &Cred::ROOT, MutateOp::EndSession { session }).await;
            told.map_err(|reason| ClientError::NotFenced { session, shard, reason: Box::new(reason) })
        };
        futures::future::try_join_all(map.shards.iter().map(|shard| tell(shard.id))).await.map(drop)
    }

    /// Flushes everything and ends the session. What could not be flushed within the operation timeout is reported
    /// and lost.
    pub async fn unmount(&self) -> Result<(), ClientError> {
        let flushed = self.sync_all().await;
        self.abandon().await;
        flushed
    }

    /// Ends the session without flushing.
    pub async fn abandon(&self) {
        self.shards.leases.recorder.set(crate::journal::Subject::Session, || None);
        self.background.stop();
        self.shards.session.set_replaced(false);
        self.end_shard_sessions().await;
        self.shards.session.close(Duration::from_secs(5)).await;
    }

    /// Ends the session on the shards where it may hold leases. A shard that is not reached learns of it from its
    /// host's next heartbeat, and clients that need those leases would have to wait until then.
    async fn end_shard_sessions(&self) {
        const TIMEOUT: Duration = Duration::from_millis(250);
        let shards = &self.shards;
        let known: Vec<_> = shards.leases.lock().registrations().map(|(shard, ..)| shard).collect();
        let tell = |shard| async move {
            let (number, op) = (shards.session.number()?, MutateOp::EndSession { session: self.session() });
            shards.call(shard, shards.mutation(number.id, &Cred::ROOT, op)).await
        };
        if shards.cluster.options().leases {
            let _ = tokio::time::timeout(TIMEOUT, futures::future::join_all(known.into_iter().map(tell))).await;
        }
    }
}
