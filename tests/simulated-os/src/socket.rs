//! A socket's buffers. A process uses one side of them, and the network's thread moves the other through turmoil, whose
//! sockets belong to one thread.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use forebay_net::simulation::Socket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil_net::shim::tokio::net::TcpStream;

use crate::lock;

/// The size of each buffer, here and in turmoil. It reopens a closed window only for a read of most of its buffer.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(crate) struct Buffers {
    incoming: BytesMut,
    outgoing: BytesMut,
    is_established: bool,
    has_received_fin: bool,
    is_shut_down: bool,
    is_closed: bool,
    error: Option<ErrorKind>,
    reader: Option<Waker>,
    writers: Vec<Waker>,
    network: Option<Waker>,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Buffers {
    pub fn close(&mut self) {
        self.is_closed = true;
        wake(&mut self.network);
    }

    pub fn fail(&mut self, error: &io::Error) {
        self.error = Some(error.kind());
        self.writers.drain(..).chain(self.reader.take()).for_each(Waker::wake);
    }

    /// Moves bytes in both directions. It is ready when the process has closed the socket and all is sent.
    pub fn poll_transfer(&mut self, task: &mut Context<'_>, stream: &mut TcpStream) -> Poll<io::Result<()>> {
        thread_local!(static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER_BYTES]));
        let mut stream = Pin::new(stream);
        (self.is_established, self.network) = (true, Some(task.waker().clone()));
        while !self.outgoing.is_empty()
            && let Poll::Ready(sent) = stream.as_mut().poll_write(task, &self.outgoing)?
        {
            self.outgoing.advance(sent);
        }
        self.writers.drain(..).for_each(Waker::wake);
        if self.outgoing.is_empty() && self.is_closed {
            return Poll::Ready(Ok(()));
        }
        if self.outgoing.is_empty() && self.is_shut_down {
            std::task::ready!(stream.as_mut().poll_shutdown(task))?;
        }
        SCRATCH.with_borrow_mut(|scratch| {
            while !self.has_received_fin && self.incoming.len() < BUFFER_BYTES {
                let mut received = ReadBuf::new(scratch);
                std::task::ready!(stream.as_mut().poll_read(task, &mut received))?;
                self.has_received_fin = received.filled().is_empty();
                self.incoming.extend_from_slice(received.filled());
                wake(&mut self.reader);
            }
            Poll::Pending
        })
    }
}

/// A process's side of a socket.
pub(crate) struct Descriptor(pub Arc<Mutex<Buffers>>);

impl Socket for Descriptor {
    fn poll_read(&self, task: &mut Context<'_>, to: &mut ReadBuf<'_>, peek: bool) -> Poll<io::Result<()>> {
        let mut it = lock(&self.0);
        if it.incoming.is_empty() && !it.has_received_fin {
            it.reader = Some(task.waker().clone());
            return it.error.map_or(Poll::Pending, |error| Poll::Ready(Err(error.into())));
        }
        if it.incoming.len() >= BUFFER_BYTES {
            wake(&mut it.network);
        }
        let len = it.incoming.len().min(to.remaining());
        to.put_slice(&it.incoming[..len]);
        it.incoming.advance(if peek { 0 } else { len });
        Poll::Ready(Ok(()))
    }

    fn poll_writable(&self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut it = lock(&self.0);
        match it.error {
            Some(error) => Poll::Ready(Err(error.into())),
            None if it.is_established && it.outgoing.len() < BUFFER_BYTES => Poll::Ready(Ok(())),
            None => {
                it.writers.push(task.waker().clone());
                Poll::Pending
            }
        }
    }

    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut it = lock(&self.0);
        let before = it.outgoing.len();
        match it.error {
            Some(error) => return Err(error.into()),
            None if it.is_shut_down => return Err(ErrorKind::BrokenPipe.into()),
            None if before == BUFFER_BYTES => return Err(ErrorKind::WouldBlock.into()),
            None => {}
        }
        for slice in slices {
            let len = slice.len().min(BUFFER_BYTES - it.outgoing.len());
            it.outgoing.extend_from_slice(&slice[..len]);
        }
        wake(&mut it.network);
        Ok(it.outgoing.len() - before)
    }

    fn shutdown(&self) {
        let mut it = lock(&self.0);
        it.is_shut_down = true;
        wake(&mut it.network);
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        lock(&self.0).close();
    }
}
