//! Notices to the kernel, from anywhere.
//!
//! The kernel may hold a notice until a request under way for the same file has been answered: it waits for pages that
//! are being read. So notices are written by threads of their own, which carry out no request, and whoever sends one
//! can wait for it without standing in the way. A handler must not wait for a notice about what its own request holds:
//! it would wait for itself, until its deadline. Names have threads of their own again: the kernel holds a notice of one
//! for as long as any request changes or reads its directory, which is longer than pages are held.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use nix::errno::Errno;
use tokio::sync::{mpsc, oneshot};

use crate::abi::{NodeId, Notice};
use crate::transport::Port;

/// Threads: so many notices can be held up without holding up others.
const THREADS: usize = 4;
/// Threads for names that expire: so many directories can be held up without holding up others.
const NAME_THREADS: usize = 4;
/// Notices that wait to be written before senders do.
const QUEUE: usize = 4096;
/// The first version of the protocol in which a name can be made to expire: in those before, it is thrown out.
const EXPIRES_FROM_MINOR: u32 = 38;
/// The first version in which an inode's place can be forgotten without waiting for its directory (Linux 6.18).
const PRUNES_FROM_MINOR: u32 = 45;

type Queued = (Notice, oneshot::Sender<Result<(), Errno>>);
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
    queue: mpsc::Sender<Queued>,
    expiring: mpsc::Sender<Expiring>,
    kernel_minor: u32,
}

impl Notifier {
    pub(super) fn start(port: &Arc<dyn Port>, kernel_minor: u32) -> std::io::Result<Self> {
        let (queue, notices) = mpsc::channel(QUEUE);
        let (expiring, names) = mpsc::channel(QUEUE);
        let (notices, names) = (Arc::new(Mutex::new(notices)), Arc::new(Mutex::new(names)));
        let thread = |run: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new().name("fuse-notices".into()).spawn(run).map(drop)
        };
        for _ in 0..THREADS {
            let (port, notices) = (port.clone(), notices.clone());
            thread(Box::new(move || write(&*port, &notices)))?;
        }
        for _ in 0..NAME_THREADS {
            let (port, names) = (port.clone(), names.clone());
            thread(Box::new(move || expire(&*port, &names)))?;
        }
        Ok(Self { port: port.clone(), queue, expiring, kernel_minor })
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
        known(self.send(Notice::Prune { node }).await)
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

    /// Sends a notice and waits until the kernel has acted on it. `ENOENT` where the kernel does not know what it is
    /// about, which is as good; `ENODEV` where the mount is over.
    pub async fn send(&self, notice: Notice) -> Result<(), Errno> {
        let (done, heard) = oneshot::channel();
        self.queue.send((notice, done)).await.map_err(|_| Errno::ENODEV)?;
        heard.await.unwrap_or(Err(Errno::ENODEV))
    }

    /// What the kernel knows of an inode's attributes, and of its bytes from `offset` on, is old. `length` 0 means to
    /// the end; a negative `offset` leaves the bytes alone.
    pub async fn inval_inode(&self, node: NodeId, offset: i64, length: i64) -> Result<(), Errno> {
        known(self.send(Notice::InvalInode { node, offset, length }).await)
    }

    /// What the kernel knows of an inode's attributes is old. That waits for no page, nor behind notices that do.
    pub async fn inval_attributes(&self, node: NodeId) -> Result<(), Errno> {
        self.apart(move |port| port.send(0, &Notice::InvalInode { node, offset: -1, length: 0 }.encode())).await
    }

    /// A file has so many bytes at least. The kernel takes that in any case, where it drops the attributes of an answer if anything has
    /// happened to the file since it asked. Waits for the last page, like notices of that.
    ///
    /// There is no notice for this alone. One that stores bytes makes the file longer before it looks at them, so the last byte is stored from
    /// where it cannot be read: no page is changed.
    pub async fn grow(&self, node: NodeId, size: u64) -> Result<(), Errno> {
        let Some(offset) = size.checked_sub(1) else { return Ok(()) };
        let head = Notice::Store { node, offset, data: Bytes::from_static(&[0]) }.encode().head;
        match self.apart(move |port| port.send_faulting(&head)).await {
            Err(Errno::EFAULT) => Ok(()),
            told => told,
        }
    }

    /// Sends by a thread of its own.
    async fn apart(&self, send: impl FnOnce(&dyn Port) -> std::io::Result<()> + Send + 'static) -> Result<(), Errno> {
        let port = self.port.clone();
        known(tokio::task::spawn_blocking(move || send(&*port).map_err(errno)).await.unwrap_or(Err(Errno::ENODEV)))
    }

    /// A name is old.
    pub async fn inval_entry(&self, parent: NodeId, name: Bytes) -> Result<(), Errno> {
        known(self.send(Notice::InvalEntry { parent, name, expire: false }).await)
    }

    /// A name is gone.
    pub async fn delete(&self, parent: NodeId, child: NodeId, name: Bytes) -> Result<(), Errno> {
        known(self.send(Notice::Delete { parent, child, name }).await)
    }

    /// Bytes for the page cache.
    pub async fn store(&self, node: NodeId, offset: u64, data: Bytes) -> Result<(), Errno> {
        known(self.send(Notice::Store { node, offset, data }).await)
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

fn write(port: &dyn Port, notices: &Receiver<Queued>) {
    while let Some((notice, done)) = next(notices) {
        // Whoever sent it may not care.
        let _ = done.send(port.send(0, &notice.encode()).map_err(errno));
    }
}

#[cfg(test)]
#[path = "notifier_tests.rs"]
mod tests;
