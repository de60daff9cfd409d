//! Empties the kernel's caches while no daemon serves the mount.
//!
//! A registration gives up the killed daemon's leases, after which other nodes change files without telling this one. Until
//! then the guard renews those leases. It cannot expire dentries, because a request without a reply keeps its directory
//! locked, so it waits for their timeouts.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use forebay_direct::{Deadlines, monotonic_ns};
use forebay_fuse::abi::{NodeId, Notification};
use forebay_fuse::transport::Device;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// The kernel starts a timeout only when the thread that has asked runs again.
const MARGIN: Duration = Duration::from_millis(100);
/// An invalidation that takes longer may be waiting for a page that a request has locked, or for a dirty one's write-back.
const BLOCKED_AFTER: Duration = Duration::from_millis(20);
/// Each blocked invalidation occupies a thread. The successor invalidates all open files again.
const MAX_BLOCKED: usize = 64;

/// Returns when the kernel has no valid dentry or attribute, and no page of the `open` files that it can drop without a
/// daemon. Other files' pages are reached only through an OPEN.
pub(super) async fn expire(device: &Device, journal: &File, open: impl Iterator<Item = NodeId>) -> io::Result<()> {
    let (until_ns, with_attributes) = Deadlines::read(journal, monotonic_ns())?;
    let device = Arc::new(Device::from(std::os::fd::OwnedFd::from(device.file().try_clone()?)));
    let invalidate = |nodes: Vec<u64>, offset| {
        let (device, whole) =
            (device.clone(), move |node| Notification::InvalInode { node: NodeId(node), offset, length: 0 });
        spawn_blocking(move || nodes.into_iter().try_for_each(|node| device.notify(whole(node))))
    };
    // The kernel's timeouts end without an event.
    sleep(Duration::from_nanos(until_ns.saturating_sub(monotonic_ns())) + MARGIN).await;
    invalidate(with_attributes, -1).await??;
    let mut blocked = 0;
    for node in open {
        match timeout(BLOCKED_AFTER, invalidate(vec![node.0], 0)).await {
            Ok(invalidated) => invalidated??,
            Err(_) if blocked == MAX_BLOCKED => break,
            Err(_) => blocked += 1,
        }
    }
    Ok(())
}
