//! Encodes directory listings, with as many entries as fit.

use bytes::Bytes;

use super::layout::Put;
use super::reply::put_entry;
use super::{Entry, Reply};

/// Size of an entry without its name.
const FIXED_BYTES: usize = 24;
/// Size of the attributes that precede a READDIRPLUS entry.
const ENTRY_BYTES: usize = 128;
/// Maximum initial allocation, in bytes.
const FIRST_BYTES: usize = 64 << 10;

/// A listing being built.
#[derive(Clone, Debug)]
pub struct Listing {
    out: Vec<u8>,
    room: usize,
}

impl Listing {
    /// Creates a listing of at most `size` bytes, the limit in the READDIR request.
    pub fn new(size: u32) -> Self {
        let room = size as usize;
        Self { out: Vec::with_capacity(room.min(FIRST_BYTES)), room }
    }

    /// Adds an entry. Returns false if it does not fit, which ends the listing. `kind` is the file type from `st_mode`
    /// (`S_IFDIR`, …), and `cookie` is the position from which reading resumes after this entry.
    #[must_use]
    pub fn add(&mut self, ino: u64, cookie: u64, kind: u32, name: &[u8]) -> bool {
        if !self.fits(0, name) {
            return false;
        }
        self.put(ino, cookie, kind, name);
        true
    }

    /// Adds an entry with its attributes, for READDIRPLUS. It counts as a lookup of its node, unless the node id is 0,
    /// in which case the kernel uses only the name.
    #[must_use]
    pub fn add_plus(&mut self, entry: &Entry, cookie: u64, name: &[u8]) -> bool {
        if !self.fits(ENTRY_BYTES, name) {
            return false;
        }
        put_entry(&mut self.out, entry);
        self.put(entry.attr.ino, cookie, entry.attr.mode, name);
        true
    }

    /// Returns the listing as a reply.
    pub fn done(self) -> Reply {
        Reply::Data(Bytes::from(self.out))
    }

    fn fits(&self, before: usize, name: &[u8]) -> bool {
        self.out.len() + before + (FIXED_BYTES + name.len()).next_multiple_of(8) <= self.room
    }

    fn put(&mut self, ino: u64, cookie: u64, kind: u32, name: &[u8]) {
        self.out.u64(ino).u64(cookie).u32(name.len() as u32).u32((kind & nix::libc::S_IFMT) >> 12);
        self.out.extend_from_slice(name);
        let end = self.out.len().next_multiple_of(8);
        self.out.resize(end, 0);
    }
}

#[cfg(test)]
#[path = "directory_tests.rs"]
mod tests;
