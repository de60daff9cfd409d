//! The least work that a 4+2 code over TCP needs for file data: parity, checksums at both ends of a write and at the
//! reader, `O_DIRECT` and flushes. It has no stored metadata, leases, hedging, encryption or failures.
//!
//! All files lie in one log of stripes, so they are written one after the other, sequentially and in whole blocks. A
//! host is a thread with one drive file and one connection, which carries one batch of requests at a time.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use forebay_direct::BufferPool;
use forebay_erasure::ReedSolomonCodec;
use forebay_erasure::crc::{block_crcs, combine, verify};
use forebay_types::Geometry;
use forebay_types::limits::BLOCK_BYTES;
use nix::errno::Errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

use crate::Answer;

const GEOMETRY: Geometry = Geometry { data: 4, parity: 2 };
const CHUNK_BYTES: usize = 256 << 10;
const STRIPE_BYTES: usize = 4 * CHUNK_BYTES;
/// The most requests in a batch, the most puts in flight, and the depth of random reads.
const BATCH: usize = 32;
const PUTS_IN_FLIGHT: usize = 96;
const DEPTH: usize = 32;
/// A request's offset, length and checksum. Only a put has a checksum, and the length 0 ends a batch.
const HEAD_BYTES: usize = 17;

struct Request {
    offset: usize,
    bytes: usize,
    put: Option<(Bytes, u32)>,
    reply: oneshot::Sender<Bytes>,
}

#[derive(Default)]
struct Log {
    /// Where each inode's data starts.
    starts: HashMap<u64, usize>,
    /// Of each block that has been sent.
    crcs: Vec<u32>,
    open_stripe: BytesMut,
    puts: VecDeque<oneshot::Receiver<Bytes>>,
}

/// The client, with its six hosts.
pub struct Floor {
    hosts: Vec<mpsc::UnboundedSender<Request>>,
    codec: ReedSolomonCodec,
    log: Mutex<Log>,
}

impl Floor {
    /// Setting this attribute of a file makes that many [random reads](Self::read_at_random), which FUSE does not carry.
    pub const RANDOM_READS: &str = "user.random_reads";

    /// Starts the hosts, with their drives in `dir`. Needs a tokio runtime.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let start_host = |number: usize| {
            let (here, there) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
            here.set_nodelay(true).and(there.set_nodelay(true)).and(here.set_nonblocking(true))?;
            let mut drive = File::options();
            drive.read(true).write(true).create(true).truncate(true).custom_flags(nix::libc::O_DIRECT);
            let (drive, (host, requests)) =
                (drive.open(dir.join(format!("floor{number}")))?, mpsc::unbounded_channel());
            // After an error, either side drops its end, which fails the requests.
            std::thread::spawn(move || serve(&there, &drive));
            tokio::spawn(send_batches(tokio::net::TcpStream::from_std(here)?, requests));
            Ok(host)
        };
        let hosts = (0..GEOMETRY.width()).map(start_host).collect::<io::Result<_>>()?;
        Ok(Self { hosts, codec: ReedSolomonCodec::new(), log: Mutex::default() })
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request for chunk `index` of the stripe that holds the log's byte `at`.
    fn send(&self, (at, index): (usize, usize), bytes: usize, put: Option<(Bytes, u32)>) -> oneshot::Receiver<Bytes> {
        let (stripe, (reply, replied)) = (at / STRIPE_BYTES, oneshot::channel());
        let request = Request { offset: stripe * CHUNK_BYTES + at % CHUNK_BYTES, bytes, put, reply };
        let _ = self.hosts[(stripe + index) % self.hosts.len()].send(request);
        replied
    }

    fn put_stripe(&self, log: &mut Log, stripe: &Bytes) -> Answer<()> {
        let at = log.crcs.len() * BLOCK_BYTES;
        let data = Vec::from_iter(stripe.chunks(CHUNK_BYTES).map(|chunk| vec![stripe.slice_ref(chunk)]));
        let mut parity = [CHUNK_BYTES; 2].map(|bytes| BufferPool::global().take_for_overwrite(bytes));
        let mut buffers: [&mut [u8]; 2] = parity.each_mut().map(AsMut::as_mut);
        let crcs = self.codec.encode_into(GEOMETRY, (&data, None), &mut buffers).map_err(|_| Errno::EIO)?;
        let chunks = data.iter().flatten().cloned().chain(parity.map(Bytes::from_owner));
        for (index, (chunk, crcs)) in chunks.zip(crcs).enumerate() {
            log.puts.push_back(self.send((at, index), CHUNK_BYTES, Some((chunk, combine(&crcs)))));
            if index < data.len() {
                log.crcs.extend(crcs);
            }
        }
        Ok(())
    }

    async fn until_puts_at_most(&self, count: usize) -> Answer<()> {
        let oldest = || Some(self.log()).filter(|log| log.puts.len() > count)?.puts.pop_front();
        while let Some(put) = oldest() {
            put.await.map_err(|_| Errno::EIO)?;
        }
        Ok(())
    }

    pub(crate) async fn write(&self, ino: u64, offset: u64, data: &Bytes) -> Answer<()> {
        {
            let mut log = self.log();
            let end = log.crcs.len() * BLOCK_BYTES + log.open_stripe.len();
            if *log.starts.entry(ino).or_insert(end) + offset as usize != end {
                return Err(Errno::EOPNOTSUPP);
            }
            if log.open_stripe.is_empty() && data.len() == STRIPE_BYTES {
                self.put_stripe(&mut log, data)?;
            } else {
                log.open_stripe.extend_from_slice(data);
            }
            while log.open_stripe.len() >= STRIPE_BYTES {
                let stripe = log.open_stripe.split_to(STRIPE_BYTES).freeze();
                self.put_stripe(&mut log, &stripe)?;
            }
        }
        self.until_puts_at_most(PUTS_IN_FLIGHT).await
    }

    pub(crate) async fn sync(&self) -> Answer<()> {
        let mut rest = self.log().open_stripe.split();
        if !rest.is_empty() {
            rest.resize(STRIPE_BYTES, 0);
            self.put_stripe(&mut self.log(), &rest.freeze())?;
        }
        self.until_puts_at_most(0).await
    }

    /// Starts to read whole blocks that have been synced.
    fn get(&self, ino: u64, offset: u64, bytes: u64) -> Answer<Vec<(usize, oneshot::Receiver<Bytes>)>> {
        let mut at = *self.log().starts.get(&ino).ok_or(Errno::EIO)? + offset as usize;
        let (end, mut gets) = (at + bytes as usize, Vec::new());
        while at < end {
            let bytes = (CHUNK_BYTES - at % CHUNK_BYTES).min(end - at);
            gets.push((at, self.send((at, at % STRIPE_BYTES / CHUNK_BYTES), bytes, None)));
            at += bytes;
        }
        Ok(gets)
    }

    async fn receive(&self, gets: Vec<(usize, oneshot::Receiver<Bytes>)>) -> Answer<Vec<Bytes>> {
        let mut pieces = Vec::new();
        for (at, get) in gets {
            let piece = get.await.map_err(|_| Errno::EIO)?;
            let blocks = at / BLOCK_BYTES..(at + piece.len()) / BLOCK_BYTES;
            verify(&piece, self.log().crcs.get(blocks).ok_or(Errno::EIO)?).map_err(|_| Errno::EIO)?;
            pieces.push(piece);
        }
        Ok(pieces)
    }

    pub(crate) async fn read(&self, ino: u64, offset: u64, bytes: u64) -> Answer<Vec<Bytes>> {
        self.receive(self.get(ino, offset, bytes)?).await
    }

    /// Reads `count` scattered blocks of a file of this size, 32 at a time.
    pub(crate) async fn read_at_random(&self, ino: u64, size: u64, count: u64) -> Answer<()> {
        let block_bytes = BLOCK_BYTES as u64;
        let offset = |n: u64| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % (size / block_bytes).max(1) * block_bytes;
        for first in (0..count).step_by(DEPTH) {
            let mut gets = Vec::new();
            for n in (first..count).take(DEPTH) {
                gets.extend(self.get(ino, offset(n), block_bytes)?);
            }
            self.receive(gets).await?;
        }
        Ok(())
    }
}

/// The client's end of a connection. A batch's reply is the data of its gets, and one more byte.
async fn send_batches(
    mut socket: tokio::net::TcpStream,
    mut requests: mpsc::UnboundedReceiver<Request>,
) -> io::Result<()> {
    let (mut batch, mut heads) = (Vec::new(), BytesMut::new());
    let reply_bytes = |request: &Request| if request.put.is_some() { 0 } else { request.bytes };
    while requests.recv_many(&mut batch, BATCH).await > 0 {
        for request in &batch {
            heads.put_u64(request.offset as u64);
            heads.put_u32(request.bytes as u32);
            heads.put_u8(request.put.is_some().into());
            heads.put_u32(request.put.as_ref().map_or(0, |(_, crc)| *crc));
            if let Some((chunk, _)) = &request.put {
                socket.write_all_buf(&mut Buf::chain(heads.split(), chunk.clone())).await?;
            }
        }
        heads.put_bytes(0, HEAD_BYTES);
        socket.write_all_buf(&mut heads).await?;
        let expected = batch.iter().map(reply_bytes).sum::<usize>() + 1;
        let mut reply = BufferPool::global().take_for_overwrite(expected);
        socket.read_exact(reply.as_mut()).await?;
        let mut reply = Bytes::from_owner(reply);
        for request in batch.drain(..) {
            let data = reply.split_to(reply_bytes(&request));
            let _ = request.reply.send(data);
        }
    }
    Ok(())
}

/// A host. It flushes once for each batch that has a put.
fn serve(mut socket: &TcpStream, drive: &File) -> io::Result<()> {
    let mut memory = vec![0; BATCH * CHUNK_BYTES + BLOCK_BYTES];
    let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);
    let (buffer, mut input) = (&mut memory[aligned..], BufReader::with_capacity(BLOCK_BYTES, socket));
    let (mut filled, mut has_written) = (0, false);
    loop {
        let mut head = [0; HEAD_BYTES];
        input.read_exact(&mut head)?;
        let mut head = &head[..];
        let (offset, bytes, is_put, crc) =
            (head.get_u64(), head.get_u32() as usize, head.get_u8() == 1, head.get_u32());
        let data = &mut buffer[filled..filled + bytes];
        if bytes == 0 {
            if std::mem::take(&mut has_written) {
                drive.sync_data()?;
            }
            socket.write_all(&buffer[..=std::mem::take(&mut filled)])?;
        } else if is_put {
            input.read_exact(data)?;
            if combine(&block_crcs(data)) != crc {
                return Err(io::ErrorKind::InvalidData.into());
            }
            drive.write_all_at(data, offset)?;
            has_written = true;
        } else {
            drive.read_exact_at(data, offset)?;
            filled += bytes;
        }
    }
}

#[cfg(test)]
#[path = "floor_tests.rs"]
mod tests;
