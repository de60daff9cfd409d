//! A filesystem, mounted by one session. It is the front of parts that own their state and do not know it.

mod leases;
mod names;
mod reads;
mod space;

use std::sync::Arc;
use std::time::Duration;

use forebay_types::{Cred, FsId, InodeId, SessionId};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::meta::MutateOp;
use futures::future::BoxFuture;

pub use self::reads::FileRead;
use crate::background::Background;
use crate::dedup::Deduplicator;
use crate::file::Files;
use crate::leases::Leases;
use crate::leases::keeper::LeaseKeeper;
use crate::namespace::local::LocalView;
use crate::namespace::reader::NamespaceReader;
use crate::prefetch::Prefetcher;
use crate::read::Reader;
use crate::read::around::ReadAroundCache;
use crate::read::fetcher::Fetcher;
use crate::session::Session;
use crate::shard::Shards;
use crate::space::SpaceMeter;
use crate::space::reserved::Unreserved;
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
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) names: Arc<NamespaceReader>,
    pub(crate) space: Arc<SpaceMeter>,
    pub(crate) keeper: Arc<LeaseKeeper>,
    pub(crate) export: Option<tokio::sync::watch::Sender<crate::ExportStatus>>,
    reader: Arc<Reader>,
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
            Self::find(cluster, name).await?;
            let session = Arc::new(Session::open(cluster, client, name).await?);
            // The cached map may be from before the name was reused. From now on the session prevents a deletion.
            cluster.current_map().await?;
            let id = Self::find(cluster, name).await?;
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
            shares: Arc::default(),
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
        let fetcher = Fetcher {
            shards,
            stripes,
            files,
            read_ahead: Arc::default(),
            blocks: Arc::default(),
            read_around: write_back.read_around.clone(),
            read_cache: Arc::default(),
        };
        Self { export, ..Self::of_parts(name.into(), write_back, fetcher, Arc::default()) }
    }

    /// Builds the parts above write-back and the fetcher. Each knows only those before it.
    fn of_parts(name: Arc<str>, write_back: WriteBack, fetcher: Fetcher, unreserved: Arc<Unreserved>) -> Self {
        let (write_back, fetcher) = (Arc::new(write_back), Arc::new(fetcher));
        let (shards, files) = (|| write_back.shards.clone(), || write_back.files.clone());
        let local = LocalView { shards: shards(), files: files() };
        let prefetcher =
            Prefetcher { shards: shards(), local: local.clone(), fetcher: fetcher.clone(), state: Arc::default() };
        let names =
            Arc::new(NamespaceReader { shards: shards(), files: files(), local, prefetcher, busy: Default::default() });
        let cached_space = write_back.cached_space.clone();
        let space =
            Arc::new(SpaceMeter { shards: shards(), files: files(), names: names.clone(), cached_space, unreserved });
        let reader = Reader {
            shards: shards(),
            files: files(),
            fetcher: fetcher.clone(),
            space: space.clone(),
            write_back: write_back.clone(),
        };
        let keeper = LeaseKeeper { shards: shards(), files: files(), write_back: write_back.clone() };
        Self {
            shards: shards(),
            stripes: write_back.stripes.clone(),
            dedup: write_back.dedup.clone(),
            files: files(),
            write_back,
            fetcher,
            names,
            space,
            reader: Arc::new(reader),
            keeper: Arc::new(keeper),
            export: None,
            name,
            background: Arc::default(),
        }
    }

    pub(crate) fn start_background_tasks(&self) {
        self.spawn("write-back", |fs| WriteBack::clone(&fs.write_back).run_timer());
        self.spawn("space-grant", |fs| WriteBack::clone(&fs.write_back).run_grant_renewal());
        self.spawn("lease-renewal", |fs| LeaseKeeper::clone(&fs.keeper).run_lease_renewal());
        self.spawn("lease-eviction", |fs| LeaseKeeper::clone(&fs.keeper).run_lease_eviction());
        self.spawn("operation-log", |fs| async move { fs.shards.log().run().await });
        self.spawn("displaced-files", crate::replay::displaced::run);
        self.spawn("access-times", Self::run_access_sender);
        self.spawn("kept-access-times", Self::end_kept_accesses);
        self.spawn("expired-closes", Self::flush_expired_closes);
        self.spawn("close-batches", Self::flush_close_batches);
        self.spawn("silent-writers", Self::announce_silent_writers);
        self.spawn("read-around", |fs| Fetcher::clone(&fs.fetcher).trim_read_around());
        self.spawn("read-ahead", |fs| Fetcher::clone(&fs.fetcher).trim_read_ahead());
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
            shares: Arc::default(),
        };
        let write_back =
            WriteBack { shards: shards.clone(), files: files.clone(), ..WriteBack::clone(&self.write_back) };
        let fetcher = Fetcher { shards, files, ..Fetcher::clone(&self.fetcher) };
        let parts = Self::of_parts(self.name.clone(), write_back, fetcher, self.space.unreserved.clone());
        Self { export: self.export.clone(), background: self.background.clone(), ..parts }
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

    /// The filesystem's id.
    pub fn id(&self) -> FsId {
        self.shards.fs
    }

    /// The filesystem's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster that hosts the filesystem.
    pub fn cluster(&self) -> &Cluster {
        &self.shards.cluster
    }

    /// The session.
    pub fn session(&self) -> SessionId {
        self.shards.session.id()
    }

    /// The root directory.
    pub fn root(&self) -> InodeId {
        InodeId::ROOT
    }

    /// Health of the cluster.
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        match self.cluster().ask(&ClusterRequest::Status).await? {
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
