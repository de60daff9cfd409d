//! The daemon: runs one mount from startup to the final flush.
//!
//! It checks the mountpoint, connects to the cluster, binds the node socket, opens a session, mounts and serves. It
//! exits on `umount`, on a signal, or on a request through the node service. It flushes before exiting, unless the
//! unmount is forced. After a panic in any thread it flushes and exits too, but leaves the dead mount in place: programs
//! must get errors, and not write into the directory below. The hooks then treat it as a client that was killed.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, ClientOptions, Cluster, Filesystem};
use forebay_direct::Sizing;
use forebay_net::{ClusterKey, NetError, Role};
use forebay_types::{Cred, Errno, FileKind};
use forebay_wire::cluster::ClusterError;
use forebay_wire::level::Level;
use forebay_wire::node::{Fault, FaultClass};
use nix::libc::{EBUSY, ENOTCONN};
use nix::unistd::{SysconfVar, sysconf};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{Instant, timeout};

use crate::datasets::DatasetMount;
use crate::fuse::{FuseSession, convert};
use crate::mounts::{self, MountEntry};
use crate::node::{DataPaths, Listener, Service, StopRequest};
use crate::{Datasets, MountError, MountOptions, MountSource, cache_file, guard};

/// How long to wait for an unreachable cluster before the mount fails.
const CLUSTER_WAIT: Duration = Duration::from_secs(15);
/// Interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// How long shutdown waits for requests in flight, beyond their own deadline.
const GRACE: Duration = Duration::from_secs(5);
/// How long shutdown waits for the hosts to take the last per-job counts.
const LAST_REPORT_TIME: Duration = Duration::from_millis(300);
/// How long an unmount is retried on `EBUSY`, to allow for processes that are just exiting.
const UNMOUNT_RETRY_TIME: Duration = Duration::from_secs(1);

/// Default size of the read-around cache: 1/32 of the node's memory, within these limits.
const READ_AROUND_PART: u64 = 32;
const READ_AROUND_BYTES: (u64, u64) = (64 << 20, 1 << 30);

/// The arguments of a mount.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountRequest {
    /// The hosts and the filesystem.
    pub source: MountSource,
    /// The directory to mount on.
    pub mountpoint: PathBuf,
    /// The mount options.
    pub options: MountOptions,
}

/// Why the daemon is exiting.
enum End {
    /// The kernel has ended the mount.
    Unmounted,
    /// SIGTERM or SIGINT.
    Asked,
    /// A forced unmount, without flushing.
    Forced,
    /// A thread or task has panicked.
    Panicked,
}

/// The description of the process's first panic.
static PANIC: SetOnce<String> = SetOnce::const_new();

/// Mounts, calls `ready`, and serves until the mount ends. Blocks.
pub fn run(request: &MountRequest, ready: impl FnOnce()) -> Result<(), MountError> {
    forebay_program::panics::on_panic(|text| drop(PANIC.set(text.to_owned())));
    crate::launch::protect_from_oom_killer();
    if let Some(limits) = &request.options.memory {
        limits.limit_process();
    }
    let mountpoint = check_mountpoint(&request.mountpoint)?;
    crate::cores::check(&request.options.cores)?;
    let key = ClusterKey::watch(&request.options.key)?;
    // The FUSE reader threads run requests until they would block. These workers run the rest.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(Sizing::of_this_machine().workers)
        .on_thread_start(forebay_fuse::transport::unpin)
        .enable_all()
        .build()
        .map_err(|source| MountError::Start { what: "the runtime".into(), source })?;
    let result = runtime.block_on(serve(request, &mountpoint, key, ready));
    // A hung task must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result.and(PANIC.get().map_or(Ok(()), |text| Err(MountError::Panicked { text: text.clone() })))
}

/// Checks that the directory can be mounted on, and returns its canonical path.
pub fn check_mountpoint(mountpoint: &Path) -> Result<PathBuf, MountError> {
    let failed = |source| MountError::Mountpoint { mountpoint: mountpoint.into(), source };
    let plain = std::path::absolute(mountpoint).map_err(failed)?;
    // Check the mount table first, because any access to a mount whose daemon has died fails.
    check_free(&plain)?;
    let real = plain.canonicalize().map_err(failed)?;
    check_free(&real)?;
    if !real.metadata().map_err(failed)?.is_dir() {
        return Err(failed(io::Error::from(ErrorKind::NotADirectory)));
    }
    Ok(real)
}

fn check_free(mountpoint: &Path) -> Result<(), MountError> {
    let failed = |source| MountError::Mountpoint { mountpoint: mountpoint.into(), source };
    let Some(entry) = mounts::at(mountpoint).map_err(failed)?.filter(|entry| entry.fstype != mounts::AUTOFS) else {
        return Ok(());
    };
    let dead = std::fs::metadata(mountpoint).is_err_and(|error| error.raw_os_error() == Some(ENOTCONN));
    if dead && entry.is_ours() {
        return Err(MountError::Dead { mountpoint: mountpoint.into(), what: entry.source });
    }
    Err(MountError::InUse { mountpoint: mountpoint.into(), what: entry.source, fstype: entry.fstype })
}

fn cluster_error(source: ClientError) -> MountError {
    let remedy = match &source {
        ClientError::NoHost { .. } => "; is forebayd running there, and are the addresses right?",
        ClientError::Net(NetError::Auth { .. }) => " (mount option key=FILE names it)",
        ClientError::Cluster(ClusterError::NoFilesystem { .. }) => "; create one with 'forebay fs create'",
        _ => "",
    };
    MountError::Cluster { source, remedy }
}

/// Returns a cluster handle once one of its hosts has replied.
async fn reach(request: &MountRequest, key: ClusterKey, name: &str) -> Result<Cluster, MountError> {
    let MountOptions { timeout: operation, sync, export, delegate, read_around, .. } = request.options;
    let read_around_bytes = read_around.unwrap_or_else(default_read_around);
    let (sizing, defaults) = (Sizing::of_this_machine(), ClientOptions::default());
    let options = ClientOptions {
        timeout: operation,
        delegate: delegate && !sync && !export,
        read_around_bytes: request.options.within_memory(read_around_bytes, |limits| limits.read_around_bytes),
        dirty_limit_bytes: request.options.within_memory(sizing.dirty_limit_bytes, |limits| limits.dirty_bytes),
        most_leases: request.options.within_memory(defaults.most_leases, |limits| limits.leases),
        ..defaults
    };
    let wait_limit = request.options.timeout.min(CLUSTER_WAIT);
    let until = Instant::now() + wait_limit;
    let cluster = Cluster::new(request.source.seeds.clone(), key, Role::Client, name, options);
    cluster.set_chunk_connections(request.options.chunk_connections.unwrap_or(sizing.chunk_connections));
    loop {
        let error = match timeout(wait_limit, cluster.refresh()).await {
            Ok(Ok(_)) => return Ok(cluster),
            Ok(Err(error)) => error,
            Err(_) => ClientError::TimedOut {
                timeout_ms: wait_limit.as_millis() as u64,
                reason: format!("no host of {} answers", request.source.seeds.join(", ")),
            },
        };
        let passing = match &error {
            ClientError::NoHost { .. } => true,
            ClientError::Net(error) => error.is_transient(),
            _ => false,
        };
        if !passing || Instant::now() + RETRY_INTERVAL >= until {
            return Err(cluster_error(error));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The node's physical memory, whatever the daemon's own cgroup allows it.
pub(crate) fn node_memory_bytes() -> u64 {
    let of = |what| sysconf(what).ok().flatten().and_then(|value| u64::try_from(value).ok()).unwrap_or(0);
    of(SysconfVar::_PHYS_PAGES) * of(SysconfVar::PAGE_SIZE)
}

fn default_read_around() -> u64 {
    (node_memory_bytes() / READ_AROUND_PART).clamp(READ_AROUND_BYTES.0, READ_AROUND_BYTES.1)
}

fn client_name(options: &MountOptions) -> String {
    let host = || nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    options.name.clone().or_else(host).unwrap_or_else(|| "unnamed".into())
}

async fn serve(
    request: &MountRequest,
    mountpoint: &Path,
    key: ClusterKey,
    ready: impl FnOnce(),
) -> Result<(), MountError> {
    let name = client_name(&request.options);
    let cluster = reach(request, key, &name).await?;
    cluster.use_rdma(request.options.rdma).await.map_err(cluster_error)?;
    let signals = |source| MountError::Start { what: "signal handlers".into(), source };
    let mut stop =
        [signal(SignalKind::terminate()).map_err(signals)?, signal(SignalKind::interrupt()).map_err(signals)?];
    let listener = node_socket(request, mountpoint)?;
    let mut request = request.clone();
    request.options.node_socket.take_if(|_| listener.is_none());
    let fs = Filesystem::mount(&cluster, &request.source.filesystem, &name).await.map_err(cluster_error)?;
    let allowed = crate::export_rule::apply(&fs, &request.source, &mut request.options);
    let request = &request;
    let prepared = async {
        allowed?;
        if fs.is_encrypted() && request.options.passthrough.is_some() {
            let reason = "would keep clear copies of an encrypted filesystem's files: use cache= instead".into();
            return Err(MountError::Option { option: "passthrough".into(), reason });
        }
        if request.options.export {
            cluster.require_level(Level::THREE, "the mount option export").await.map_err(cluster_error)?;
            crate::fuse::groups::trust_kernel();
        }
        fs.load_key().await.map_err(cluster_error)?;
        fs.reopen_ended_sessions(&name).await.map_err(cluster_error)?;
        fs.respect_reservations();
        size_caches(&fs, &request.options);
        if request.options.lazy_directory_times {
            fs.allow_lazy_directory_times();
        }
        enter_subdirectory(&fs, &request.source).await?;
        cache_reads(&fs, &request.options)
    };
    if let Err(error) = prepared.await {
        fs.abandon().await;
        return Err(error);
    }
    let runtime = tokio::runtime::Handle::current();
    let session = match FuseSession::start(fs.clone(), runtime, &request.source, mountpoint, &request.options) {
        Ok(session) => session,
        Err(error) => {
            fs.abandon().await;
            return Err(error);
        }
    };
    let datasets = match mount_datasets(&fs, &session, request) {
        Ok(datasets) => datasets,
        Err(error) => {
            Mount { fs, session, datasets: None, timeout: request.options.timeout }.finish(End::Forced).await?;
            return Err(error);
        }
    };
    if let Err(error) = guard::start(&session.entry) {
        tracing::warn!(%error, "no guard (can fusectl be mounted?): a killed daemon may have to be ended by 'umount -f'");
    }
    let (stop_request, mut stop_requests) = mpsc::channel(1);
    let node = listener.map(|listener| {
        let (traffic, channels) = (session.traffic.clone(), session.channels.clone());
        let paths = DataPaths { cluster: cluster.clone(), traffic, channels, datasets: datasets.clone() };
        let service = Service::new(fs.clone(), session.passthrough.clone(), paths, mountpoint, stop_request.clone());
        tokio::spawn(listener.serve(Arc::new(service)))
    });
    tracing::info!(source = request.source.text, mountpoint = %mountpoint.display(), "mounted");
    if request.options.hard {
        cluster.wait_through_outages();
    }
    ready();
    let accounting = session.traffic.accounting.get().cloned();
    if let Some(address) = request.options.metrics {
        tokio::spawn(crate::metrics::serve(address, fs.clone(), session.traffic.clone()));
    }
    let reports =
        accounting.clone().map(|accounting| tokio::spawn(accounting.keep_reporting(fs.clone(), name.clone())));
    let mut mount = Mount { fs, session, datasets: datasets.ok(), timeout: request.options.timeout };
    let end = mount.until_end(&mut stop, &mut stop_requests).await;
    if let (End::Panicked, Some(node)) = (&end, &node) {
        // The flush may take long. Meanwhile no hook may find a working client.
        node.abort();
    }
    if let Some((reports, accounting)) = reports.zip(accounting) {
        reports.abort();
        // The last counts are lost if the hosts do not answer in time.
        let _ = timeout(LAST_REPORT_TIME, accounting.report(&mount.fs, &name)).await;
    }
    let result = mount.finish(end).await;
    if let Some(node) = node {
        node.abort();
        // Dropping the task removes the socket file.
        let _ = node.await;
    }
    result
}

/// Binds the node socket, unless this mount goes without one.
fn node_socket(request: &MountRequest, mountpoint: &Path) -> Result<Option<Listener>, MountError> {
    let MountRequest { source, options, .. } = request;
    if source.subdirectory.is_some() {
        // Jobs' views and datasets are found from the filesystem's root.
        let named =
            [("node_socket", options.is_socket_named), ("datasets", matches!(options.datasets, Datasets::At(_)))];
        let reason = "needs the filesystem's root as the source, not a subdirectory".into();
        return match named.iter().find(|(_, is_named)| *is_named) {
            Some((option, _)) => Err(MountError::Option { option: (*option).into(), reason }),
            None => Ok(None),
        };
    }
    match &options.node_socket {
        None => Ok(None),
        Some(path) if options.is_socket_named => Listener::claim(path).map(Some),
        Some(path) => Listener::bind_if_free(path, mountpoint),
    }
}

/// Makes the source's subdirectory, if it names one, the root of the mount.
async fn enter_subdirectory(fs: &Filesystem, source: &MountSource) -> Result<(), MountError> {
    let Some(path) = &source.subdirectory else { return Ok(()) };
    let filesystem = source.filesystem.clone();
    let failed = |cause: ClientError| MountError::Subdirectory { path: path.clone(), filesystem, source: cause.into() };
    match fs.resolve(&Cred::ROOT, path).await {
        Ok(dir) if dir.kind == FileKind::Directory => {
            convert::set_root(dir.ino);
            Ok(())
        }
        Ok(_) => Err(failed(Errno::NotDirectory.into())),
        Err(error) => Err(failed(error)),
    }
}

/// Starts the dataset mount, or says why jobs do without it. Fails only if `datasets=` named the directory.
fn mount_datasets(
    fs: &Filesystem,
    session: &FuseSession,
    request: &MountRequest,
) -> Result<Result<Arc<DatasetMount>, String>, MountError> {
    let dir = match request.options.dataset_directory(&session.entry.mountpoint) {
        Ok(dir) => dir,
        Err(reason) => return Ok(Err(reason.into())),
    };
    if request.options.datasets == Datasets::Beside && mounts::is_automounted(&dir) {
        return Ok(Err("an automounter manages the directory beside the mount; name another with datasets=".into()));
    }
    match DatasetMount::start(fs, session, request, &dir) {
        Err(error) if request.options.datasets == Datasets::Beside => {
            tracing::warn!(%error, "jobs will read their inputs through the main mount");
            Ok(Err(error.to_string()))
        }
        started => started.map(Ok),
    }
}

fn size_caches(fs: &Filesystem, options: &MountOptions) {
    let window_bytes = options.read_ahead.unwrap_or(Sizing::of_this_machine().read_ahead_bytes);
    fs.set_read_ahead(options.within_memory(window_bytes, |limits| limits.read_ahead_bytes));
    if let Some(limits) = &options.memory {
        tracing::info!(?limits, "memory is limited");
        limits.limit_client(fs);
        tokio::spawn(crate::memory::keep_trimming(limits.total_bytes));
    }
}

fn cache_reads(fs: &Filesystem, options: &MountOptions) -> Result<(), MountError> {
    let Some((dir, bytes)) = &options.cache else { return Ok(()) };
    let file = cache_file::make(dir, *bytes)?;
    fs.cache_reads(file, *bytes).map_err(|source| MountError::Cache { dir: dir.clone(), source })
}

/// The processes that use a mount.
async fn holders(entry: &MountEntry) -> Vec<String> {
    let entry = entry.clone();
    tokio::task::spawn_blocking(move || entry.holders()).await.unwrap_or_default()
}

/// A running mount.
struct Mount {
    fs: Filesystem,
    session: FuseSession,
    datasets: Option<Arc<DatasetMount>>,
    timeout: Duration,
}

impl Mount {
    async fn until_end(&mut self, stop: &mut [Signal; 2], stop_requests: &mut mpsc::Receiver<StopRequest>) -> End {
        let [terminate, interrupt] = stop;
        loop {
            tokio::select! {
                biased;
                _ = PANIC.wait() => return End::Panicked,
                ended = &mut self.session.ended => {
                    if let Ok(Err(error)) = ended {
                        tracing::error!(%error, "the FUSE connection failed");
                    }
                    return End::Unmounted;
                }
                _ = terminate.recv() => return End::Asked,
                _ = interrupt.recv() => return End::Asked,
                Some(stop_request) = stop_requests.recv() => {
                    if stop_request.force {
                        // This fails only if the caller has gone away.
                        let _ = stop_request.answer.send(Ok(()));
                        return End::Forced;
                    }
                    let left = self.leave().await;
                    let ends = left.is_ok();
                    let _ = stop_request.answer.send(left);
                    if ends {
                        return End::Unmounted;
                    }
                }
            }
        }
    }

    /// Flushes, and unmounts unless the mount is busy.
    async fn leave(&self) -> Result<(), Fault> {
        let infra = |code: &str, text: String| crate::node::fault(FaultClass::Infra, code, text);
        let flushed = match timeout(self.timeout, self.fs.sync_all()).await {
            Ok(flushed) => flushed.map_err(|error| error.to_string()),
            Err(_) => Err(format!("{} bytes are left after {} s", self.fs.dirty_bytes(), self.timeout.as_secs())),
        };
        flushed.map_err(|reason| infra("E-FLUSH", format!("cannot flush all data: {reason}; --force discards it")))?;
        let busy = |entry: &MountEntry, holders: Vec<String>| {
            let by = if holders.is_empty() { String::new() } else { format!(" by {}", holders.join(", ")) };
            infra("E-MOUNT-BUSY", format!("{} is in use{by}; end them, or use --force", entry.mountpoint.display()))
        };
        // The dataset mount is only inspected here: it must stay mounted if the main mount turns out to be busy.
        for entry in self.datasets.iter().flat_map(|datasets| datasets.entries()) {
            let holders = holders(entry).await;
            if !holders.is_empty() {
                return Err(busy(entry, holders));
            }
        }
        match self.unmount(false).await {
            Ok(()) => Ok(()),
            Err(error) if error.raw_os_error() == Some(EBUSY) => {
                Err(busy(&self.session.entry, holders(&self.session.entry).await))
            }
            Err(error) => Err(infra("E-MOUNT-UMOUNT", format!("umount failed: {error}"))),
        }
    }

    /// Unmounts on a separate thread, because the kernel may send requests before `umount` returns.
    async fn unmount(&self, lazy: bool) -> io::Result<()> {
        let entry = self.session.entry.clone();
        tokio::task::spawn_blocking(move || entry.unmount(lazy)).await.map_err(io::Error::other)?
    }

    /// Unmounts, retrying briefly on `EBUSY`. A process that has just exited may not have released its last file yet,
    /// and nothing reports when it has.
    async fn unmount_soon(&self) -> io::Result<()> {
        let until = Instant::now() + UNMOUNT_RETRY_TIME;
        loop {
            match self.unmount(false).await {
                Err(error) if error.raw_os_error() == Some(EBUSY) && Instant::now() < until => {
                    tokio::time::sleep(UNMOUNT_RETRY_TIME / 20).await;
                }
                done => return done,
            }
        }
    }

    async fn finish(self, end: End) -> Result<(), MountError> {
        if let Some(datasets) = self.datasets.clone() {
            // It logs its own failure.
            let _ = tokio::task::spawn_blocking(move || datasets.unmount()).await;
        }
        match end {
            End::Unmounted => {}
            End::Panicked => tracing::error!("the mount is broken after a panic: flushing, then exiting"),
            End::Asked => {
                if let Err(error) = self.unmount_soon().await {
                    tracing::warn!(%error, "mount is still in use: detached it, so its open files will fail");
                    self.log_unmount(true).await;
                }
            }
            End::Forced => {
                // Otherwise the kernel would ask this mount to flush, and wait for that.
                if self.session.entry.is_blkdev()
                    && let Err(error) = self.session.entry.abort()
                {
                    tracing::warn!(%error, "cannot abort the FUSE connection");
                }
                self.log_unmount(true).await;
                // If the cluster cannot be notified in time, the session expires by itself.
                let _ = timeout(Duration::from_secs(1), self.fs.abandon()).await;
                return Ok(());
            }
        }
        self.session.channels.close();
        if !self.session.in_flight.close(self.timeout + GRACE).await {
            tracing::warn!("requests were still in flight at shutdown");
        }
        let dirty = self.fs.dirty_bytes();
        let flushed = match timeout(self.timeout + GRACE, self.fs.unmount()).await {
            Ok(flushed) => flushed,
            Err(_) => Err(ClientError::TimedOut {
                timeout_ms: (self.timeout + GRACE).as_millis() as u64,
                reason: format!("{} bytes are still dirty", self.fs.dirty_bytes()),
            }),
        };
        tracing::info!(dirty, flushed = flushed.is_ok(), "ended");
        flushed.map_err(|source| MountError::Flush { source })
    }

    async fn log_unmount(&self, lazy: bool) {
        if let Err(error) = self.unmount(lazy).await {
            tracing::error!(%error, "not unmounted");
        }
    }
}
