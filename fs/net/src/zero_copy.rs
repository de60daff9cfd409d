//! Sends large payloads of a clear connection with `MSG_ZEROCOPY`, so that the adapter reads them where they lie.
//!
//! The kernel numbers such sends, and reports on the socket's error queue when it no longer needs their memory. Until
//! then a buffer must not be reused, or another user's bytes would leave in its place. So the first send starts a task
//! that keeps the buffers and the socket until all are reported, also after a timeout or a close. That ends soon, because
//! the kernel gives up on a peer that accepts nothing for [`DEAD_AFTER`](crate::socket::DEAD_AFTER).
//!
//! Over loopback and some adapters the kernel copies after all, which costs more than a plain send. A connection stops
//! at the first such report. Sealed connections do without: their records are in the processor's cache when the socket
//! copies them, and a model saved only 0.03 s/GiB.

use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt};
use nix::{libc, setsockopt_impl, sockopt_impl};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::socket::{OwnedWriteHalf, of_kernel};

/// A shorter buffer costs less to copy than to pin and report.
const FROM_BYTES: usize = 64 << 10;
/// From `linux/errqueue.h`.
const SO_EE_ORIGIN_ZEROCOPY: u8 = 5;
const SO_EE_CODE_ZEROCOPY_COPIED: u8 = 1;

sockopt_impl!(ZeroCopyOption, SetOnly, libc::SOL_SOCKET, libc::SO_ZEROCOPY, bool);

static UNCOPIED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The bytes that the kernel has sent for this process without copying them.
pub fn zero_copy_bytes() -> u64 {
    UNCOPIED_BYTES.load(Relaxed)
}

/// A send whose memory the kernel may still read.
struct Loan {
    number: u32,
    bytes: usize,
    _buffers: Vec<Bytes>,
}

#[derive(Default)]
struct Loans {
    open: Vec<Loan>,
    next_number: u32,
    /// Whether the task that collects the reports has been started.
    has_begun: bool,
    /// No further buffer is lent.
    is_stopped: bool,
}

impl Loans {
    /// Calls `send` with the flags to use, and keeps `buffers` if the kernel has borrowed from them.
    fn lend(&mut self, buffers: Vec<Bytes>, send: impl Fn(libc::c_int) -> io::Result<usize>) -> io::Result<usize> {
        if self.is_stopped {
            return send(0);
        }
        match send(libc::MSG_ZEROCOPY) {
            // The limit on locked memory or on the socket's reports is reached, for now.
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => send(0),
            Ok(bytes @ 1..) => {
                self.open.push(Loan { number: self.next_number, bytes, _buffers: buffers });
                self.next_number = self.next_number.wrapping_add(1);
                Ok(bytes)
            }
            nothing_sent => nothing_sent,
        }
    }

    /// Frees the buffers of the sends from `first` to `last`. Reports can arrive in any order.
    fn end(&mut self, first: u32, last: u32, was_copied: bool) {
        let ended = self.open.extract_if(.., |loan| loan.number.wrapping_sub(first) <= last.wrapping_sub(first));
        let bytes: usize = ended.map(|loan| loan.bytes).sum();
        if was_copied {
            self.is_stopped = true;
        } else {
            UNCOPIED_BYTES.fetch_add(bytes as u64, Relaxed);
        }
    }
}

impl Drop for Loans {
    fn drop(&mut self) {
        // The runtime has ended before the reports came, and the kernel may still send these.
        self.open.drain(..).for_each(std::mem::forget);
    }
}

struct Shared {
    socket: Arc<OwnedWriteHalf>,
    loans: Mutex<Loans>,
    dropped: Notify,
}

impl Shared {
    fn loans(&self) -> MutexGuard<'_, Loans> {
        self.loans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn socket(&self) -> &TcpStream {
        of_kernel(&*self.socket).expect("checked at the start")
    }

    /// Reads one message of the error queue.
    fn read_report(&self) -> io::Result<()> {
        let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6);
        let message = recvmsg::<()>(self.socket().as_raw_fd(), &mut [], Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
        for part in message.cmsgs()? {
            if let ControlMessageOwned::Ipv4RecvErr(report, _) | ControlMessageOwned::Ipv6RecvErr(report, _) = part
                && report.ee_origin == SO_EE_ORIGIN_ZEROCOPY
            {
                self.loans().end(report.ee_info, report.ee_data, report.ee_code & SO_EE_CODE_ZEROCOPY_COPIED != 0);
            }
        }
        Ok(())
    }

    async fn collect_reports(self: Arc<Self>) {
        let is_done = |loans: MutexGuard<'_, Loans>| loans.is_stopped && loans.open.is_empty();
        while !is_done(self.loans()) {
            tokio::select! {
                biased;
                () = self.dropped.notified() => {}
                read = self.socket().async_io(Interest::ERROR, || self.read_report()) => if let Err(error) = read {
                    tracing::debug!(%error, "cannot learn which buffers the kernel has sent; they stay in use");
                    self.loans().is_stopped = true;
                    return;
                },
            }
        }
    }
}

/// Writes to a clear connection. Dropping it sends the peer a FIN.
pub(crate) struct ZeroCopy(Arc<Shared>);

impl ZeroCopy {
    /// `None` if the socket does not offer it.
    pub fn new(socket: Arc<OwnedWriteHalf>) -> Option<Self> {
        setsockopt(of_kernel(&*socket)?, ZeroCopyOption, &true).ok()?;
        Some(Self(Arc::new(Shared { socket, loans: Mutex::default(), dropped: Notify::new() })))
    }

    /// Writes as much as the socket accepts. It lends the large slices that lie in `owners`, and copies the others.
    pub fn try_write<'a>(
        &self,
        slices: &[IoSlice<'_>],
        owners: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> io::Result<usize> {
        let socket = self.0.socket();
        let owner = |slice: &IoSlice<'_>| {
            let holds = |owner: &&Bytes| {
                owner.as_ptr() <= slice.as_ptr() && slice.as_ptr_range().end <= owner.as_ptr_range().end
            };
            (slice.len() >= FROM_BYTES).then(|| owners.clone().find(holds))?
        };
        if slices.iter().all(|slice| owner(slice).is_none()) || self.0.loans().is_stopped {
            return socket.try_write_vectored(slices);
        }
        let mut written = 0;
        for run in slices.chunk_by(|one, next| owner(one).is_some() == owner(next).is_some()) {
            let buffers = Vec::from_iter(run.iter().filter_map(owner).cloned());
            let send = |flags| {
                let send = || SockRef::from(socket).send_vectored_with_flags(run, flags | libc::MSG_NOSIGNAL);
                socket.try_io(Interest::WRITABLE, send)
            };
            let sent = if buffers.is_empty() { send(0) } else { self.lend(buffers, send) };
            // After some bytes, the next call gets the error again.
            let sent = if written == 0 { sent? } else { sent.unwrap_or(0) };
            written += sent;
            if sent < run.iter().map(|slice| slice.len()).sum() {
                break;
            }
        }
        Ok(written)
    }

    fn lend(&self, buffers: Vec<Bytes>, send: impl Fn(libc::c_int) -> io::Result<usize>) -> io::Result<usize> {
        if !std::mem::replace(&mut self.0.loans().has_begun, true) {
            tokio::spawn(self.0.clone().collect_reports());
        }
        // The lock keeps a report from overtaking its loan.
        self.0.loans().lend(buffers, send)
    }

    /// Waits until the socket may accept more.
    pub async fn writable(&self) -> io::Result<()> {
        if !self.0.loans().has_begun {
            return self.0.socket().writable().await;
        }
        // Tokio takes a report for the end of the connection, and from then on never waits on that descriptor.
        TcpStream::from_std(self.0.socket().as_fd().try_clone_to_owned()?.into())?.writable().await
    }
}

impl Drop for ZeroCopy {
    fn drop(&mut self) {
        self.0.loans().is_stopped = true;
        self.0.dropped.notify_one();
        // This fails if the connection has ended already.
        let _ = SockRef::from(self.0.socket()).shutdown(Shutdown::Write);
    }
}

#[cfg(test)]
#[path = "zero_copy_tests.rs"]
mod tests;
