//! Checks the node's mount, and mounts the filesystem if it is missing or its client has died.
//!
//! A client that is alive is never killed, even if it does not respond: it may hold other jobs' unflushed data.

use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use forebay_control::node::{Fault, FaultClass, FaultKind, NodeReply, NodeRequest, NodeStatus};
use forebay_site_config::SiteConfig;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use crate::call::{CallError, Deadline, call};
use crate::program;

/// The node has no usable mount.
pub const NO_MOUNT: &str = "E-NODE-MOUNT";
/// A mount that fails sooner than this was refused. A slower failure is a timeout.
const REFUSED_WITHIN: Duration = Duration::from_secs(5);

/// Why a node has no usable mount.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountFault {
    /// What the node knows about the cause.
    pub kind: FaultKind,
    /// The cause, one line.
    pub reason: String,
    /// Whether the filesystem works for jobs without directives, and only the client's socket is missing.
    pub files_work: bool,
}

impl MountFault {
    fn new(kind: FaultKind, reason: impl ToString) -> Self {
        Self { kind, reason: reason.to_string(), files_work: false }
    }

    /// The fault as the job's user sees it.
    pub fn for_user(&self, node: &str) -> Fault {
        let text = format!(
            "node {node} has no working Forebay mount: {}. The job is not at fault: if it was not requeued, submit it \
             again, and tell your site.",
            self.reason
        );
        Fault { class: FaultClass::Infra, code: NO_MOUNT.to_owned(), text }
    }
}

/// The state of the node's client.
#[derive(Debug)]
pub enum Client {
    /// It responds, and its filesystem is mounted.
    Mounted(Box<NodeStatus>),
    /// It responds, but its filesystem has been unmounted lazily.
    Detached,
    /// It does not give a valid reply.
    Failed(CallError),
}

impl Client {
    /// Asks the client at `socket` for its status and compares that with the kernel's mount table.
    pub fn probe(socket: &Path, deadline: Deadline) -> Self {
        match call(socket, NodeRequest::Status, deadline) {
            Ok(NodeReply::Status(status)) if is_mounted(Path::new(&status.mountpoint)) => Self::Mounted(status),
            Ok(NodeReply::Status(_)) => Self::Detached,
            Ok(other) => {
                Self::Failed(CallError::Garbled { socket: socket.into(), reason: format!("a status with {other:?}") })
            }
            Err(error) => Self::Failed(error),
        }
    }

    /// The client's status, or why jobs cannot use its mount.
    pub fn into_status(self) -> Result<Box<NodeStatus>, MountFault> {
        match self {
            Self::Mounted(status) => Ok(status),
            Self::Detached => Err(MountFault::new(FaultKind::Unresponsive, "it was unmounted while it was in use")),
            Self::Failed(error @ (CallError::Late { .. } | CallError::Broken { .. })) => {
                Err(MountFault::new(FaultKind::Unresponsive, error))
            }
            Self::Failed(error) => Err(MountFault::new(FaultKind::Refused, error)),
        }
    }
}

/// Returns the status of the node's client, after mounting if necessary. The caller must hold the mount lock.
pub fn ensure_mounted(site: &SiteConfig, socket: &Path, deadline: Deadline) -> Result<Box<NodeStatus>, MountFault> {
    let status = match Client::probe(socket, deadline) {
        Client::Failed(CallError::Away { .. } | CallError::Broken { .. }) if site.mount.auto => {
            remount(site, socket, deadline)?
        }
        Client::Detached if site.mount.auto => {
            // The old client flushes and exits. If it refuses, the new one reports that the socket is taken.
            drop(call(socket, NodeRequest::Unmount { force: false }, deadline));
            remount(site, socket, deadline)?
        }
        // Another filesystem was mounted first, and has the socket only by default. The site's mount takes it over.
        Client::Mounted(other)
            if site.mount.auto && other.filesystem != site.storage.filesystem && !is_mounted(&site.node.mount) =>
        {
            remount(site, socket, deadline)?
        }
        client => client.into_status()?,
    };
    if status.filesystem != site.storage.filesystem {
        let (at, found, wanted) = (&status.mountpoint, &status.filesystem, &site.storage.filesystem);
        return Err(MountFault::new(FaultKind::Refused, format!("{at} has filesystem '{found}', not '{wanted}'")));
    }
    Ok(status)
}

fn remount(site: &SiteConfig, socket: &Path, deadline: Deadline) -> Result<Box<NodeStatus>, MountFault> {
    let mountpoint = &site.node.mount;
    remove_dead_mount(mountpoint, socket, deadline)?;
    std::fs::create_dir_all(mountpoint)
        .map_err(|error| MountFault::new(FaultKind::Refused, format!("{}: {error}", mountpoint.display())))?;
    let mut client = program::command(&site.paths.bin.join("forebay-client"));
    client.arg(site.mount_source()).arg(mountpoint).arg("-o").arg(site.mount_options());
    let began = Instant::now();
    let started = program::run(&mut client, deadline.rest());
    let refused = began.elapsed() < REFUSED_WITHIN && deadline.remaining().is_some();
    // The mount unit or an administrator may have mounted it first, which makes this attempt fail harmlessly.
    match (Client::probe(socket, deadline.rest()).into_status(), started) {
        (Err(_), Err(reason)) if refused => Err(MountFault::new(FaultKind::Refused, reason)),
        (Err(_), Err(reason)) => Err(MountFault::new(FaultKind::Unresponsive, reason)),
        (status, _) => status,
    }
}

/// Detaches the mount at `mountpoint` if its client has died, and fails if it is still served.
fn remove_dead_mount(mountpoint: &Path, socket: &Path, deadline: Deadline) -> Result<(), MountFault> {
    if !is_mounted(mountpoint) {
        return Ok(());
    }
    let at = mountpoint.display();
    // The kernel never serves statfs from a cache. It blocks if the client is alive but stuck, hence the thread.
    let (path, (sender, result)) = (mountpoint.to_owned(), mpsc::channel());
    std::thread::spawn(move || sender.send(nix::sys::statvfs::statvfs(&path).map(drop)));
    match result.recv_timeout(deadline.remaining().unwrap_or_default()) {
        Ok(Err(Errno::ENOTCONN | Errno::ECONNABORTED)) => umount2(mountpoint, MntFlags::MNT_DETACH)
            .map_err(|error| MountFault::new(FaultKind::Refused, format!("cannot unmount the dead {at}: {error}"))),
        Ok(Ok(())) => {
            let reason = format!("the client of {at} does not listen on {}; mount it again", socket.display());
            Err(MountFault { kind: FaultKind::Refused, reason, files_work: true })
        }
        Ok(Err(_)) | Err(_) => Err(MountFault::new(FaultKind::Unresponsive, format!("{at} does not respond"))),
    }
}

/// Whether the topmost mount at `mountpoint` is Forebay's. Does not access the mount, which may hang.
fn is_mounted(mountpoint: &Path) -> bool {
    let parent = mountpoint.parent().and_then(|parent| parent.canonicalize().ok());
    let real = parent.zip(mountpoint.file_name()).map_or(mountpoint.to_owned(), |(parent, name)| parent.join(name));
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    matches!(filesystem_type(&String::from_utf8_lossy(&table), &real), Some("fuse.forebay" | "fuseblk.forebay"))
}

fn filesystem_type<'a>(table: &'a str, mountpoint: &Path) -> Option<&'a str> {
    table.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (at, fstype) = (fields.next()?, fields.next()?);
        (Path::new(&at.replace("\\040", " ")) == mountpoint).then_some(fstype)
    })
}

#[cfg(test)]
#[path = "mount_tests.rs"]
mod tests;
