//! A byte stream in sealed records, each of which is its length (4, little-endian), its tag (16) and its ciphertext.
//!
//! A buffer of a block or more gets records of its own. It is sealed from where it lies into the buffer that the socket
//! sends, and opened where the receiver wants it, so neither side copies it.

use std::io::{self, ErrorKind, IoSlice, Write};

use bytes::{Buf, BufMut, BytesMut};
use forebay_direct::{BufferPool, PoolBuffer};
use forebay_types::limits::BLOCK_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{Altered, Cipher, RECORD_BYTES, TAG_BYTES};

const LENGTH_BYTES: usize = 4;
const PREFIX_BYTES: usize = LENGTH_BYTES + TAG_BYTES;
/// The most that is read beyond what is needed. It is small, because the start of a large record has to be copied.
const AHEAD_BYTES: usize = 16 << 10;
/// This much is sealed on the stack. A full batch of gets fits.
const SMALL_BYTES: usize = 2048;

/// The sending side.
pub(crate) struct Sealer {
    cipher: Cipher,
    /// Records, and how many of their bytes the socket has taken.
    unsent: Option<(PoolBuffer, usize)>,
}

impl Sealer {
    pub fn new(cipher: Cipher) -> Self {
        Self { cipher, unsent: None }
    }

    pub fn has_unsent(&self) -> bool {
        self.unsent.is_some()
    }

    /// Seals the start of `slices`, and returns its length. Some of it may stay [unsent](Self::has_unsent).
    pub fn write(&mut self, socket: &mut impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(socket)?;
        let (mut parts, mut accepted) = (Vec::new(), 0);
        for part in slices.iter().flat_map(|slice| slice.chunks(RECORD_BYTES)) {
            parts.push(part);
            accepted += part.len();
            // The socket copies the records while they are in the processor's cache.
            if accepted >= RECORD_BYTES / 2 {
                break;
            }
        }
        if (1..=SMALL_BYTES).contains(&accepted) {
            let record = &mut [0; PREFIX_BYTES + SMALL_BYTES][..PREFIX_BYTES + accepted];
            self.seal(&parts, record);
            // After an error, the next call gets it again.
            let rest = &record[socket.write(record).unwrap_or(0)..];
            self.unsent = (!rest.is_empty()).then(|| {
                let mut kept = BufferPool::global().take(rest.len());
                kept.extend_from_slice(rest);
                (kept, 0)
            });
            return Ok(accepted);
        }
        // The pool reuses buffers by their length.
        let capacity = (accepted + parts.len() * PREFIX_BYTES).next_multiple_of(4 * BLOCK_BYTES);
        let mut records = BufferPool::global().take(capacity);
        for run in parts.chunk_by(|one, next| one.len().max(next.len()) < BLOCK_BYTES) {
            let len = self.seal(run, records.unfilled());
            records.advance(len);
        }
        self.unsent = Some((records, 0));
        // What is not sent stays here, and the next call gets the error again.
        let _ = self.flush(socket);
        Ok(accepted)
    }

    /// Puts one record that holds `parts` at the start of `to`, and returns its length.
    fn seal(&mut self, parts: &[&[u8]], to: &mut [u8]) -> usize {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let (prefix, data) = to[..PREFIX_BYTES + len].split_at_mut(PREFIX_BYTES);
        let tag = if let [one] = parts {
            self.cipher.seal(one, data)
        } else {
            let mut rest = &mut *data;
            parts.iter().for_each(|part| rest.put_slice(part));
            self.cipher.seal_in_place(data)
        };
        prefix[..LENGTH_BYTES].copy_from_slice(&(len as u32).to_le_bytes());
        prefix[LENGTH_BYTES..].copy_from_slice(&tag);
        PREFIX_BYTES + len
    }

    pub fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while let Some((records, sent)) = &mut self.unsent
            && *sent < records.len()
        {
            match socket.write(&records.as_ref()[*sent..])? {
                0 => return Err(ErrorKind::WriteZero.into()),
                more => *sent += more,
            }
        }
        self.unsent = None;
        Ok(())
    }
}

/// The receiving side.
pub(crate) struct Opener {
    cipher: Cipher,
    /// What has been read, from the start of a record on.
    raw: BytesMut,
}

fn invalid(altered: Altered) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, altered)
}

impl Opener {
    pub fn new(cipher: Cipher) -> Self {
        Self { cipher, raw: BytesMut::new() }
    }

    /// Appends the next record to `to`, and returns its length, or 0 at the end of the stream. It can be cancelled.
    pub async fn append(&mut self, io: &mut (impl AsyncRead + Unpin), to: &mut BytesMut) -> io::Result<usize> {
        // The connection may now become idle, and should not keep what a large record has needed.
        for buffer in [&mut self.raw, &mut *to] {
            if buffer.is_empty() && buffer.try_reclaim(4 * AHEAD_BYTES) {
                *buffer = BytesMut::new();
            }
        }
        let len = match self.next_len(io, AHEAD_BYTES).await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && self.raw.is_empty() => return Ok(0),
            len => len?,
        };
        self.read_up_to(io, PREFIX_BYTES + len, AHEAD_BYTES).await?;
        let start = to.len();
        to.resize(start + len, 0);
        self.open_buffered(&mut to[start..]).inspect_err(|_| to.truncate(start))?;
        Ok(len)
    }

    /// Opens the next record at the start of `to`, and returns its length. Returns `None` if it is too long for that.
    pub async fn read(&mut self, io: &mut (impl AsyncRead + Unpin), to: &mut [u8]) -> io::Result<Option<usize>> {
        let len = self.next_len(io, if to.len() > AHEAD_BYTES { 0 } else { AHEAD_BYTES }).await?;
        let Some(to) = to.get_mut(..len) else { return Ok(None) };
        let (prefix, start) = self.raw.split_at(PREFIX_BYTES);
        if start.len() >= len {
            self.open_buffered(to)?;
        } else {
            to[..start.len()].copy_from_slice(start);
            BufferPool::global().count_copy(start.len());
            io.read_exact(&mut to[start.len()..]).await?;
            self.cipher.open_in_place(to, &prefix[LENGTH_BYTES..]).map_err(invalid)?;
            self.raw.clear();
        }
        Ok(Some(len))
    }

    fn open_buffered(&mut self, to: &mut [u8]) -> io::Result<()> {
        let (prefix, rest) = self.raw.split_at(PREFIX_BYTES);
        self.cipher.open(&rest[..to.len()], &prefix[LENGTH_BYTES..], to).map_err(invalid)?;
        self.raw.advance(PREFIX_BYTES + to.len());
        Ok(())
    }

    /// The length that the next record claims. Its tag proves it.
    async fn next_len(&mut self, io: &mut (impl AsyncRead + Unpin), ahead: usize) -> io::Result<usize> {
        self.read_up_to(io, PREFIX_BYTES, ahead).await?;
        let len = (&self.raw[..]).get_u32_le() as usize;
        if (1..=RECORD_BYTES).contains(&len) { Ok(len) } else { Err(invalid(Altered)) }
    }

    async fn read_up_to(&mut self, io: &mut (impl AsyncRead + Unpin), len: usize, ahead: usize) -> io::Result<()> {
        while self.raw.len() < len {
            let room = len - self.raw.len() + ahead;
            self.raw.reserve(room);
            if io.read_buf(&mut (&mut self.raw).limit(room)).await? == 0 {
                return Err(crate::frame_io::cut_short());
            }
        }
        Ok(())
    }
}
