//! The node's calls. They block on the mount, so each runs in a thread and with a time limit.

mod bind;
mod block;

use std::collections::HashSet;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_net::metrics::Page;
use forebay_wire::metrics::{Kind, Metric};
use nix::mount::MsFlags;
use nix::sys::statvfs::statvfs;
use prost::Message;

use crate::grpc::{Plugin, capabilities, decode, encode, unknown};
use crate::id::VolumeId;
use crate::proto;
use crate::status::{Result, Status, status};

/// The numbers of the calls that it has, in the specification.
const GET_VOLUME_STATS: i32 = 2;
const EXPAND_VOLUME: i32 = 3;
const VOLUME_CONDITION: i32 = 4;
const VOLUME_MOUNT_GROUP: i32 = 6;
/// The read-only access modes.
const READERS_ONLY: [i32; 2] = [2, 3];
const UNIT_BYTES: i32 = 1;
const UNIT_INODES: i32 = 2;
/// Shorter than the kubelet's timeout.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Interval between searches for volumes whose client has been restarted.
const HEAL_EVERY: Duration = Duration::from_secs(2);
/// How long a call waits for a path on which another call or the healer is working.
const CLAIM_WAIT: Duration = Duration::from_secs(20);

const DEAD_VOLUMES: Metric = Metric {
    name: "forebay_csi_dead_volumes",
    kind: Kind::Gauge,
    help: "Directories that are bound into pods of this node, and that no client serves.",
};

pub struct Node {
    mount: PathBuf,
    id: String,
    /// The targets and the images on which a thread is working.
    busy: Mutex<HashSet<PathBuf>>,
    released: Condvar,
    dead_volumes: AtomicUsize,
}

/// Keeps a path in [`Node::busy`].
struct Claim<'a>(&'a Node, PathBuf);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.busy.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
        self.0.released.notify_all();
    }
}

/// The flags for the `mountOptions` of a class or a volume. All other options belong to the node's mount.
pub fn flags_of(capability: &proto::VolumeCapability) -> Result<MsFlags> {
    let flag = |option: &String| match option.as_str() {
        "ro" => Ok(MsFlags::MS_RDONLY),
        "noexec" => Ok(MsFlags::MS_NOEXEC),
        "rw" | "nosuid" | "nodev" => Ok(MsFlags::empty()),
        _ => Err(status!(InvalidArgument, "a volume cannot have the mount option {option:?}: use ro and noexec")),
    };
    capability.mount.iter().flat_map(|mount| &mount.mount_flags).map(flag).collect()
}

fn target_of(path: &str) -> Result<PathBuf> {
    let is_plain = path.starts_with('/') && Path::new(path).components().all(|name| name != Component::ParentDir);
    if is_plain {
        Ok(path.into())
    } else {
        Err(status!(InvalidArgument, "the target {path:?} is not a plain, absolute path"))
    }
}

fn failed(what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Status {
    move |error| status!(Internal, "cannot {what}: {error}")
}

impl Node {
    pub fn start(mount: PathBuf, id: String) -> Arc<Self> {
        let node =
            Arc::new(Self { mount, id, busy: Mutex::default(), released: Condvar::new(), dead_volumes: 0.into() });
        let healer = node.clone();
        std::thread::spawn(move || {
            loop {
                healer.dead_volumes.store(healer.heal(), Ordering::Relaxed);
                // A client's death changes no mount table, so there is no event to wait for.
                std::thread::sleep(HEAL_EVERY);
            }
        });
        node
    }

    fn claim(&self, path: &Path) -> Result<Claim<'_>> {
        self.claim_within(path, CLAIM_WAIT)
    }

    fn claim_within(&self, path: &Path, wait: Duration) -> Result<Claim<'_>> {
        let busy = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.released.wait_timeout_while(busy, wait, |busy| busy.contains(path));
        let (mut busy, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match busy.insert(path.into()) {
            true => Ok(Claim(self, path.into())),
            false => Err(status!(Aborted, "another call is working on {}; this one can be repeated", path.display())),
        }
    }

    fn publish(&self, request: proto::Publish) -> Result<proto::Empty> {
        let (id, target) = (VolumeId::parse(&request.volume_id)?, target_of(&request.target_path)?);
        let capability =
            request.volume_capability.ok_or_else(|| status!(InvalidArgument, "the request has no capability"))?;
        let mut flags = flags_of(&capability)?;
        if request.readonly || capability.access_mode.is_some_and(|mode| READERS_ONLY.contains(&mode.r#type)) {
            flags |= MsFlags::MS_RDONLY;
        }
        let _claim = self.claim(&target)?;
        let group = capability.mount.map(|mount| mount.volume_mount_group).unwrap_or_default();
        if !group.is_empty() && matches!(id, VolumeId::Created(_)) && !flags.contains(MsFlags::MS_RDONLY) {
            self.give_to_group(Path::new(&id.path()), &group)?;
        }
        match capability.block {
            Some(_) => self.publish_image(&id, &target, flags.contains(MsFlags::MS_RDONLY))?,
            None => self.publish_directory(Path::new(&id.path()), &target, flags)?,
        }
        Ok(proto::Empty {})
    }

    /// Gives a volume to a pod's `fsGroup`, if its class has named no group and it is still empty.
    fn give_to_group(&self, path: &Path, group: &str) -> Result<()> {
        use std::os::fd::AsRawFd;
        use std::os::unix::fs::MetadataExt;
        let gid = group.parse().ok().filter(|gid| *gid != u32::MAX);
        let gid = gid.ok_or_else(|| status!(InvalidArgument, "the pod's fsGroup {group:?} is not a number"))?;
        let volume = self.open(path, nix::fcntl::OFlag::O_DIRECTORY)?;
        let dir = PathBuf::from(format!("/proc/self/fd/{}", volume.as_raw_fd()));
        let give = || {
            let is_unused = dir.metadata()?.gid() == 0 && dir.read_dir()?.next().is_none();
            if is_unused { std::os::unix::fs::chown(&dir, None, Some(gid)) } else { Ok(()) }
        };
        give().map_err(failed(format!("give /{} to the pod's fsGroup", path.display())))
    }

    fn unpublish(&self, request: proto::Published) -> Result<proto::Empty> {
        let (id, target) = (VolumeId::parse(&request.volume_id)?, target_of(&request.path)?);
        let _claim = self.claim(&target)?;
        bind::unmount_all(&target)?;
        let removed = match target.symlink_metadata() {
            Ok(found) if found.is_dir() => std::fs::remove_dir(&target),
            // The file goes last, so that a repeated call knows of the device.
            Ok(_) => self.release_image(&id).map(|()| std::fs::remove_file(&target))?,
            Err(_) => Ok(()),
        };
        removed.map_err(failed(format!("remove {}", target.display()))).map(|()| proto::Empty {})
    }

    fn statistics(&self, request: proto::Published) -> Result<proto::Statistics> {
        let (id, target) = (VolumeId::parse(&request.volume_id)?, target_of(&request.path)?);
        let _claim = self.claim(&target)?;
        let mounted = bind::mounted_at(&target)?
            .ok_or_else(|| status!(NotFound, "nothing is mounted at {}", target.display()))?;
        let one = |unit, total: u64, available: u64| {
            let [total, available] = [total, available].map(|count| i64::try_from(count).unwrap_or(i64::MAX));
            proto::Usage { unit, total, available, used: total - available }
        };
        let usage = match block::is_device(&mounted) {
            true => block::need_working(&target)
                .and_then(|()| self.image_size(&id))
                .map(|size| vec![one(UNIT_BYTES, size, 0)])
                .map_err(|status| status.message),
            false => statvfs(&target)
                .map_err(|errno| format!("the node's Forebay client does not serve it: {errno}"))
                .map(|found| {
                    let [total, free] =
                        [found.blocks(), found.blocks_available()].map(|count| count * found.fragment_size());
                    vec![one(UNIT_BYTES, total, free), one(UNIT_INODES, found.files(), found.files_available())]
                }),
        };
        let condition =
            proto::Condition { abnormal: usage.is_err(), message: usage.clone().err().unwrap_or("it works".into()) };
        Ok(proto::Statistics { usage: usage.unwrap_or_default(), volume_condition: Some(condition) })
    }

    async fn in_thread<T: Message + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<Vec<u8>> {
        let hangs =
            status!(Unavailable, "{} does not answer: see 'forebay local status' on this node", self.mount.display());
        let ended =
            tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(move || work(&self))).await.map_err(|_| hangs)?;
        encode(ended.map_err(|error| status!(Internal, "{error}"))?)
    }
}

impl Plugin for Node {
    const SERVICE: &'static str = "Node";

    fn add_metrics(&self, page: &mut Page) {
        page.add(DEAD_VOLUMES, &[], self.dead_volumes.load(Ordering::Relaxed));
    }

    async fn call(self: Arc<Self>, method: &str, request: Bytes) -> Result<Vec<u8>> {
        match method {
            "NodeGetInfo" => encode(Ok(proto::NodeInfo { node_id: self.id.clone() })),
            "NodeGetCapabilities" => {
                encode(Ok(capabilities([GET_VOLUME_STATS, EXPAND_VOLUME, VOLUME_CONDITION, VOLUME_MOUNT_GROUP])))
            }
            "NodePublishVolume" => self.in_thread(|node| node.publish(decode(request)?)).await,
            "NodeUnpublishVolume" => self.in_thread(|node| node.unpublish(decode(request)?)).await,
            "NodeGetVolumeStats" => self.in_thread(|node| node.statistics(decode(request)?)).await,
            "NodeExpandVolume" => self.in_thread(|node| node.expand(decode(request)?)).await,
            _ => Err(unknown(method)),
        }
    }

    /// A restart of the plugin would not bring a mount back, so this does not look at it.
    async fn probe(self: Arc<Self>) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[path = "node_tests.rs"]
mod tests;
