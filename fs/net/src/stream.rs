//! The two halves of a connection, under TLS, sealed or clear.
//!
//! Under TLS both halves share one session, behind a lock that is never held while waiting. A write needs only a shared
//! reference, so that a caller can send its frame without waking the connection's task.

use std::io::{self, BufRead, ErrorKind, IoSlice, Write};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio_rustls::rustls::Connection;

use crate::frame_io::FrameReader;
use crate::seal::Ciphers;
use crate::seal::records::{Opener, Sealer};
use crate::socket::{OwnedReadHalf, OwnedWriteHalf, TcpStream};
use crate::zero_copy::ZeroCopy;

/// The most ciphertext that one system call reads, and that waits to be written.
const BUFFER_BYTES: usize = 128 << 10;

type Session = Arc<Mutex<Connection>>;

fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How the frames of a connection travel.
pub(crate) enum Protection {
    Tls(Box<Connection>),
    Sealed(Box<Ciphers>),
    Clear,
}

/// Splits a connection whose handshake has ended.
pub(crate) fn split(stream: TcpStream, protection: Protection) -> (ReadHalf, WriteHalf) {
    let (session, opener, sealer) = match protection {
        Protection::Tls(mut session) => {
            session.set_buffer_limit(Some(BUFFER_BYTES));
            (Some(Arc::new(Mutex::new(*session))), None, None)
        }
        Protection::Sealed(ciphers) => {
            let Ciphers { sending, receiving } = *ciphers;
            (None, Some(Opener::new(receiving)), Some(Mutex::new(Sealer::new(sending))))
        }
        Protection::Clear => (None, None, None),
    };
    let (read, write) = stream.into_split();
    let read = ReadHalf { socket: read, session: session.clone(), opener, ciphertext: Vec::new(), decrypted_bytes: 0 };
    let socket = Arc::new(write);
    let zero_copy = if session.is_none() && sealer.is_none() { ZeroCopy::new(socket.clone()) } else { None };
    (read, WriteHalf { socket, session, sealer, has_records: AtomicBool::new(false), zero_copy })
}

/// The half that reads.
pub(crate) struct ReadHalf {
    socket: OwnedReadHalf,
    session: Option<Session>,
    /// It moves to the frames' reader, which knows where each record belongs. Reading this half yields the records.
    opener: Option<Opener>,
    /// It has no memory while the connection is idle.
    ciphertext: Vec<u8>,
    decrypted_bytes: usize,
}

impl ReadHalf {
    pub fn into_frames(mut self, version: u16) -> FrameReader<Self> {
        let opener = self.opener.take();
        FrameReader::new(self, version, opener)
    }

    /// The socket, unless it is under TLS.
    pub fn plain_socket(&self) -> Option<&tokio::net::TcpStream> {
        crate::socket::of_kernel(&self.socket).filter(|_| self.session.is_none())
    }
}

/// Fills `to` as far as `ciphertext` goes, and advances that. Returns whether the peer has ended the session.
fn decrypt(session: &mut Connection, ciphertext: &mut &[u8], to: &mut ReadBuf<'_>) -> io::Result<bool> {
    while to.remaining() > 0 {
        let mut reader = session.reader();
        match reader.fill_buf() {
            Ok([]) => return Ok(true),
            Ok(plaintext) => {
                let len = plaintext.len().min(to.remaining());
                to.put_slice(&plaintext[..len]);
                reader.consume(len);
            }
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if ciphertext.is_empty() => break,
            Err(_) => {
                session.read_tls(ciphertext)?;
                session.process_new_packets().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            }
        }
    }
    Ok(false)
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, task: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, session, ciphertext, decrypted_bytes, .. } = self.get_mut();
        let Some(session) = session else { return Pin::new(socket).poll_read(task, to) };
        loop {
            let (room, mut rest) = (to.remaining(), &ciphertext[*decrypted_bytes..]);
            let has_ended = decrypt(&mut lock(session), &mut rest, to)?;
            *decrypted_bytes = ciphertext.len() - rest.len();
            if has_ended || room == 0 || to.remaining() < room {
                return Poll::Ready(Ok(()));
            }
            *decrypted_bytes = 0;
            ciphertext.clear();
            ciphertext.reserve_exact(BUFFER_BYTES);
            let read = pin!(socket.read_buf(ciphertext)).poll(task);
            if read.is_pending() {
                *ciphertext = Vec::new();
            }
            // Frames have lengths, so the reader notices an end that TLS has not announced.
            if ready!(read)? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// The half that writes. Dropping it sends the peer a FIN.
pub(crate) struct WriteHalf {
    socket: Arc<OwnedWriteHalf>,
    session: Option<Session>,
    sealer: Option<Mutex<Sealer>>,
    /// Whether the sealer has unsent records. The send queue orders the writers.
    has_records: AtomicBool,
    zero_copy: Option<ZeroCopy>,
}

/// A socket that fails instead of blocking.
struct NonBlocking<'a>(&'a OwnedWriteHalf);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WriteHalf {
    fn with_sealer<T>(&self, work: impl FnOnce(&mut Sealer, &mut NonBlocking<'_>) -> T) -> Option<T> {
        let mut sealer = lock(self.sealer.as_ref()?);
        let result = work(&mut sealer, &mut NonBlocking(&self.socket));
        self.has_records.store(sealer.has_unsent(), Relaxed);
        Some(result)
    }

    fn send(&self, session: &mut Connection) -> io::Result<()> {
        while session.wants_write() {
            if session.write_tls(&mut NonBlocking(&self.socket))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Accepts as many bytes as it can without blocking. If they are encrypted, some may stay [unsent](Self::has_unsent).
    /// It may keep the `owners` of slices instead of copying those.
    pub fn try_write<'a>(
        &self,
        slices: &[IoSlice<'_>],
        owners: impl Iterator<Item = &'a Bytes> + Clone,
    ) -> io::Result<usize> {
        if let Some(zero_copy) = &self.zero_copy {
            return zero_copy.try_write(slices, owners);
        }
        if let Some(written) = self.with_sealer(|sealer, socket| sealer.write(socket, slices)) {
            return written;
        }
        let Some(session) = &self.session else { return self.socket.try_write_vectored(slices) };
        let mut session = lock(session);
        self.send(&mut session)?;
        let accepted = session.writer().write_vectored(slices)?;
        // What is not sent stays in the session, and the next call gets the error again.
        let _ = self.send(&mut session);
        Ok(accepted)
    }

    /// Whether accepted bytes are waiting for [`Self::try_flush`].
    pub fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(|session| lock(session).wants_write()) || self.has_records.load(Relaxed)
    }

    /// Sends the accepted bytes, without blocking.
    pub fn try_flush(&self) -> io::Result<()> {
        self.with_sealer(|sealer, socket| sealer.flush(socket)).transpose()?;
        self.session.as_ref().map_or(Ok(()), |session| self.send(&mut lock(session)))
    }

    /// Waits until the socket may accept more.
    pub async fn writable(&self) -> io::Result<()> {
        match &self.zero_copy {
            Some(zero_copy) => zero_copy.writable().await,
            None => self.socket.writable().await,
        }
    }
}
