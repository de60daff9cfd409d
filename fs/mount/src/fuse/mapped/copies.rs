//! Copies of one file's pages as the kernel has them, without the stores made through mappings.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use forebay_direct::Record;
use forebay_types::InodeId;

use crate::takeover::{Note, notes};

/// Memory that a page's entry takes besides its data.
const ENTRY_BYTES: u64 = 320;

struct Page {
    /// Empty for a page of zeros.
    data: Bytes,
    /// The age in which the kernel may have got the page.
    age: u64,
    _note: Option<Record>,
}

impl Page {
    fn memory_bytes(&self) -> u64 {
        ENTRY_BYTES + self.data.len() as u64
    }
}

/// The copies, by the offset of their page. The kernel may have dropped any of the pages since.
pub(super) struct PageCopies {
    ino: InodeId,
    page_bytes: u64,
    pages: BTreeMap<u64, Page>,
    memory_bytes: u64,
    age: u64,
    /// Whether the kernel has read any page.
    pub was_filled: bool,
}

impl PageCopies {
    pub fn new(ino: InodeId, page_bytes: u64) -> Self {
        Self { ino, page_bytes, pages: BTreeMap::new(), memory_bytes: 0, age: 0, was_filled: false }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Records whole pages that hold `pieces`, followed by zeros.
    pub fn fill(&mut self, bytes: Range<u64>, pieces: &[Bytes]) {
        self.was_filled = true;
        let (mut pieces, mut piece) = (pieces.iter().cloned(), Bytes::new());
        for start in bytes.step_by(self.page_bytes as usize) {
            let mut page = Vec::with_capacity(self.page_bytes as usize);
            while page.len() < self.page_bytes as usize {
                if piece.is_empty() {
                    let Some(next) = pieces.next() else { break };
                    piece = next;
                }
                let len = piece.len().min(self.page_bytes as usize - page.len());
                page.extend_from_slice(&piece[..len]);
                piece.advance(len);
            }
            page.resize(self.page_bytes as usize, 0);
            self.put(start, page);
        }
    }

    /// Records that the pages now hold `data`. A page without a copy gets one only if `data` covers it. The
    /// kernel reads any other such page before it maps it.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        for (start, within, part) in split(self.page_bytes, offset, data) {
            let mut page = match self.pages.get(&start) {
                _ if part.len() as u64 == self.page_bytes => Vec::new(),
                Some(page) => page.data.to_vec(),
                None => continue,
            };
            page.resize(self.page_bytes as usize, 0);
            page[within..within + part.len()].copy_from_slice(part);
            self.put(start, page);
        }
    }

    /// Records that the kernel has dropped the whole pages of `bytes`, and has zeroed its part of the others.
    pub fn zero(&mut self, bytes: Range<u64>) {
        let first = bytes.start / self.page_bytes * self.page_bytes;
        let starts: Vec<u64> = self.pages.range(first..bytes.end).map(|(start, _)| *start).collect();
        for start in starts {
            let part = bytes.start.max(start)..bytes.end.min(start + self.page_bytes);
            if part.end - part.start == self.page_bytes {
                self.take(start);
            } else {
                self.write(part.start, &vec![0; (part.end - part.start) as usize]);
            }
        }
    }

    /// The copy of the range that `data` covers. Where a page has none, the result is the complement of `data`.
    pub fn read(&self, offset: u64, data: &[u8]) -> Bytes {
        let mut before = Vec::with_capacity(data.len());
        for (start, within, part) in split(self.page_bytes, offset, data) {
            match self.pages.get(&start).map(|page| &page.data) {
                Some(page) if page.is_empty() => before.resize(before.len() + part.len(), 0),
                Some(page) => before.extend_from_slice(&page[within..within + part.len()]),
                None => before.extend(part.iter().map(|byte| !byte)),
            }
        }
        before.into()
    }

    /// Each page's offset and data, which is empty for zeros.
    pub fn save(&self) -> Vec<(u64, Bytes)> {
        self.pages.iter().map(|(start, page)| (*start, page.data.clone())).collect()
    }

    /// Starts a new age and returns it.
    pub fn begin_age(&mut self) -> u64 {
        self.age += 1;
        self.age
    }

    /// Drops the copies that have not been recorded again since `age` began.
    pub fn drop_older_than(&mut self, age: u64) {
        self.pages.retain(|_, page| page.age >= age);
        self.memory_bytes = self.pages.values().map(Page::memory_bytes).sum();
    }

    fn put(&mut self, start: u64, data: Vec<u8>) {
        let is_zero = data.chunks(64).all(|part| part.iter().fold(0, |all, byte| all | byte) == 0);
        let mut data = if is_zero { Bytes::new() } else { data.into() };
        let _note = notes::keep_with(|| Note::Page { ino: self.ino, offset: start }, &mut data);
        let page = Page { data, age: self.age, _note };
        self.take(start);
        self.memory_bytes += page.memory_bytes();
        self.pages.insert(start, page);
    }

    fn take(&mut self, start: u64) -> Option<Page> {
        self.pages.remove(&start).inspect(|page| self.memory_bytes -= page.memory_bytes())
    }
}

/// Splits data at page boundaries. Returns each part with the offset of its page and its own offset in that page.
fn split(page_bytes: u64, offset: u64, data: &[u8]) -> impl Iterator<Item = (u64, usize, &[u8])> {
    let within = (offset % page_bytes) as usize;
    let (head, rest) = data.split_at(data.len().min(page_bytes as usize - within));
    let parts = std::iter::once((within, head)).chain(rest.chunks(page_bytes as usize).map(|part| (0, part)));
    let starts = (offset - within as u64..).step_by(page_bytes as usize);
    starts.zip(parts).map(|(start, (within, part))| (start, within, part))
}

#[cfg(test)]
#[path = "copies_tests.rs"]
mod tests;
