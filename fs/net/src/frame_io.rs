//! Reads and writes frames on a byte stream.
//!
//! Queued frames go out in one vectored write, without copying their bodies or payloads. Incoming headers and small
//! parts pass through one buffer, and the rest of a large part is read directly into its destination. A payload is
//! received into the process's buffer pool, block-aligned, so a drive can write it without a copy.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use forebay_direct::BufferPool;
use forebay_types::limits;
use forebay_wire::frame::{FrameError, HEADER_BYTES, Header, Kind, Service};
use tokio::io::{AsyncRead, AsyncReadExt, Interest};
use tokio::time::timeout;

use crate::in_place::Landing;
use crate::payload::Payload;
use crate::seal::records::Opener;
use crate::stream::ReadHalf;

/// Maximum number of frames in one write.
pub(crate) const FRAMES_PER_WRITE: usize = 16;
/// Maximum number of buffers in one system call.
pub(crate) const SLICES_PER_WRITE: usize = 64;
/// A connection is closed if the peer accepts no data, or stalls in the middle of a frame, for this long.
pub(crate) const STALL: Duration = Duration::from_secs(30);
/// Size of the read buffer. It is small because whatever it holds of a large part has to be copied.
const BUFFER_BYTES: usize = 16 * 1024;
/// The most that is buffered after a payload that was received in place. It holds the header and checksums of a chunk.
const IN_PLACE_BUFFER_BYTES: usize = 1024;

/// An outgoing frame.
pub(crate) struct Frame {
    header: [u8; HEADER_BYTES],
    body: Bytes,
    payload: Payload,
}

impl Frame {
    /// Builds a frame for a connection of `version`. Fails if the body or payload exceeds its limit.
    pub(crate) fn new(
        version: u16,
        service: Service,
        kind: Kind,
        request_id: u64,
        deadline: Duration,
        body: Vec<u8>,
        payload: impl Into<Payload>,
    ) -> Result<Self, FrameError> {
        let payload = payload.into();
        check(&body, &payload)?;
        let header = Header {
            service,
            kind,
            request_id,
            body_bytes: body.len() as u32,
            payload_bytes: payload.len() as u32,
            deadline_ms: u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX),
        };
        Ok(Self { header: header.encode(version, &body), body: body.into(), payload })
    }

    /// The buffers of its payload.
    pub(crate) fn buffers(&self) -> &[Bytes] {
        self.payload.buffers()
    }

    /// Its non-empty parts, in wire order.
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let payload = self.buffers().iter().map(|buffer| &buffer[..]);
        [&self.header[..], &self.body].into_iter().chain(payload).filter(|part| !part.is_empty())
    }

    /// Total length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }
}

/// Checks a message's body and payload against their size limits.
pub(crate) fn check(body: &[u8], payload: &Payload) -> Result<(), FrameError> {
    let over = |field, len: usize| Err(FrameError::Field { field, value: len as u64 });
    if body.len() > limits::BODY_MAX_BYTES {
        return over("body bytes", body.len());
    }
    if payload.len() > limits::PAYLOAD_MAX_BYTES {
        return over("payload bytes", payload.len());
    }
    Ok(())
}

/// Fills `slices` with the bytes of `frames` from `written` on, as far as they go, and returns the filled ones.
pub(crate) fn unwritten<'a, 's>(
    frames: impl Iterator<Item = &'a Frame>,
    mut written: usize,
    slices: &'s mut [IoSlice<'a>; SLICES_PER_WRITE],
) -> &'s [IoSlice<'a>] {
    let left = frames.flat_map(Frame::parts).filter_map(|part| {
        let skipped = written.min(part.len());
        written -= skipped;
        (skipped < part.len()).then(|| IoSlice::new(&part[skipped..]))
    });
    let used = slices.iter_mut().zip(left).map(|(slice, part)| *slice = part).count();
    &slices[..used]
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The stream failed or ended in the middle of a frame.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The data is not a valid frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
}

/// A header whose body and payload have not been read yet.
pub(crate) struct Pending {
    /// The header.
    pub(crate) header: Header,
    raw: [u8; HEADER_BYTES],
}

/// Reads frames from a stream.
pub(crate) struct FrameReader<R> {
    io: R,
    version: u16,
    /// Present if the stream is in sealed records.
    opener: Option<Opener>,
    buffer: BytesMut,
    /// The most bytes that one read adds to the buffer.
    fill_bytes: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(io: R, version: u16, opener: Option<Opener>) -> Self {
        Self { io, version, opener, buffer: BytesMut::with_capacity(BUFFER_BYTES), fill_bytes: usize::MAX }
    }

    /// Returns the stream, discarding any buffered data.
    pub(crate) fn into_inner(self) -> R {
        self.io
    }

    /// Waits for the next header, with no timeout. Returns `None` if the peer closed between frames.
    pub(crate) async fn header(&mut self) -> Result<Option<Pending>, ReadError> {
        while self.buffer.len() < HEADER_BYTES {
            if self.fill().await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(cut_short().into()) };
            }
        }
        let mut raw = [0; HEADER_BYTES];
        self.buffer.copy_to_slice(&mut raw);
        Ok(Some(Pending { header: Header::decode(self.version, &raw)?, raw }))
    }

    /// Reads the body and the payload that belong to a header.
    pub(crate) async fn parts(&mut self, pending: &Pending) -> Result<(Bytes, Bytes), ReadError> {
        self.fill_bytes = usize::MAX;
        timeout(STALL, async {
            let body = self.take(pending.header.body_bytes as usize).await?;
            // Verify before reading the payload, whose length cannot be trusted until the checksum matches.
            Header::verify(&pending.raw, &body)?;
            let payload = self.take_payload(pending.header.payload_bytes as usize).await?;
            Ok((body, payload))
        })
        .await
        .map_err(|_| stalled_message())?
    }

    async fn take(&mut self, len: usize) -> io::Result<Bytes> {
        if len == 0 {
            return Ok(Bytes::new());
        }
        let mut part = BytesMut::with_capacity(len);
        loop {
            let have = self.buffer.len().min(len - part.len());
            part.extend_from_slice(&self.buffer[..have]);
            self.buffer.advance(have);
            let left = len - part.len();
            if left == 0 {
                return Ok(part.freeze());
            }
            let got = if left > BUFFER_BYTES && self.opener.is_none() {
                self.io.read_buf(&mut (&mut part).limit(left)).await?
            } else {
                self.fill().await?
            };
            if got == 0 {
                return Err(cut_short());
            }
        }
    }

    /// Like [`Self::take`], but into the pool. Bodies stay on the heap because caches keep slices of them for long.
    async fn take_payload(&mut self, len: usize) -> io::Result<Bytes> {
        if len == 0 {
            return Ok(Bytes::new());
        }
        let pool = BufferPool::global();
        let mut payload = pool.take(len);
        while payload.len() < len {
            if !self.buffer.is_empty() {
                let have = self.buffer.len().min(len - payload.len());
                payload.extend_from_slice(&self.buffer[..have]);
                self.buffer.advance(have);
                pool.count_copy(have);
                continue;
            }
            let got = match &mut self.opener {
                Some(opener) => opener.read(&mut self.io, payload.unfilled()).await?,
                None => Some(self.io.read(payload.unfilled()).await?),
            };
            match got {
                Some(0) => return Err(cut_short()),
                Some(got) => payload.advance(got),
                // The record also holds the start of the next frame.
                None => _ = self.fill().await?,
            }
        }
        Ok(payload.freeze())
    }

    /// Reads the available data into the buffer.
    async fn fill(&mut self) -> io::Result<usize> {
        if let Some(opener) = &mut self.opener {
            return opener.append(&mut self.io, &mut self.buffer).await;
        }
        if self.buffer.capacity() - self.buffer.len() < HEADER_BYTES || self.buffer.is_empty() {
            self.buffer.reserve(BUFFER_BYTES - self.buffer.len().min(BUFFER_BYTES));
        }
        self.io.read_buf(&mut (&mut self.buffer).limit(self.fill_bytes)).await
    }
}

impl FrameReader<ReadHalf> {
    /// [`Self::parts`] that puts the payload into `landing` instead of returning it, if the length and the connection allow.
    pub(crate) async fn parts_in_place(
        &mut self,
        pending: &Pending,
        landing: &Landing,
    ) -> Result<(Bytes, Bytes), ReadError> {
        let is_clear = self.opener.is_none() && self.io.plain_socket().is_some();
        if pending.header.payload_bytes as usize != landing.len || !is_clear {
            return self.parts(pending).await;
        }
        self.fill_bytes = IN_PLACE_BUFFER_BYTES;
        timeout(STALL, async {
            let body = self.take(pending.header.body_bytes as usize).await?;
            Header::verify(&pending.raw, &body)?;
            self.land_payload(landing).await?;
            Ok((body, Bytes::new()))
        })
        .await
        .map_err(|_| stalled_message())?
    }

    async fn land_payload(&mut self, landing: &Landing) -> io::Result<()> {
        let mut done = self.buffer.len().min(landing.len);
        landing.copy_in(&self.buffer[..done]);
        self.buffer.advance(done);
        BufferPool::global().count_copy(done);
        while done < landing.len {
            let Some(socket) = self.io.plain_socket() else { break };
            match socket.async_io(Interest::READABLE, move || landing.receive(socket.as_fd(), done)).await {
                Ok(0) | Err(_) => break,
                Ok(got) => done += got,
            }
        }
        landing.is_filled.store(done == landing.len, Ordering::Release);
        // A caller that has left, or whose memory fails, must not end a connection that others use. If the socket has
        // failed, this read fails too.
        self.take_payload(landing.len - done).await.map(drop)
    }
}

fn stalled_message() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the peer stopped in the middle of a message")
}

pub(crate) fn cut_short() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed in the middle of a message")
}

#[cfg(test)]
#[path = "frame_io_tests.rs"]
pub(crate) mod tests;
