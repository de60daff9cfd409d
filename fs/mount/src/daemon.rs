//! The daemon: runs one mount from startup to the final flush.
//!
//! It checks the mountpoint, connects to the cluster, binds the node socket, opens a session, mounts and serves. It
//! exits on `umount`, on a signal, or on a request through the node service. It flushes before exiting, unless the
//! unmount is forced. After a panic in any thread it flushes and exits too, but leaves the dead mount in place: programs
//! must get errors, and not write into the directory below. The hooks then treat it as a client that was killed.

mod running;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, ClientOptions, Cluster, Filesystem};
use forebay_direct::Sizing;
use forebay_net::{ClusterKey, NetError, Role};
use forebay_types::{Cred, Errno, FileKind};
use forebay_wire::cluster::ClusterError;
use nix::libc::ENOTCONN;
use nix::unistd::{SysconfVar, sysconf};
use tokio::runtime::Runtime;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use crate::datasets::DatasetMount;
use crate::fuse::{FuseSession, convert};
use crate::node::Listener;
use crate::{Datasets, MountError, MountOptions, MountSource, cache_file, mounts, program, restart, takeover};
use running::End;
pub(crate) use running::{Mount, Signals};

/// How long to wait for an unreachable cluster before the mount fails.
const CLUSTER_WAIT: Duration = Duration::from_secs(15);
/// Interval between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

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
    pub options: MountOptions,
}

/// The description of the process's first panic.
static PANIC: SetOnce<String> = SetOnce::const_new();

/// Mounts, calls `ready`, and serves until the mount ends. Blocks.
pub fn run(request: &MountRequest, ready: impl FnOnce()) -> Result<(), MountError> {
    set_up_process(&request.options);
    let mountpoint = check_mountpoint(&request.mountpoint)?;
    crate::cores::check(&request.options.cores)?;
    let key = ClusterKey::watch(&request.options.key)?;
    run_on(runtime()?, serve(request, &mountpoint, key, ready))
}

pub(crate) fn set_up_process(options: &MountOptions) {
    forebay_program::panics::on_panic(|text| drop(PANIC.set(text.to_owned())));
    crate::launch::protect_from_oom_killer();
    crate::journal::create(options);
    if let Some(limits) = &options.memory {
        limits.limit_process();
    }
}

/// The FUSE reader threads run requests until they would block. This runtime's workers run the rest.
pub(crate) fn runtime() -> Result<Runtime, MountError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(Sizing::of_this_machine().workers)
        .on_thread_start(forebay_fuse::transport::unpin)
        .enable_all()
        .build()
        .map_err(|source| MountError::Start { what: "the runtime".into(), source })
}

/// Runs the daemon's work on the main thread, until the mount has ended.
pub(crate) fn run_on(runtime: Runtime, work: impl Future<Output = Result<(), MountError>>) -> Result<(), MountError> {
    let result = runtime.block_on(work);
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

pub(crate) fn cluster_error(source: ClientError) -> MountError {
    let remedy = match &source {
        ClientError::NoHost { .. } => "; is forebayd running there, and are the addresses right?",
        ClientError::Net(NetError::Auth { failure: forebay_net::AuthFailure::Revoked, .. }) => {
            "; one that a recovery has suspended needs 'forebay credential reinstate'"
        }
        ClientError::Net(NetError::Auth { .. }) => " (mount option key=FILE names it)",
        ClientError::Cluster(ClusterError::NoFilesystem { .. }) => "; create one with 'forebay fs create'",
        _ => "",
    };
    MountError::Cluster { source, remedy }
}

/// Returns a cluster handle, which connects on its first use.
pub(crate) fn cluster(request: &MountRequest, key: ClusterKey, name: &str) -> Cluster {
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
    let cluster = Cluster::new(request.source.seeds.clone(), key, Role::Client, name, options);
    cluster.set_chunk_connections(request.options.chunk_connections.unwrap_or(sizing.chunk_connections));
    cluster
}

/// Returns a cluster handle once one of its hosts has replied.
pub(crate) async fn reach(request: &MountRequest, key: ClusterKey, name: &str) -> Result<Cluster, MountError> {
    let wait_limit = request.options.timeout.min(CLUSTER_WAIT);
    let until = Instant::now() + wait_limit;
    let cluster = cluster(request, key, name);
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

pub(crate) fn client_name(options: &MountOptions) -> String {
    let host = || nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    options.name.clone().or_else(host).unwrap_or_else(|| "unnamed".into())
}

async fn serve(
    request: &MountRequest,
    mountpoint: &Path,
    key: ClusterKey,
    ready: impl FnOnce(),
) -> Result<(), MountError> {
    let program = program::path().map_err(|source| MountError::Start { what: program::NAME.into(), source })?;
    let name = client_name(&request.options);
    let cluster = reach(request, key, &name).await?;
    cluster.use_rdma(request.options.rdma).await.map_err(cluster_error)?;
    let signals = Signals::new()?;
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
        fs.load_key().await.map_err(cluster_error)?;
        fs.reopen_ended_sessions(&name).await.map_err(cluster_error)?;
        configure(&fs, &request.options);
        enter_subdirectory(&fs, &request.source).await?;
        let read_cache =
            request.options.cache.as_ref().map(|(dir, bytes)| cache_file::make(dir, *bytes)).transpose()?;
        read_cache.iter().try_for_each(|file| cache_reads(&fs, file, &request.options))?;
        Ok((read_cache, FuseSession::start(fs.clone(), request, mountpoint)?))
    };
    let (read_cache, session) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) => {
            fs.abandon().await;
            return Err(error);
        }
    };
    let mut mount = Mount::new(request.clone(), fs, session, program);
    mount.read_cache = read_cache;
    match mount_datasets(&mount.fs, &mount.session, request) {
        Ok(datasets) => mount.datasets = datasets,
        Err(error) => return mount.finish(End::Forced).await.and(Err(error)),
    }
    match Listener::replace(&restart::socket_of(&mount.session.entry)) {
        Ok(socket) => mount.restart_socket = Some(socket),
        Err(error) => tracing::warn!(%error, "cannot create the socket for 'forebay local restart' below /run/forebay"),
    }
    if let Some(listener) = listener {
        mount.start_node_service(listener, None);
    }
    mount.start_guard();
    tracing::info!(source = request.source.text, mountpoint = %mountpoint.display(), "mounted");
    if request.options.hard {
        cluster.wait_through_outages();
    }
    ready();
    mount.serve(signals).await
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

/// Applies the options that the client library implements.
pub(crate) fn configure(fs: &Filesystem, options: &MountOptions) {
    if options.export {
        crate::fuse::groups::trust_kernel();
    }
    if let Some(journal) = crate::journal::get() {
        fs.keep_journal(journal.clone());
        takeover::notes::start(fs, options.takeovers > 0);
    }
    fs.respect_reservations();
    if options.lazy_directory_times {
        fs.allow_lazy_directory_times();
    }
    let window_bytes = options.read_ahead.unwrap_or(Sizing::of_this_machine().read_ahead_bytes);
    fs.set_read_ahead(options.within_memory(window_bytes, |limits| limits.read_ahead_bytes));
    if let Some(limits) = &options.memory {
        tracing::info!(?limits, "memory is limited");
        limits.limit_client(fs);
        tokio::spawn(crate::memory::keep_trimming(limits.total_bytes));
    }
}

pub(crate) fn cache_reads(fs: &Filesystem, file: &File, options: &MountOptions) -> Result<(), MountError> {
    let Some((dir, bytes)) = &options.cache else { return Ok(()) };
    let started = file.try_clone().and_then(|file| fs.cache_reads(file, *bytes));
    started.map_err(|source| MountError::Cache { dir: dir.clone(), source })
}
