//! Divides a large task into *shares*, and chooses the host for each.
//!
//! A share is small enough to redo when its host dies, and large enough to fill stripes and keep a host busy.

use std::collections::BTreeMap;

use forebay_types::{ByteRange, HostId};

/// Most files in a share.
pub const FILES_MAX: usize = 128;
/// Most bytes of data in a share, unless it is a single file.
pub const BYTES_MAX: u64 = 64 << 20;
/// Most bytes that a share's description takes, so that it and its results each fit a message.
const ENCODED_MAX: usize = 512 << 10;
/// How long a host that has lost a share gets no other, if there is an alternative.
const AVOID_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    files: usize,
    bytes: u64,
    encoded: usize,
}

impl Size {
    fn plus(self, bytes: u64, encoded: usize) -> Self {
        Self { files: self.files + 1, bytes: self.bytes.saturating_add(bytes), encoded: self.encoded + encoded }
    }

    fn fits(self) -> bool {
        self.files <= 1 || (self.files <= FILES_MAX && self.bytes <= BYTES_MAX && self.encoded <= ENCODED_MAX)
    }
}

/// Collects files into shares. The files of a share have the same group.
#[derive(Debug)]
pub struct SharePacker<T> {
    open: BTreeMap<u16, (Size, Vec<T>)>,
    total: Size,
}

impl<T> Default for SharePacker<T> {
    fn default() -> Self {
        Self { open: BTreeMap::new(), total: Size::default() }
    }
}

impl<T> SharePacker<T> {
    /// Adds a file with `bytes` of data and a description of `encoded` bytes. Returns the group's share if the file
    /// does not fit it.
    pub fn push(&mut self, group: u16, bytes: u64, encoded: usize, file: T) -> Option<Vec<T>> {
        self.total = self.total.plus(bytes, encoded);
        let (size, files) = self.open.entry(group).or_default();
        let full = (!size.plus(bytes, encoded).fits()).then(|| {
            *size = Size::default();
            std::mem::take(files)
        });
        *size = size.plus(bytes, encoded);
        files.push(file);
        full
    }

    /// Whether all files so far would fit one share. Such a task is not worth spreading.
    pub fn is_small(&self) -> bool {
        self.total.fits()
    }

    /// Removes a share that is not full.
    pub fn take(&mut self) -> Option<Vec<T>> {
        self.open.pop_first().map(|(_, (_, files))| files)
    }
}

/// Cuts a range of a file into pieces that each fit a share.
pub fn cut(range: ByteRange) -> impl Iterator<Item = ByteRange> {
    (0..range.len.div_ceil(BYTES_MAX)).map(move |n| {
        let skip = n * BYTES_MAX;
        ByteRange::new(range.offset + skip, BYTES_MAX.min(range.len - skip))
    })
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    running: u32,
    given: u64,
    avoided_until_ms: u64,
}

/// The shares of one task that each host is running. Times are milliseconds of a monotonic clock.
#[derive(Debug)]
pub struct HostLoads {
    loads: BTreeMap<HostId, Load>,
    seed: u32,
}

impl HostLoads {
    /// `seed` breaks ties, so that tasks with few shares do not all use the same hosts.
    pub fn new(seed: u32) -> Self {
        Self { loads: BTreeMap::new(), seed }
    }

    /// Gives a share to the host that runs the fewest, so faster hosts get more. Returns `None` if `up` is empty.
    pub fn assign(&mut self, now_ms: u64, up: impl Iterator<Item = HostId>) -> Option<HostId> {
        let host = up.min_by_key(|host| {
            let load = self.loads.get(host).copied().unwrap_or_default();
            (now_ms < load.avoided_until_ms, load.running, load.given, (host.0 ^ self.seed).wrapping_mul(0x9e37_79b9))
        })?;
        let load = self.loads.entry(host).or_default();
        load.running += 1;
        load.given += 1;
        Some(host)
    }

    /// Records that a share has left a host. `lost` means that the host did not complete it.
    pub fn release(&mut self, now_ms: u64, host: HostId, lost: bool) {
        let load = self.loads.entry(host).or_default();
        load.running = load.running.saturating_sub(1);
        if lost {
            load.avoided_until_ms = now_ms + AVOID_MS;
        }
    }
}

#[cfg(test)]
#[path = "share_tests.rs"]
mod tests;
