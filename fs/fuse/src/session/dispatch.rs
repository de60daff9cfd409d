//! Dispatches each operation to its filesystem method and sends the result as a reply.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::Plug;
use nix::errno::Errno;
use tokio::runtime::Handle;

use super::pause::Gate;
use super::pending::{Context, PARKED, Pending};
use super::permits::{Permit, Permits};
use super::requests::Requests;
use super::runner::{NewJob, Runner};
use crate::Filesystem;
use crate::abi::{Dialect, NodeId, Opcode, Operation, Reply, Request, decode};
use crate::transport::{Lane, Received, Ticket};

/// Maximum number of requests in flight. Further ones queue in the kernel.
const MAX_REQUESTS: usize = 16_384;
/// Maximum number of lock waits. Further ones fail with `ENOLCK`.
const MAX_LOCK_WAITS: usize = 65_536;
/// How often a reader looks for a permit while all are taken.
const PERMIT_POLL: Duration = Duration::from_millis(1);
/// Shorter reads share their lane's task. Longer ones have enough work to spread over the runtime's threads.
const SMALL_READ_BYTES: u32 = 64 << 10;

/// Heap slot for a request's future, which is large. The next request reuses it if this one completed without waiting.
type Place<W> = Option<Pin<Box<Option<W>>>>;

/// Runs requests against a filesystem.
pub(super) struct Dispatcher<F> {
    filesystem: Arc<F>,
    requests: Arc<Requests>,
    runtime: Handle,
    dialect: Dialect,
    permits: Arc<Permits>,
    lock_permits: Arc<Permits>,
}

impl<F: Filesystem> Dispatcher<F> {
    pub fn new(filesystem: Arc<F>, requests: Arc<Requests>, runtime: Handle, dialect: Dialect) -> Self {
        let (permits, lock_permits) = (Permits::new(MAX_REQUESTS), Permits::new(MAX_LOCK_WAITS));
        Self { filesystem, requests, runtime, dialect, permits, lock_permits }
    }

    /// The permits of requests in flight. Closing them makes all requests fail.
    pub fn permits(&self) -> Arc<Permits> {
        self.permits.clone()
    }

    /// Serves a lane on the calling thread until it ends.
    pub fn serve(&self, lane: &mut dyn Lane, gate: &Gate) -> std::io::Result<()> {
        let _within = self.runtime.enter();
        let (mut place, reader, runner) = (None, gate.enter(), Runner::start(&self.runtime));
        let plug = self.filesystem.plug();
        let release = || plug.into_iter().for_each(Plug::release);
        loop {
            reader.pass();
            let (bytes, ticket) = match lane.receive()? {
                Received::Request(bytes, ticket) => (bytes, ticket),
                Received::Nothing => continue,
                Received::End => return Ok(()),
            };
            reader.has_read();
            let Some((pending, operation)) = self.take(bytes, ticket) else {
                release();
                continue;
            };
            let is_small_read = matches!(&operation, Operation::Read(read) if read.size < SMALL_READ_BYTES);
            let runner = is_small_read.then_some(&runner);
            let begin = || self.begin(pending.clone(), || self.execute(pending, operation), &mut place, runner);
            if let Some(plug) = plug.filter(|_| is_small_read) {
                plug.around(begin, |()| lane.has_request());
            } else {
                release();
                begin();
            }
        }
    }

    /// Runs a request that was parked.
    pub fn run_again(&self, bytes: Bytes, ticket: Ticket) {
        let _within = self.runtime.enter();
        if let Some((pending, operation)) = self.take(bytes, ticket) {
            self.begin(pending.clone(), || self.execute(pending, operation), &mut None, None);
        }
    }

    /// Decodes a request. Handles it at once if it needs no reply or no filesystem method; otherwise returns it.
    fn take(&self, bytes: Bytes, ticket: Ticket) -> Option<(Arc<Pending>, Operation)> {
        let lock_wait = (bytes.get(4..8) == Some(&Opcode::SetLkW.raw().to_ne_bytes())).then(|| bytes.clone());
        let request = match decode(bytes, self.dialect) {
            Ok(request) => request,
            Err(error) => {
                tracing::error!(%error, "cannot decode a request from the kernel");
                refuse(ticket, Errno::EIO);
                return None;
            }
        };
        let Request { header, operation } = request;
        match operation {
            Operation::Forget { lookups } => self.filesystem.forget(header.node, lookups),
            Operation::BatchForget { nodes } => {
                nodes.into_iter().for_each(|(node, lookups)| self.filesystem.forget(node, lookups));
            }
            Operation::Interrupt { unique } => self.requests.interrupt(unique),
            Operation::Init(_) => refuse(ticket, Errno::EPROTO),
            Operation::Unsupported => refuse(ticket, Errno::ENOSYS),
            _ if self.permits.is_closed() => refuse(ticket, Errno::ENOTCONN),
            operation => {
                let pending = Pending::new(header, &operation, ticket);
                if let Some(bytes) = lock_wait {
                    pending.request.get_or_init(|| bytes);
                }
                return Some((pending, operation));
            }
        }
        None
    }

    /// Returns a future that runs the request and sends its reply.
    fn execute(&self, pending: Arc<Pending>, operation: Operation) -> impl Future<Output = ()> + Send + use<F> {
        let (filesystem, context) = (self.filesystem.clone(), Context { pending });
        let (permits, requests) = (self.permits.clone(), self.requests.clone());
        async move {
            let (pending, affects_results) = (&context.pending, operation.stores() || operation.reads());
            let answer = {
                let mut answer = pin!(perform(&*filesystem, &context, operation));
                poll_fn(|task| match answer.as_mut().poll(task) {
                    Poll::Ready(answer) => Poll::Ready(Ok(answer)),
                    Poll::Pending => pending.poll_cancelled(task).map(Err),
                })
                .await
            };
            let answer = match answer {
                // A request that never waits holds no permit, so the last flush may have begun without its effect.
                Ok(_) if permits.is_closed() => Err(Errno::ENOTCONN),
                Ok(answer) => answer,
                Err(PARKED) => {
                    if let Some(request) = pending.request.get()
                        && let Some(ticket) = pending.take_ticket()
                    {
                        requests.park(pending.header.unique, request.clone(), ticket);
                    }
                    return;
                }
                Err(errno) => {
                    pending.part(errno).await;
                    Err(errno)
                }
            };
            if affects_results && let Err(errno) = answer {
                filesystem.failed(&context, errno).await;
            }
            filesystem.answered(&context, &answer);
            pending.answer(answer);
        }
    }

    /// Runs a request on this thread until it would block, and the rest on the runtime, which saves a thread switch for
    /// requests that never wait. `place` is the previous request's slot, if free. The future is large, so it is built
    /// there to avoid moving it. Without a `runner`, the rest gets a task of its own.
    fn begin<W: Future<Output = ()> + Send + 'static>(
        &self,
        pending: Arc<Pending>,
        work: impl FnOnce() -> W,
        place: &mut Place<W>,
        runner: Option<&Runner>,
    ) {
        let mut at = place.take().unwrap_or_else(|| Box::pin(None));
        at.set(Some(work()));
        let job = runner.map(Runner::job);
        let waker = job.as_ref().map(NewJob::waker);
        let mut task = std::task::Context::from_waker(waker.as_ref().unwrap_or(Waker::noop()));
        match catch_unwind(AssertUnwindSafe(|| poll_at(&mut at, &mut task).is_ready())) {
            Ok(true) => {
                at.set(None);
                *place = Some(at);
                return;
            }
            Ok(false) => {}
            // The panic has been logged, but the caller still needs a reply.
            Err(_) => return pending.answer(Err(Errno::EIO)),
        }
        let Some(permit) = self.permit(&pending) else {
            drop(at);
            return pending.answer(Err(if self.permits.is_closed() { Errno::ENOTCONN } else { Errno::ENOLCK }));
        };
        pending.has_waited.store(true, Ordering::Relaxed);
        self.requests.add(&pending);
        let over = RequestGuard { requests: self.requests.clone(), pending, _permit: permit };
        let rest = async move {
            poll_fn(|task| poll_at(&mut at, task)).await;
            drop(over);
        };
        match job {
            Some(job) => job.start(Box::pin(rest)),
            None => drop(self.runtime.spawn(rest)),
        }
    }

    /// Takes a permit for one more request. Returns `None` if too many are waiting for locks, or after a close.
    fn permit(&self, pending: &Pending) -> Option<Permit> {
        if pending.waits_for_lock {
            return self.lock_permits.take();
        }
        loop {
            match self.permits.take() {
                // Nothing signals a free permit, because every request would pay for that.
                None if !self.permits.is_closed() => std::thread::sleep(PERMIT_POLL),
                permit => return permit,
            }
        }
    }
}

/// Removes a request from the table however its task ends, and replies `EIO` if it panicked.
struct RequestGuard {
    requests: Arc<Requests>,
    pending: Arc<Pending>,
    _permit: Permit,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.pending.answer(Err(Errno::EIO));
        self.requests.remove(&self.pending);
    }
}

fn poll_at<W: Future<Output = ()>>(at: &mut Pin<Box<Option<W>>>, task: &mut std::task::Context<'_>) -> Poll<()> {
    at.as_mut().as_pin_mut().map_or(Poll::Ready(()), |work| work.poll(task))
}

fn refuse(ticket: Ticket, errno: Errno) {
    reply(ticket, Err(errno));
}

fn reply(ticket: Ticket, answer: Result<Reply, Errno>) {
    if let Err(error) = ticket.answer(answer) {
        tracing::debug!(%error, "cannot send a reply to the kernel");
    }
}

fn done((): ()) -> Reply {
    Reply::Done
}

async fn perform<F: Filesystem>(fs: &F, at: &Context, operation: Operation) -> Result<Reply, Errno> {
    use Operation as O;
    let node = at.node();
    fs.admit(at, &operation).await?;
    match operation {
        O::Lookup { name } => fs.lookup(at, node, name).await.map(Reply::Entry),
        O::GetAttr { handle } => fs.getattr(at, node, handle).await.map(|(attr, life)| Reply::Attr(attr, life)),
        O::Statx { handle, flags, mask } => {
            fs.statx(at, node, handle, flags, mask).await.map(|(attr, life)| Reply::Statx(attr, life))
        }
        O::SetAttr(set) => fs.setattr(at, node, set).await.map(|(attr, life)| Reply::Attr(attr, life)),
        O::ReadLink => fs.readlink(at, node).await.map(Reply::Data),
        O::StatFs => fs.statfs(at, node).await.map(Reply::StatFs),
        O::SyncFs => fs.syncfs(at, node).await.map(done),
        O::Destroy => fs.syncfs(at, NodeId::ROOT).await.map(done),
        O::Access { mask } => fs.access(at, node, mask).await.map(done),
        O::SetXattr { name, value, flags, clear_sgid } => {
            fs.setxattr(at, node, name, value, flags, clear_sgid).await.map(done)
        }
        O::GetXattr { name, size } => fs.getxattr(at, node, name, size).await.map(Reply::Sized),
        O::ListXattr { size } => fs.listxattr(at, node, size).await.map(Reply::Sized),
        O::RemoveXattr { name } => fs.removexattr(at, node, name).await.map(done),
        O::OpenDir { flags } => fs.opendir(at, node, flags).await.map(Reply::Opened),
        O::ReadDir { handle, after, size, plus } => fs.readdir(at, node, handle, after, size, plus).await,
        O::ReleaseDir { handle, flags } => fs.releasedir(at, node, handle, flags).await.map(done),
        O::FsyncDir { handle, data_only } => fs.fsyncdir(at, node, handle, data_only).await.map(done),
        O::GetLock(lock) => fs.getlk(at, node, lock).await.map(Reply::Lock),
        O::SetLock { lock, wait } => fs.setlk(at, node, lock, wait).await.map(done),
        O::Bmap { block, block_bytes } => fs.bmap(at, node, block, block_bytes).await.map(Reply::Block),
        operation => match perform_on_names(fs, at, node, operation).await {
            Err(operation) => perform_on_file(fs, at, node, operation).await,
            Ok(answer) => answer,
        },
    }
}

type Answer = Result<Reply, Errno>;

/// Runs operations that create, move or remove entries. Returns any other operation as `Err`.
#[expect(clippy::result_large_err, reason = "most requests take that path, and a box would cost each an allocation")]
async fn perform_on_names<F: Filesystem>(
    fs: &F,
    at: &Context,
    node: NodeId,
    operation: Operation,
) -> Result<Answer, Operation> {
    use Operation as O;
    let created = |(entry, opened)| Reply::Created(entry, opened);
    Ok(match operation {
        O::Symlink { name, target } => fs.symlink(at, node, name, target).await.map(Reply::Entry),
        O::MkNod { name, mode, rdev, umask } => fs.mknod(at, node, name, mode, rdev, umask).await.map(Reply::Entry),
        O::MkDir { name, mode, umask } => fs.mkdir(at, node, name, mode, umask).await.map(Reply::Entry),
        O::Unlink { name } => fs.unlink(at, node, name).await.map(done),
        O::RmDir { name } => fs.rmdir(at, node, name).await.map(done),
        O::Rename { name, new_parent, new_name, flags } => {
            fs.rename(at, node, name, new_parent, new_name, flags).await.map(done)
        }
        O::Link { node: target, name } => fs.link(at, node, target, name).await.map(Reply::Entry),
        O::Create { name, flags, mode, umask, .. } => fs.create(at, node, name, flags, mode, umask).await.map(created),
        O::TmpFile { flags, mode, umask } => fs.tmpfile(at, node, flags, mode, umask).await.map(created),
        operation => return Err(operation),
    })
}

/// Runs operations on files.
async fn perform_on_file<F: Filesystem>(fs: &F, at: &Context, node: NodeId, operation: Operation) -> Answer {
    use Operation as O;
    match operation {
        O::Open { flags, kill_privileges } => fs.open(at, node, flags, kill_privileges).await.map(Reply::Opened),
        O::Read(read) => fs.read(at, node, read).await.map(Reply::Pieces),
        O::Write(write) => fs.write(at, node, write).await.map(Reply::Written),
        O::Flush { handle, lock_owner } => fs.flush(at, node, handle, lock_owner).await.map(done),
        O::Release { handle, flags, flock } => fs.release(at, node, handle, flags, flock).await.map(done),
        O::Fsync { handle, data_only } => fs.fsync(at, node, handle, data_only).await.map(done),
        O::Fallocate { handle, offset, length, mode } => {
            fs.fallocate(at, node, handle, offset, length, mode).await.map(done)
        }
        O::Lseek { handle, offset, whence } => fs.lseek(at, node, handle, offset, whence).await.map(Reply::Offset),
        O::CopyFileRange { mut copy, long_reply } => {
            // Cap the length so that it fits the 32-bit reply. The caller asks again for the rest.
            copy.length = if long_reply { copy.length } else { copy.length.min(1 << 30) };
            let copied = fs.copy_file_range(at, node, copy).await?;
            Ok(if long_reply { Reply::Copied(copied) } else { Reply::Written(copied as u32) })
        }
        O::Ioctl(ioctl) => fs.ioctl(at, node, ioctl).await.map(|(result, output)| Reply::Ioctl(result, output)),
        O::Poll { handle, events, .. } => fs.poll(at, node, handle, events).await.map(Reply::Events),
        _ => Err(Errno::ENOSYS),
    }
}

#[cfg(test)]
#[path = "dispatch_tests.rs"]
mod tests;
