//! Sets the dataset mount up, takes it down, and decides which inputs and channel reads use it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_control::node::DatasetMountStatus;
use forebay_fuse::abi::NodeId;
use forebay_fuse::abi::codes::init;
use forebay_fuse::session::Probe;
use forebay_fuse::transport::{Device, MountSettings};
use forebay_fuse::{Errno, Settings};
use forebay_types::{ByteRange, Cred, FileKind};
use futures::future::BoxFuture;
use nix::mount::MsFlags;

use crate::MountError;
use crate::daemon::{MountRequest, node_memory_bytes};
use crate::datasets::files::Files;
use crate::datasets::front::{Front, INPUT_TARGET};
use crate::datasets::index::Cached;
use crate::datasets::paths::READ_ONLY;
use crate::datasets::warm::{Warmer, Warming};
use crate::fuse::connection::{Connection, Unserved};
use crate::fuse::convert::{self, inode};
use crate::fuse::session::{mount_flags, read_ahead, session_settings};
use crate::fuse::{FrozenFile, FrozenFiles, FuseSession};
use crate::mounts::{self, MountEntry};
use crate::restart::state::SavedDatasets;
use crate::restart::{Descriptors, Inherited};

/// The index may use this fraction of the node's memory, within these limits.
const INDEX_FRACTION: u64 = 64;
const INDEX_BYTES: (u64, u64) = (64 << 20, 8 << 30);
/// How often the index evicts old entries.
const EXPIRE_EVERY: Duration = Duration::from_secs(15);
/// A dataset of this many times the node's memory gains nothing from the page cache.
const STREAMED_TIMES_MEMORY: u64 = 4;
/// With `passthrough=`, a dataset whose average file is this large stays on the main mount: passthrough needs OPEN.
const PASSTHROUGH_FILE_BYTES: u64 = 4 << 20;
/// The start of the symlink of an input in a snapshot.
const SNAPSHOT_TARGET: &[u8] = b"../../../.snapshots/";

/// A dataset mount that is being served.
pub struct DatasetMount {
    entry: MountEntry,
    /// The read-only mount inside it.
    read_only: MountEntry,
    /// The connections of those two.
    pub(crate) connections: [Connection; 2],
    /// Whether the daemon created the mountpoint, and so removes it.
    pub(crate) created: bool,
    fs: Filesystem,
    fronts: [Arc<Front>; 2],
    files: Arc<Files>,
    has_read_cache: bool,
    has_passthrough: bool,
    warmer: Warmer,
    /// The user of each attached job that has a dataset much larger than the node's memory.
    streaming: Mutex<BTreeMap<u32, u32>>,
}

impl DatasetMount {
    /// Mounts on `dir`, which is created if it is missing, beside the main mount. Needs a tokio runtime.
    pub fn start(
        fs: &Filesystem,
        main: &FuseSession,
        request: &MountRequest,
        dir: &Path,
    ) -> Result<Arc<Self>, MountError> {
        let failed = |source| MountError::Datasets { dir: dir.into(), source };
        let (real, created) = prepare(dir, &main.entry.mountpoint).map_err(failed)?;
        let (files, fronts) = fronts(fs, main, request);
        let flags = mount_flags(&request.options);
        let outer = serve(fronts[0].clone(), request, &real, flags).map_err(failed)?;
        let inner = || serve(fronts[1].clone(), request, &real.join(READ_ONLY), flags | MsFlags::MS_RDONLY);
        // The kernel looks the inner mountpoint up through this daemon.
        let read_only = tokio::task::block_in_place(inner).map_err(|error| {
            let _ = outer.entry.unmount(true);
            failed(error)
        })?;
        Ok(Self::assemble((fs, main, request), (files, fronts), [outer, read_only], created))
    }

    /// Takes over the previous program's mounts, which stay paused. The kernel keeps its caches of them.
    pub(crate) fn resume(
        fs: &Filesystem,
        main: &FuseSession,
        request: &MountRequest,
        saved: SavedDatasets,
        inherited: &mut Inherited,
    ) -> io::Result<Arc<Self>> {
        let ((files, fronts), [outer, read_only]) = (fronts(fs, main, request), saved.mounts);
        let mut resume = |front: &Arc<Front>, (connection, places)| {
            front.restore(places);
            let unserved = Unserved::inherited(&connection, inherited, &request.options)?;
            unserved.serve(front.clone(), settings(request, front)).map(|(_, connection)| connection)
        };
        let connections = [resume(&fronts[0], outer)?, resume(&fronts[1], read_only)?];
        let mount = Self::assemble((fs, main, request), (files, fronts), connections, saved.created);
        mount.streaming().extend(saved.streaming);
        Ok(mount)
    }

    /// Call it while both sessions are paused.
    pub(crate) fn save(&self, descriptors: &mut Descriptors) -> io::Result<SavedDatasets> {
        let mut save = |at: usize| io::Result::Ok((self.connections[at].save(descriptors)?, self.fronts[at].save()));
        let streaming = self.streaming().clone().into_iter().collect();
        Ok(SavedDatasets { mounts: [save(0)?, save(1)?], created: self.created, streaming })
    }

    /// Stops warming until the result is dropped, because that reads through this mount.
    pub(crate) async fn pause_warming(&self) -> impl Sized {
        self.warmer.pause().await
    }

    fn assemble(
        (fs, main, request): (&Filesystem, &FuseSession, &MountRequest),
        (files, fronts): (Arc<Files>, [Arc<Front>; 2]),
        connections: [Connection; 2],
        created: bool,
    ) -> Arc<Self> {
        tokio::spawn(expire(Arc::downgrade(&files)));
        let Connection { entry, control, .. } = &connections[0];
        let probe = Probe::new(entry.mountpoint.clone(), entry.device.clone());
        main.frozen_locks().attach_datasets(probe, control.clone());
        let mount = Arc::new(Self {
            entry: connections[0].entry.clone(),
            read_only: connections[1].entry.clone(),
            connections,
            created,
            fs: fs.clone(),
            fronts,
            warmer: Warmer::new(
                files.clone(),
                main.traffic.clone(),
                request.options.cache.as_ref().map_or(0, |cache| cache.1),
            ),
            files,
            has_read_cache: request.options.cache.is_some(),
            has_passthrough: main.passthrough.is_some(),
            streaming: Mutex::default(),
        });
        main.channels.serve_frozen(mount.clone());
        mount
    }

    /// What is mounted where: the outer mount, and the read-only one.
    #[must_use]
    pub fn entries(&self) -> [&MountEntry; 2] {
        [&self.entry, &self.read_only]
    }

    /// Detaches the mount. Files that are still open fail with `ENOTCONN` once the daemon has exited.
    pub fn unmount(&self) {
        if let Err(error) = self.entry.unmount(true) {
            tracing::error!(dir = %self.entry.mountpoint.display(), %error, "cannot unmount the dataset mount");
        } else if self.created {
            // An empty directory that stays does no harm.
            let _ = std::fs::remove_dir(&self.entry.mountpoint);
        }
    }

    /// Its counters.
    #[must_use]
    pub fn status(&self) -> DatasetMountStatus {
        DatasetMountStatus {
            mountpoint: self.entry.mountpoint.display().to_string(),
            requests: self.fronts.iter().map(|front| front.requests.load(Ordering::Relaxed)).sum(),
            index_bytes: self.files.index().bytes(),
        }
    }

    /// Why jobs cannot use it, if an administrator has unmounted it.
    #[must_use]
    pub fn unmounted_reason(&self) -> Option<String> {
        let dir = &self.entry.mountpoint;
        let is_mounted = mounts::at(dir).is_ok_and(|found| found.as_ref() == Some(&self.entry));
        (!is_mounted).then(|| format!("{} was unmounted; mount the filesystem again to restore it", dir.display()))
    }

    /// Points the `FOREBAY_IN_*` variables of a job, which lead into `view` on the main mount, to this mount.
    /// The inputs named in `read_only` get the read-only mount. Returns the reason if any input stays on the main mount.
    pub async fn redirect(
        &self,
        (job, uid): (u32, u32),
        view: &str,
        read_only: &[String],
        env: &mut BTreeMap<String, String>,
    ) -> Option<String> {
        if let Some(reason) = self.unmounted_reason() {
            return Some(reason);
        }
        let prefix = format!("{view}/in/");
        let input = |(variable, path): (&String, &String)| Some((variable.clone(), path.strip_prefix(&prefix)?.into()));
        let inputs: Vec<(String, String)> = env.iter().filter_map(input).collect();
        let mut reason = inputs.is_empty().then(|| "the job has no read-only inputs".to_owned());
        for (variable, name) in inputs {
            let number = |suffix| env.get(&format!("{variable}_{suffix}")).and_then(|text| text.parse::<u64>().ok());
            let (files, bytes) = (number("FILES").unwrap_or(0), number("BYTES").unwrap_or(0));
            let why = match self.unfrozen_reason(job, &name).await {
                Err(error) => format!("it could not be looked up: {error}"),
                Ok(Some(why)) => why.to_owned(),
                Ok(None) if self.has_passthrough && bytes / files.max(1) >= PASSTHROUGH_FILE_BYTES => {
                    "its files are large, and the node has passthrough=".to_owned()
                }
                Ok(None) => {
                    if bytes / STREAMED_TIMES_MEMORY > node_memory_bytes() {
                        self.streaming().insert(job, uid);
                    }
                    let mount = if read_only.contains(&name) { &self.read_only } else { &self.entry };
                    env.insert(variable, format!("{}/job/{job}/in/{name}", mount.mountpoint.display()));
                    continue;
                }
            };
            reason = Some(format!("input {name} uses the main mount: {why}"));
        }
        reason
    }

    /// Starts reading those of a job's inputs that [`Self::redirect`] has pointed to this mount into the node's caches.
    pub(crate) fn warm(&self, env: &BTreeMap<String, String>) -> Vec<Arc<Warming>> {
        let paths =
            env.iter().filter(|(variable, _)| variable.starts_with("FOREBAY_IN_")).map(|(_, path)| Path::new(path));
        self.warmer.start(paths.filter(|path| path.starts_with(&self.entry.mountpoint)).map(Path::to_owned).collect())
    }

    /// Ends what [`Self::redirect`] recorded for a job.
    pub fn detach(&self, job: u32) {
        self.streaming().remove(&job);
    }

    /// Why an input is not a frozen dataset, or `None` if it is one.
    async fn unfrozen_reason(&self, job: u32, input: &str) -> Result<Option<&'static str>, ClientError> {
        const OLD: &str = "it was staged by release 0.1.0 or at cluster level 1, so it is not frozen";
        let link = self.fs.resolve(&Cred::ROOT, &format!("/job/{job}/in/{input}")).await?;
        let target = self.fs.readlink(&Cred::ROOT, link.ino).await?;
        if target.starts_with(SNAPSHOT_TARGET) {
            return Ok(Some("it is in a snapshot"));
        }
        let Some(below) = target.strip_prefix(INPUT_TARGET) else { return Ok(Some(OLD)) };
        let name = below.split(|byte| *byte == b'/').next().unwrap_or_default();
        let datasets = self.fs.resolve(&Cred::ROOT, "/.forebay/datasets").await?;
        match self.files.reader.lookup(datasets.ino, &Bytes::copy_from_slice(name)).await {
            Ok(_) => Ok(None),
            Err(ClientError::Posix(forebay_types::Errno::NoEntry)) => Ok(Some(OLD)),
            Err(error) => Err(error),
        }
    }

    fn streaming(&self) -> MutexGuard<'_, BTreeMap<u32, u32>> {
        self.streaming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A frozen file that `uid` owns. A channel may name any inode number, so this is the only check of permission.
    async fn owned_file(&self, uid: u32, node: NodeId) -> Result<Arc<Cached>, Errno> {
        let file = self.files.inode(inode(node)).await.map_err(|_| Errno::EACCES)?;
        if file.attr.kind == FileKind::Regular && file.attr.uid == uid { Ok(file) } else { Err(Errno::EACCES) }
    }
}

impl FrozenFiles for DatasetMount {
    fn file(&self, uid: u32, node: NodeId) -> BoxFuture<'_, Result<FrozenFile, Errno>> {
        Box::pin(async move {
            let size = self.owned_file(uid, node).await?.attr.size;
            // A read through a channel skips the page cache, which pays only if the page cache would miss next time.
            let is_streamed = self.streaming().values().any(|user| *user == uid);
            Ok(FrozenFile { size, fetch_whole: self.has_read_cache || is_streamed, is_streamed })
        })
    }

    fn read(&self, uid: u32, node: NodeId, range: ByteRange) -> BoxFuture<'_, Result<Vec<Bytes>, Errno>> {
        Box::pin(async move {
            let file = self.owned_file(uid, node).await?;
            self.files.read(file, range).await.map_err(|error| convert::errno("READ", inode(node), &error))
        })
    }
}

/// The frozen files, and the fronts of the outer mount and of the read-only one.
fn fronts(fs: &Filesystem, main: &FuseSession, request: &MountRequest) -> (Arc<Files>, [Arc<Front>; 2]) {
    let index_bytes = (node_memory_bytes() / INDEX_FRACTION).clamp(INDEX_BYTES.0, INDEX_BYTES.1);
    let index_bytes = request.options.within_memory(index_bytes, |limits| limits.dataset_index_bytes);
    let files = Arc::new(Files::new(fs.clone(), index_bytes));
    let front = |is_read_only| Arc::new(Front::new((fs.clone(), &request.source), files.clone(), main, is_read_only));
    let fronts = [false, true].map(front);
    (files, fronts)
}

/// Makes `dir` ready to be mounted on. Returns its real path, and whether it was created.
fn prepare(dir: &Path, main: &Path) -> io::Result<(PathBuf, bool)> {
    let unusable = |reason: String| Err(io::Error::other(reason));
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else {
        return unusable("it is not a directory of its own".into());
    };
    let place = parent.canonicalize()?.join(name);
    let real = if place.is_symlink() { place.canonicalize()? } else { place };
    // The kernel detaches a mount when revalidation of its mountpoint fails, as it does during an outage.
    if real.starts_with(main) || main.starts_with(&real) {
        return unusable(format!("it must be beside {}, not inside or above it", main.display()));
    }
    while let Some(found) = mounts::at(&real)? {
        if !found.is_dead_dataset_mount() {
            return unusable(format!("{} ({}) is mounted there", found.source, found.fstype));
        }
        found.unmount(true)?;
    }
    match std::fs::create_dir(&real) {
        Ok(()) => Ok((real, true)),
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Err(_) if std::fs::read_dir(&real)?.next().is_some() => unusable("it is not empty".into()),
        Err(_) => Ok((real, false)),
    }
}

/// Mounts and starts the threads that read the kernel's requests.
fn serve(front: Arc<Front>, request: &MountRequest, dir: &Path, flags: MsFlags) -> io::Result<Connection> {
    let device = Device::open()?;
    let mount_settings = MountSettings {
        source: request.source.shown(),
        subtype: mounts::DATASETS_SUBTYPE.into(),
        flags,
        default_permissions: true,
    };
    device.mount(dir, &mount_settings)?;
    let entry = mounts::at(dir)?.ok_or_else(|| io::Error::other("it was unmounted at once"))?;
    let settings = settings(request, &front);
    match Unserved::mounted(device, entry.clone(), &request.options).serve(front, settings) {
        Ok((_, connection)) => {
            read_ahead(&entry);
            Ok(connection)
        }
        Err(error) => entry.unmount(true).and(Err(error)),
    }
}

fn settings(request: &MountRequest, front: &Front) -> Settings {
    let flags = init::ASYNC_READ | init::ASYNC_DIO | init::MAX_PAGES | init::PARALLEL_DIROPS | init::CACHE_SYMLINKS;
    session_settings(&request.options, if front.is_read_only { flags } else { flags | init::FLOCK_LOCKS })
}

async fn expire(files: Weak<Files>) {
    let mut ticks = tokio::time::interval(EXPIRE_EVERY);
    loop {
        ticks.tick().await;
        let Some(files) = files.upgrade() else { return };
        files.index().expire(Instant::now());
    }
}
