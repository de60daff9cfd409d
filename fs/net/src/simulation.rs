//! Lets the simulator replace TCP. The types have the names and methods of tokio's, which the packages use directly.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{self, tcp};

use crate::Endpoint;
pub use crate::socket::DEAD_AFTER;

/// Once this is set, all connections of this process use it.
pub static NETWORK: OnceLock<&dyn Network> = OnceLock::new();

/// Once this is set, it gets the local address, the target and the caller of each real connection before its first
/// byte. TLS hides the caller from a test's forwarder.
pub static ON_CONNECT: OnceLock<fn(SocketAddr, &str, &Endpoint)> = OnceLock::new();

/// A simulated network.
pub trait Network: Send + Sync {
    /// Begins a connection. It becomes writable once it is established.
    fn connect(&self, address: SocketAddr) -> Arc<dyn Socket>;

    /// Listens at an address.
    fn listen(&self, address: SocketAddr) -> Box<dyn Listener>;
}

/// A listening socket. Dropping it closes it.
pub trait Listener: Send + Sync {
    /// Returns the next connection and its peer.
    fn poll_accept(&self, task: &mut Context<'_>) -> Poll<(Arc<dyn Socket>, SocketAddr)>;
}

/// One end of a connection. Dropping it closes it.
pub trait Socket: Send + Sync {
    /// Reads what has arrived. With `peek`, the next read gets the same bytes.
    fn poll_read(&self, task: &mut Context<'_>, to: &mut ReadBuf<'_>, peek: bool) -> Poll<io::Result<()>>;

    /// Waits until a write would not block.
    fn poll_writable(&self, task: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Writes without blocking.
    fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Sends a FIN after the bytes that were written.
    fn shutdown(&self);
}

pub(crate) enum TcpListener {
    Real(net::TcpListener),
    Simulated(Box<dyn Listener>, SocketAddr),
}

impl TcpListener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        match NETWORK.get() {
            None => crate::listen(address).await.map(Self::Real),
            Some(network) => Ok(Self::Simulated(network.listen(address), address)),
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(real) => real.local_addr(),
            Self::Simulated(_, address) => Ok(*address),
        }
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Real(real) => real.accept().await.map(|(stream, peer)| (Stream::Real(stream), peer)),
            Self::Simulated(listener, _) => {
                let (socket, peer) = poll_fn(|task| listener.poll_accept(task)).await;
                Ok((Stream::Simulated(Handle { socket, writes: true }), peer))
            }
        }
    }
}

/// Like tokio's write half, a handle that writes sends a FIN when it is dropped.
pub(crate) struct Handle {
    socket: Arc<dyn Socket>,
    writes: bool,
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.writes {
            self.socket.shutdown();
        }
    }
}

/// A connection or one of its halves.
pub(crate) enum Stream<T> {
    Real(T),
    Simulated(Handle),
}

pub(crate) type TcpStream = Stream<net::TcpStream>;
pub(crate) type OwnedReadHalf = Stream<tcp::OwnedReadHalf>;
pub(crate) type OwnedWriteHalf = Stream<tcp::OwnedWriteHalf>;

/// The kernel's socket, which a simulated connection lacks.
pub(crate) fn of_kernel(half: &Stream<impl AsRef<net::TcpStream>>) -> Option<&net::TcpStream> {
    let Stream::Real(half) = half else { return None };
    Some(half.as_ref())
}

impl TcpStream {
    pub async fn connect(address: &str) -> io::Result<Self> {
        let Some(network) = NETWORK.get() else { return net::TcpStream::connect(address).await.map(Self::Real) };
        let socket = network.connect(address.parse().map_err(io::Error::other)?);
        poll_fn(|task| socket.poll_writable(task)).await?;
        Ok(Self::Simulated(Handle { socket, writes: true }))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(real) => real.local_addr(),
            // Only RDMA needs it.
            Self::Simulated(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub async fn peek(&self, to: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Real(real) => real.peek(to).await,
            Self::Simulated(it) => {
                let mut to = ReadBuf::new(to);
                poll_fn(|task| it.socket.poll_read(task, &mut to, true)).await?;
                Ok(to.filled().len())
            }
        }
    }

    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        match self {
            Self::Real(real) => {
                let (read, write) = real.into_split();
                (Stream::Real(read), Stream::Real(write))
            }
            Self::Simulated(it) => {
                (Stream::Simulated(Handle { socket: it.socket.clone(), writes: false }), Stream::Simulated(it))
            }
        }
    }
}

impl OwnedWriteHalf {
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Real(real) => real.try_write(bytes),
            Self::Simulated(it) => it.socket.try_write(&[IoSlice::new(bytes)]),
        }
    }

    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Real(real) => real.try_write_vectored(slices),
            Self::Simulated(it) => it.socket.try_write(slices),
        }
    }

    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Real(real) => real.writable().await,
            Self::Simulated(it) => poll_fn(|task| it.socket.poll_writable(task)).await,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Stream<T> {
    fn poll_read(self: Pin<&mut Self>, task: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(real) => Pin::new(real).poll_read(task, to),
            Self::Simulated(it) => it.socket.poll_read(task, to, false),
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Stream<T> {
    fn poll_write(self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(real) => Pin::new(real).poll_write(task, bytes),
            simulated => Pin::new(simulated).poll_write_vectored(task, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Real(real) => Pin::new(real).poll_write_vectored(task, slices),
            Self::Simulated(it) => {
                Poll::Ready(ready!(it.socket.poll_writable(task)).and_then(|()| it.socket.try_write(slices)))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Real(real) => Pin::new(real).poll_shutdown(task),
            Self::Simulated(it) => {
                it.socket.shutdown();
                Poll::Ready(Ok(()))
            }
        }
    }
}
