//! Sends FUSE notifications to the kernel from any task.
//!
//! The kernel may block a notification until a request in flight on the same file gets its reply, because it waits for
//! pages that are being read. Notifications are therefore written by threads that serve no requests ([`Blocking`]), so
//! a sender can wait for one without blocking those. A handler must not wait for a notification about something that
//! its own request has locked, or it deadlocks until its deadline.
//!
//! Dentry expiry has its own threads. The kernel blocks it while any request changes or reads the directory, which
//! takes longer than page locks do.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use nix::errno::Errno;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{Blocking, Negotiated};
use crate::abi::{NodeId, Notification};
use crate::transport::Port;

/// Threads for notifications, not counting blocked ones.
const THREADS: usize = 4;
/// Threads for dentry expiry. Only when this many directories are blocked do others have to wait.
const NAME_THREADS: usize = 4;
/// Capacity of the dentry expiry queue, in directories. Senders wait when it is full.
const QUEUE: usize = 4096;
/// First minor version that can prune an inode's dentry without locking its directory (Linux 6.18).
const PRUNES_FROM_MINOR: u32 = 45;

type Receiver<T> = Arc<Mutex<mpsc::Receiver<T>>>;

/// Dentries of one directory to expire, each with the time at which it times out anyway.
struct Expiring {
    parent: NodeId,
    names: Vec<(Bytes, Instant)>,
    done: oneshot::Sender<()>,
}

/// Sends notifications. Cheap to clone. Its threads exit when the last clone is dropped or writing is no longer
/// possible.
#[derive(Clone)]
pub struct Notifier {
    port: Arc<dyn Port>,
    turns: Arc<Semaphore>,
    expiring: mpsc::Sender<Expiring>,
    kernel: Negotiated,
}

impl Notifier {
    pub(super) fn start(port: &Arc<dyn Port>, kernel: Negotiated) -> std::io::Result<Self> {
        let (expiring, names) = mpsc::channel(QUEUE);
        let names = Arc::new(Mutex::new(names));
        for _ in 0..NAME_THREADS {
            let (port, names) = (port.clone(), names.clone());
            std::thread::Builder::new().name("fuse-notices".into()).spawn(move || expire(&*port, &names))?;
        }
        Ok(Self { port: port.clone(), turns: Arc::new(Semaphore::new(THREADS)), expiring, kernel })
    }

    /// Whether [`Self::expire_names`] only marks dentries for revalidation, rather than dropping them.
    pub fn expires_names(&self) -> bool {
        self.kernel.expires_names
    }

    /// Prunes the dentry of an inode that may have moved, so that its next use looks it up again. Does nothing on older
    /// kernels, or if the inode or anything in it is in use.
    pub async fn prune(&self, node: NodeId) -> Result<(), Errno> {
        if self.kernel.kernel_minor < PRUNES_FROM_MINOR {
            return Ok(());
        }
        self.send(Notification::Prune { node }).await
    }

    /// Makes the kernel revalidate these dentries on their next use. Returns when each has been expired or has timed
    /// out. If the kernel blocks a notification, that is when the last one times out.
    pub async fn expire_names(&self, parent: NodeId, names: Vec<(Bytes, Instant)>) {
        let Some(end) = names.iter().map(|(_, until)| *until).max() else { return };
        let (done, heard) = oneshot::channel();
        let told = async {
            if self.expiring.send(Expiring { parent, names, done }).await.is_ok() {
                // The sender is dropped if the mount has ended, and then nothing is cached.
                let _ = heard.await;
            }
        };
        // By `end` the dentries have timed out anyway.
        let _ = tokio::time::timeout_at(end.into(), told).await;
    }

    /// Sends a notification and waits until the kernel has applied it or found nothing cached. Returns `ENODEV` if the
    /// mount has ended.
    pub async fn send(&self, notification: Notification) -> Result<(), Errno> {
        self.begin(move |port| port.send(0, &notification.encode()).map_err(errno)).await.end().await
    }

    async fn begin(&self, send: impl FnOnce(&dyn Port) -> Result<(), Errno> + Send + 'static) -> Blocking {
        let (port, turn) = (self.port.clone(), self.turns.clone().acquire_owned().await.ok());
        Blocking::start(turn, move || known(send(&*port)))
    }

    /// Invalidates an inode's attributes, and its pages from `offset` on. A `length` of 0 means to the end of the file;
    /// a negative `offset` keeps the pages.
    pub async fn inval_inode(&self, node: NodeId, offset: i64, length: i64) -> Result<(), Errno> {
        self.send(Notification::InvalInode { node, offset, length }).await
    }

    /// Starts [`Self::inval_inode`] on a non-empty range. The kernel goes page by page and waits for each locked one.
    pub async fn inval_pages(&self, node: NodeId, bytes: Range<u64>) -> Blocking {
        let offset = bytes.start.cast_signed();
        let notification =
            Notification::InvalInode { node, offset, length: i64::try_from(bytes.end).map_or(0, |end| end - offset) };
        self.begin(move |port| port.send(0, &notification.encode()).map_err(errno)).await
    }

    /// Invalidates an inode's attributes only. This waits neither for pages nor behind notifications that do.
    pub async fn inval_attributes(&self, node: NodeId) -> Result<(), Errno> {
        self.inval_inode(node, -1, 0).await
    }

    /// Raises the kernel's size of a file to at least `size`. The kernel always applies this, whereas it discards the
    /// attributes in a reply if the file changed since the request.
    ///
    /// No notification does only this. A STORE extends the file before it reads its data, so this stores the last byte
    /// from an unreadable address, which changes no page.
    pub async fn grow(&self, node: NodeId, size: u64) -> Result<(), Errno> {
        let Some(offset) = size.checked_sub(1) else { return Ok(()) };
        let head = Notification::Store { node, offset, data: Bytes::from_static(&[0]) }.encode().head;
        let mut notification = self.begin(move |port| port.send_faulting(&head).map_err(errno)).await;
        // If it blocks, it is waiting for the last page.
        notification.unless_held().await.filter(|told| *told != Err(Errno::EFAULT)).unwrap_or(Ok(()))
    }

    /// Invalidates a dentry.
    pub async fn inval_entry(&self, parent: NodeId, name: Bytes) -> Result<(), Errno> {
        self.send(Notification::InvalEntry { parent, name, expire: false }).await
    }

    /// Reports that an entry was deleted.
    pub async fn delete(&self, parent: NodeId, child: NodeId, name: Bytes) -> Result<(), Errno> {
        self.send(Notification::Delete { parent, child, name }).await
    }

    /// Stores data in the page cache.
    pub async fn store(&self, node: NodeId, offset: u64, data: Bytes) -> Result<(), Errno> {
        self.send(Notification::Store { node, offset, data }).await
    }
}

/// Treats `ENOENT` as success: the kernel had nothing cached to invalidate.
fn known(sent: Result<(), Errno>) -> Result<(), Errno> {
    match sent {
        Err(Errno::ENOENT) => Ok(()),
        sent => sent,
    }
}

/// Receives the next item. One thread waits on the queue and the others on the lock, so each takes one item in turn.
fn next<T>(queue: &Receiver<T>) -> Option<T> {
    queue.lock().unwrap_or_else(PoisonError::into_inner).blocking_recv()
}

fn expire(port: &dyn Port, expiring: &Receiver<Expiring>) {
    while let Some(Expiring { parent, names, done }) = next(expiring) {
        for (name, until) in names {
            if Instant::now() < until {
                // An error means that the dentry is not cached or that the mount has ended.
                let expiry = Notification::InvalEntry { parent, name, expire: true }.encode();
                let _ = super::own_calls::run(|| port.send(0, &expiry));
            }
        }
        // The sender may have timed out.
        let _ = done.send(());
    }
}

fn errno(error: std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO))
}

#[cfg(test)]
#[path = "notifier_tests.rs"]
mod tests;
