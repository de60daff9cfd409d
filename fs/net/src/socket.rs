//! TCP sockets, their options and their shutdown.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt;
#[cfg(not(feature = "simulation"))]
pub(crate) use tokio::net::{TcpListener, TcpStream, tcp::OwnedReadHalf, tcp::OwnedWriteHalf};

#[cfg(feature = "simulation")]
pub(crate) use crate::simulation::{OwnedReadHalf, OwnedWriteHalf, TcpListener, TcpStream, of_kernel};

/// A peer that acknowledges nothing for this long is considered dead.
pub const DEAD_AFTER: Duration = Duration::from_secs(15);
/// Idle time before the first keepalive probe.
const PROBE_AFTER: Duration = Duration::from_secs(5);
/// Interval between keepalive probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Listens with the longest queue that `net.core.somaxconn` allows. Tokio's holds 128, and the nodes of a job connect at
/// the same moment.
pub async fn listen(address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    SockRef::from(&listener).listen(i32::MAX)?;
    Ok(listener)
}

/// [`listen`] on the network that this build uses.
pub(crate) async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    #[cfg(feature = "simulation")]
    let listener = TcpListener::bind(address).await;
    #[cfg(not(feature = "simulation"))]
    let listener = listen(address).await;
    listener
}

/// Disables Nagle's algorithm, and enables keepalives and a timeout to detect a peer that vanishes silently.
pub(crate) fn configure(stream: &TcpStream, dead_after: Duration) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    let TcpStream::Real(stream) = stream else { return Ok(()) };
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_INTERVAL).with_retries(2))?;
    socket.set_tcp_user_timeout(Some(dead_after))
}

/// The kernel's socket, which a simulated connection lacks.
#[cfg(not(feature = "simulation"))]
pub(crate) fn of_kernel(half: &impl AsRef<TcpStream>) -> Option<&TcpStream> {
    Some(half.as_ref())
}

/// Discards input until the peer closes, for at most `limit`. Closing a socket with unread data resets the connection,
/// and the peer would lose the last data sent to it.
pub(crate) async fn drain<R: tokio::io::AsyncRead + Unpin>(mut from: R, limit: Duration) {
    let mut sink = [0; 4096];
    // The connection is closing however the read ends, so there is no error to report.
    let _ = tokio::time::timeout(limit, async { while matches!(from.read(&mut sink).await, Ok(n) if n > 0) {} }).await;
}
