//! Notices to the kernel, from anywhere.
//!
//! The kernel may hold a notice until a request under way for the same file has been answered: it waits for pages that
//! are being read. So notices are written by threads that carry out no request ([`Blocking`]), and whoever sends one
//! can wait for it without standing in the way. A handler must not wait for a notice about what its own request holds:
//! it would wait for itself, until its deadline. Names have threads of their own: the kernel holds a notice of one
//! for as long as any request changes or reads its directory, which is longer than pages are held.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use nix::errno::Errno;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::Blocking;
use crate::abi::{NodeId, Notice};
use crate::transport::Port;

/// Threads for notices, beside those that are held up.
const THREADS: usize = 4;
/// Threads for names that expire: so many directories can be held up without holding up others.
const NAME_THREADS: usize = 4;
/// Directories whose names wait to be told of before senders do.
const QUEUE: usize = 4096;
/// The first version of the protocol in which a name can be made to expire: in those before, it is thrown out.
const EXPIRES_FROM_MINOR: u32 = 38;
/// The first version in which an inode's place can be forgotten without waiting for its directory (Linux 6.18).
const PRUNES_FROM_MINOR: u32 = 45;

type Receiver<T> = Arc<Mutex<mpsc::Receiver<T>>>;

/// Names of a directory that are to be asked for again, each until when it would have been believed.
struct Expiring {
    parent: NodeId,
    names: Vec<(Bytes, Instant)>,
    done: oneshot::Sender<()>,
}

/// Sends notices. Cheap to clone. The threads end when the last clone is gone, or nothing can be written any more.
#[derive(Clone)]
pub struct Notifier {
    port: Arc<dyn Port>,
    turns: Arc<Semaphore>,
    expiring: mpsc::Sender<Expiring>,
    kernel_minor: u32,
}

impl Notifier {
    pub(super) fn start(port: &Arc<dyn Port>, kernel_minor: u32) -> std::io::Result<Self> {
        let (expiring, names) = mpsc::channel(QUEUE);
        let names = Arc::new(Mutex::new(names));
        for _ in 0..NAME_THREADS {
            let (port, names) = (port.clone(), names.clone());
            std::thread::Builder::new().name("fuse-notices".into()).spawn(move || expire(&*port, &names))?;
        }
        Ok(Self { port: port.clone(), turns: Arc::new(Semaphore::new(THREADS)), expiring, kernel_minor })
    }

    /// Whether [`Self::expire_names`] leaves directories where they are.
    #[must_use]
    pub fn expires_names(&self) -> bool {
        self.kernel_minor >= EXPIRES_FROM_MINOR
    }

    /// An inode may have moved: its place is looked for anew when it is next used. Does nothing with kernels that cannot, nor where
    /// the inode or anything in it is in use.
    pub async fn prune(&self, node: NodeId) -> Result<(), Errno> {
        if self.kernel_minor < PRUNES_FROM_MINOR {
            return Ok(());
        }
        self.send(Notice::Prune { node }).await
    }

    /// Names of a directory are asked for again when they are next used. Ends when the kernel has heard of all of them but
    /// those whose time came first; where it holds a notice, not before the last one's time.
    pub async fn expire_names(&self, parent: NodeId, names: Vec<(Bytes, Instant)>) {
        let Some(end) = names.iter().map(|(_, until)| *until).max() else { return };
        let (done, heard) = oneshot::channel();
        let told = async {
            if self.expiring.send(Expiring { parent, names, done }).await.is_ok() {
                // Dropped where the mount is over, and nobody believes anything.
                let _ = heard.await;
            }
        };
        // By then the kernel asks by itself.
        let _ = tokio::time::timeout_at(end.into(), told).await;
    }

    /// Sends a notice and waits until the kernel has acted on it, or does not know what it is about. `ENODEV` where the mount is over.
    pub async fn send(&self, notice: Notice) -> Result<(), Errno> {
        self.begin(move |port| port.send(0, &notice.encode()).map_err(errno)).await.end().await
    }

    async fn begin(&self, send: impl FnOnce(&dyn Port) -> Result<(), Errno> + Send + 'static) -> Blocking {
        let (port, turn) = (self.port.clone(), self.turns.clone().acquire_owned().await.ok());
        Blocking::start(turn, move || known(send(&*port)))
    }

    /// What the kernel knows of an inode's attributes, and of its bytes from `offset` on, is old. `length` 0 means to
    /// the end; a negative `offset` leaves the bytes alone.
    pub async fn inval_inode(&self, node: NodeId, offset: i64, length: i64) -> Result<(), Errno> {
        self.send(Notice::InvalInode { node, offset, length }).await
    }

    /// Begins [`Self::inval_inode`] of some bytes, at least one. The kernel goes from page to page, and waits for each that is locked.
    pub async fn inval_pages(&self, node: NodeId, bytes: Range<u64>) -> Blocking {
        let offset = bytes.start.cast_signed();
        let notice =
            Notice::InvalInode { node, offset, length: i64::try_from(bytes.end).map_or(0, |end| end - offset) };
        self.begin(move |port| port.send(0, &notice.encode()).map_err(errno)).await
    }

    /// What the kernel knows of an inode's attributes is old. That waits for no page, nor behind notices that do.
    pub async fn inval_attributes(&self, node: NodeId) -> Result<(), Errno> {
        self.inval_inode(node, -1, 0).await
    }

    /// A file has so many bytes at least. The kernel takes that in any case, where it drops the attributes of an answer if anything has
    /// happened to the file since it asked.
    ///
    /// There is no notice for this alone. One that stores bytes makes the file longer before it looks at them, so the last byte is stored from
    /// where it cannot be read: no page is changed.
    pub async fn grow(&self, node: NodeId, size: u64) -> Result<(), Errno> {
        let Some(offset) = size.checked_sub(1) else { return Ok(()) };
        let head = Notice::Store { node, offset, data: Bytes::from_static(&[0]) }.encode().head;
        let mut notice = self.begin(move |port| port.send_faulting(&head).map_err(errno)).await;
        // What it waits for is the last page.
        notice.unless_held().await.filter(|told| *told != Err(Errno::EFAULT)).unwrap_or(Ok(()))
    }

    /// A name is old.
    pub async fn inval_entry(&self, parent: NodeId, name: Bytes) -> Result<(), Errno> {
        self.send(Notice::InvalEntry { parent, name, expire: false }).await
    }

    /// A name is gone.
    pub async fn delete(&self, parent: NodeId, child: NodeId, name: Bytes) -> Result<(), Errno> {
        self.send(Notice::Delete { parent, child, name }).await
    }

    /// Bytes for the page cache.
    pub async fn store(&self, node: NodeId, offset: u64, data: Bytes) -> Result<(), Errno> {
        self.send(Notice::Store { node, offset, data }).await
    }
}

/// What the kernel does not know it cannot believe.
fn known(sent: Result<(), Errno>) -> Result<(), Errno> {
    match sent {
        Err(Errno::ENOENT) => Ok(()),
        sent => sent,
    }
}

/// The next of a queue. One thread waits for it, the others for the lock: each takes one and lets the next come.
fn next<T>(queue: &Receiver<T>) -> Option<T> {
    queue.lock().unwrap_or_else(PoisonError::into_inner).blocking_recv()
}

fn expire(port: &dyn Port, expiring: &Receiver<Expiring>) {
    while let Some(Expiring { parent, names, done }) = next(expiring) {
        for (name, until) in names {
            if Instant::now() < until {
                // What the kernel does not know it cannot believe; and a mount that is over believes nothing.
                let _ = port.send(0, &Notice::InvalEntry { parent, name, expire: true }.encode());
            }
        }
        // Whoever sent them may have waited long enough.
        let _ = done.send(());
    }
}

fn errno(error: std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(nix::libc::EIO))
}

#[cfg(test)]
#[path = "notifier_tests.rs"]
mod tests;
