//! Carries out a channel's reads and writes, piece by piece.

use std::io;
use std::os::fd::BorrowedFd;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use forebay_channel::entry::{NO_ACCESS_TIME, Operation, Outcome, Request, THEN_CACHED};
use forebay_client::{Author, ClientError, Writer};
use forebay_direct::BufferPool;
use forebay_fuse::abi::{Handle, NodeId, Opcode};
use forebay_net::{Destination, SharedMemory};
use forebay_types::ByteRange;
use futures::FutureExt;

use super::open_files::OpenId;
use super::pieces::{self, Fetched, piece};
use super::{Channel, Refusal};
use crate::fuse::attributes::PRIVILEGE_BITS;
use crate::fuse::convert;
use crate::fuse::write_errors::Call;

/// Timeouts that a request may take while the cluster keeps answering, as for FUSE requests.
const MAX_TIMEOUTS: u32 = 10;
/// Reads of this size are received in place. A smaller one has too little in flight to do without read-ahead.
const IN_PLACE_FROM_BYTES: u32 = 4 << 20;

/// Why a piece was not transferred.
enum Stop {
    Refused(Refusal),
    Failed(ClientError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        Self::Failed(error)
    }
}

fn open_id(request: &Request) -> OpenId {
    (convert::inode(NodeId(request.inode)), Handle(request.handle))
}

impl SharedMemory for Channel {
    fn copy_in(&self, at: usize, bytes: &[u8]) {
        self.endpoint.copy_in(at, bytes);
    }

    fn receive(&self, socket: BorrowedFd<'_>, at: usize, len: usize) -> io::Result<usize> {
        self.endpoint.receive_from(socket, at, len)
    }

    fn words(&self, at: usize, len: usize) -> &[AtomicU64] {
        self.endpoint.words(at, len)
    }
}

impl Channel {
    /// Awaits `work`. Gives up when the cluster has not answered anything for the mount's timeout.
    pub(super) async fn until_deadline<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, cluster) = (pin!(work), self.channels.ops.fs.cluster());
        let Some(timeout) = self.channels.timeout else { return Some(work.await) };
        for _ in 0..MAX_TIMEOUTS {
            let answers = cluster.answers();
            match tokio::time::timeout(timeout, &mut work).await {
                Ok(outcome) => return Some(outcome),
                Err(_) if cluster.answers() == answers => break,
                Err(_) => {}
            }
        }
        None
    }

    pub(super) async fn write(&self, request: Request) -> Outcome {
        let outcome = self.until_deadline(self.write_pieces(request)).await;
        self.noted(Opcode::Write, outcome.unwrap_or(Outcome::Failed(nix::libc::ETIMEDOUT))).await
    }

    /// Tells the application's job if a request has failed.
    pub(super) async fn noted(&self, opcode: Opcode, outcome: Outcome) -> Outcome {
        if let Outcome::Failed(errno) = outcome {
            let errno = forebay_fuse::Errno::from_raw(errno);
            self.channels.traffic.jobs.note_failure((self.pid, self.uid), opcode, errno).await;
        }
        outcome
    }

    async fn write_pieces(&self, request: Request) -> Outcome {
        let mut done = 0;
        while done < request.len {
            let piece = piece(request, done);
            match self.write_piece(piece).await {
                Ok(()) => done += piece.len,
                Err(stop) => match self.outcome("channel write", &request, stop) {
                    Outcome::Refused if done > 0 => break,
                    Outcome::Failed(errno) => {
                        let refusal = forebay_fuse::Errno::from_raw(errno);
                        let (fs, write) =
                            (&self.channels.ops.fs, (open_id(&piece).0, piece.offset + u64::from(piece.len)));
                        self.channels.traffic.jobs.mark_cut(fs, self.uid, write, refusal).await;
                        return Outcome::Failed(errno);
                    }
                    outcome => return outcome,
                },
            }
        }
        self.count(done)
    }

    async fn write_piece(&self, piece: Request) -> Result<(), Stop> {
        let (ops, (ino, handle), len) = (&self.channels.ops, open_id(&piece), piece.len as usize);
        if self.channels.is_sync_mount {
            return Err(Refusal::SyncMount.into());
        }
        let bytes = piece.offset..piece.offset + u64::from(piece.len);
        let _under_way = ops.open_files.begin_write(self.id, (ino, handle), bytes, &ops.writes)?;
        ops.write_errors.check(handle, self.pid, Call::Write)?;
        // Only the kernel knows whether the writer may keep these bits.
        if ops.fs.seen(ino).is_some_and(|attr| attr.mode & PRIVILEGE_BITS != 0) {
            return Err(Refusal::SetId(ino).into());
        }
        // Checksums and parity need bytes that the application cannot change: a stripe may hold other users' files.
        let mut copy = BufferPool::global().take(len);
        self.endpoint.copy_out(piece.buffer as usize, &mut copy.unfilled()[..len]);
        copy.advance(len);
        BufferPool::global().count_copy(len);
        let author = Some(Author::new(self.uid, self.pid));
        let writer = Writer { ino, id: handle.0, unprivileged: self.uid != 0, author };
        let write = pin!(ops.fs.write(writer, piece.offset, copy.freeze()));
        // This is for capabilities. A set-id file that was not refused above has no mode cached in the kernel.
        Ok(ops.change_content((ino, handle), None, ops.on_behalf_of(self.pid, write)).await?)
    }

    /// The caller has taken the first piece from the read budget.
    pub(super) async fn read(self: &Arc<Self>, request: Request) -> Outcome {
        if request.flags & THEN_CACHED != 0 {
            self.channels.note(Refusal::FillsPageCache);
            return Outcome::Refused;
        }
        let size = if request.len > pieces::PIECE_BYTES { self.known_size(request).await } else { None };
        let fetch = |piece: Request| {
            let to = || Destination { memory: self.clone(), at: piece.buffer as usize };
            self.read_piece(piece, (request.len >= IN_PLACE_FROM_BYTES).then(to)).boxed()
        };
        let deliver = |buffer: u32, bytes: &[u8]| self.endpoint.copy_in(buffer as usize, bytes);
        match pieces::read(request, size.unwrap_or(u64::MAX), &self.read_budget, fetch, deliver).await {
            Ok(done) => self.count(done),
            Err(stop) => self.noted(Opcode::Read, self.outcome("channel read", &request, stop)).await,
        }
    }

    async fn known_size(&self, request: Request) -> Option<u64> {
        if request.operation == Operation::Read {
            return self.channels.ops.fs.seen(open_id(&request).0).map(|attr| attr.size);
        }
        let files = self.channels.frozen.get()?;
        Some(files.file(self.uid, NodeId(request.inode)).await.map_or(0, |file| file.size))
    }

    async fn read_piece(&self, piece: Request, to: Option<Destination>) -> Result<Fetched, Stop> {
        match piece.operation {
            Operation::Read => self.read_open(piece, to).await,
            _ => self.read_frozen(piece).await.map(Fetched::Private).map_err(Stop::Refused),
        }
    }

    async fn read_open(&self, piece: Request, to: Option<Destination>) -> Result<Fetched, Stop> {
        let (ops, (ino, handle)) = (&self.channels.ops, open_id(&piece));
        ops.open_files.check_read(self.id, (ino, handle), piece.offset)?;
        ops.check_lock(ino, handle)?;
        let is_access = piece.flags & NO_ACCESS_TIME == 0;
        let range = ByteRange::new(piece.offset, piece.len.into());
        ops.writes.until_done(ino, range.offset..range.end()).await;
        ops.fs.until_merged(ino).await;
        if let Some(to) = to
            && let Some(bytes) = ops.fs.read_in_place(ino, piece.offset, piece.len, to).await?
        {
            if is_access {
                ops.fs.accessed(ino);
            }
            return Ok(Fetched::InPlace(bytes));
        }
        let file = ops.fs.begin_read(ino, handle.0, range, is_access);
        let _prefetched = file.read_ahead().await;
        Ok(Fetched::Private(file.pieces().await?))
    }

    async fn read_frozen(&self, piece: Request) -> Result<Vec<Bytes>, Refusal> {
        let (uid, node) = (self.uid, NodeId(piece.inode));
        let not_frozen = || Refusal::NotFrozen { uid, node: node.0 };
        let files = self.channels.frozen.get().ok_or_else(not_frozen)?;
        if piece.operation == Operation::FetchFrozen {
            let file = files.file(uid, node).await.ok().filter(|file| file.size == u64::from(piece.len));
            if !file.ok_or_else(not_frozen)?.fetch_whole {
                return Err(Refusal::PageCacheIsBetter);
            }
        }
        files.read(uid, node, ByteRange::new(piece.offset, piece.len.into())).await.map_err(|_| not_frozen())
    }

    fn count(&self, bytes: u32) -> Outcome {
        self.channels.traffic.channel_bytes.fetch_add(bytes.into(), Relaxed);
        Outcome::Done(bytes)
    }

    fn outcome(&self, what: &'static str, request: &Request, stop: Stop) -> Outcome {
        match stop {
            Stop::Refused(refusal) => {
                self.channels.note(refusal);
                Outcome::Refused
            }
            Stop::Failed(error) => Outcome::Failed(convert::errno(what, open_id(request).0, &error) as i32),
        }
    }
}
