//! Reads of either mount that are sent to the daemon as they are: those with `O_DIRECT`, and large ones of data that the
//! kernel has not cached and that the daemon does not want cached.

use forebay_channel::control::Binding;
use forebay_channel::entry::{NO_ACCESS_TIME, Operation, Outcome, Request};
use forebay_channel::sys::{self, Errno};

use super::read::Read;
use super::slots::{FileIdentity, PIECE_BYTES, PIECES};
use crate::connection::Connection;

/// Smaller reads need the kernel to merge them.
pub const MIN_READ_BYTES: usize = 32 << 10;

/// The file that a thread has last read in this way.
pub struct BoundFile {
    pub descriptor: (i32, FileIdentity),
    pub binding: Binding,
}

/// How a transfer has ended.
pub struct Transferred {
    pub result: Result<usize, Errno>,
    /// Whether a part went through the kernel after all.
    pub was_refused: bool,
}

impl Read {
    /// Reads `len` bytes from `start` on, or up to the end of the file.
    pub fn transfer(&self, connection: &mut Connection, file: &BoundFile, start: u64, len: usize) -> Transferred {
        let (operation, len, no_access_time) = match file.binding.dataset {
            true => (Operation::ReadFrozen, self.bytes_at(start).min(len), false),
            false => (Operation::Read, len, self.flags & sys::O_NOATIME != 0),
        };
        let flags = if no_access_time { NO_ACCESS_TIME } else { 0 };
        let (inode, handle) = (self.status.inode, file.binding.handle);
        let first = Request { operation, flags, inode, handle, offset: start, len: 0, buffer: 0 };
        match self.stream(connection, first, len) {
            Ok(done) => Transferred { result: Ok(done), was_refused: false },
            Err(done) => {
                // SAFETY: the caller's function is a read.
                let result = unsafe { self.memory.through_kernel(sys::SYS_pread64, self.fd, start, done..len) };
                Transferred { result, was_refused: true }
            }
        }
    }

    /// Keeps the channel full of pieces, and copies each to the caller in order while the daemon fetches the next ones.
    /// Returns the bytes read, as an error if the rest has to go through the kernel.
    fn stream(&self, connection: &mut Connection, first: Request, len: usize) -> Result<usize, usize> {
        // Pieces that end on multiples of their size are whole stripes.
        let piece_at = |from: usize| (PIECE_BYTES - (first.offset as usize + from) % PIECE_BYTES).min(len - from);
        let mut outcomes = [None; PIECES as usize];
        let (mut sent, mut done, mut submitted, mut copied) = (0, 0, 0, 0);
        let result = loop {
            if done == len {
                break Ok(done);
            }
            // The size may be stale, so one piece asks for what lies beyond it.
            while sent < len
                && submitted - copied < PIECES
                && (sent == done || first.offset + sent as u64 <= self.status.size)
            {
                let (place, piece) = (submitted % PIECES, piece_at(sent));
                let (offset, buffer) = (first.offset + sent as u64, place * PIECE_BYTES as u32);
                if connection
                    .ring
                    .submit(place.into(), &Request { offset, len: piece as u32, buffer, ..first })
                    .is_err()
                {
                    break;
                }
                (sent, submitted) = (sent + piece, submitted + 1);
            }
            connection.ring.notify();
            let (place, piece) = ((copied % PIECES) as usize, piece_at(done));
            self.memory.populate(done..done + piece.min(self.bytes_at(first.offset + done as u64)));
            while outcomes[place].is_none() && connection.ring.outstanding() > 0 {
                let Some((tag, outcome)) = connection.next_completion(self.fd, 1) else { break };
                outcomes[tag as usize % PIECES as usize] = Some(outcome);
            }
            let Some(Outcome::Done(got)) = outcomes[place].take() else { break Err(done) };
            let got = piece.min(got as usize);
            // SAFETY: the daemon has filled this many bytes of the piece's part of the data area.
            unsafe { self.memory.copy_from(done..done + got, connection.ring.data().add(place * PIECE_BYTES)) };
            (done, copied) = (done + got, copied + 1);
            if got < piece {
                break Ok(done);
            }
        };
        while connection.ring.outstanding() > 0
            && connection.next_completion(self.fd, connection.ring.outstanding()).is_some()
        {}
        result
    }
}
