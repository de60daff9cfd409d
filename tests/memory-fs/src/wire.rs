//! Simulates a network hop: a thread that stands in for a server sends data over a loopback TCP connection.

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use tokio::io::AsyncReadExt;

/// A TCP connection, and a channel to the thread that writes to its other end.
struct Link {
    here: tokio::net::TcpStream,
    there: Sender<Bytes>,
}

impl Link {
    fn new() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let here = TcpStream::connect(listener.local_addr()?)?;
        let (mut other, _) = listener.accept()?;
        here.set_nonblocking(true)?;
        let (there, inbox) = channel::<Bytes>();
        // The thread exits when the link is dropped.
        std::thread::spawn(move || inbox.iter().try_for_each(|bytes| other.write_all(&bytes)));
        Ok(Self { here: tokio::net::TcpStream::from_std(here)?, there })
    }

    async fn carry(&mut self, bytes: Bytes) -> io::Result<Vec<u8>> {
        let mut arrived = vec![0; bytes.len()];
        self.there.send(bytes).map_err(io::Error::other)?;
        self.here.read_exact(&mut arrived).await?;
        Ok(arrived)
    }
}

/// A pool of connections, one for each concurrent transfer.
#[derive(Default)]
pub(crate) struct Wire(Mutex<Vec<Link>>);

impl Wire {
    /// Sends `bytes` through a connection and returns the received copy.
    pub async fn carry(&self, bytes: Bytes) -> io::Result<Bytes> {
        let idle = self.0.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut link = idle.map_or_else(Link::new, Ok)?;
        let arrived = link.carry(bytes).await?;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(link);
        Ok(arrived.into())
    }
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
