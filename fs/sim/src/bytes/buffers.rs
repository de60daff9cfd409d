//! Client write-back. Models `client`'s `write.rs`, `write/flush_batch.rs` and the dirty-data part of `read.rs`, using the
//! client's real buffering and packing cores.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use forebay_cache::{Packed, Run, WriteBuffer, pack};
use forebay_types::{ByteRange, Extent, InodeId, Location, limits};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp};
use futures::lock::Mutex;

use super::programs::{Program, Put, TIMEOUT_NS};
use super::world::MS;
use crate::faults::InjectedBug;

/// Data that has been dirty for this long is flushed in the background.
const DIRTY_AGE_NS: u64 = 5_000 * MS;
/// One stripe write in this many is abandoned as timed out.
const LATE: u64 = 8;
/// Maximum data per stripe: the capacity of the narrowest placement group.
const STRIPE_BYTES: usize = limits::CHUNK_MAX_BYTES;

/// A file that has, or just had, uncommitted data.
pub(super) struct DirtyFile {
    dirty: RefCell<WriteBuffer>,
    /// Data being flushed.
    flushing: RefCell<WriteBuffer>,
    /// The file's contents as its writer sees them.
    content: RefCell<Vec<u8>>,
    flush_lock: Mutex<()>,
}

impl DirtyFile {
    fn of(content: Vec<u8>) -> Self {
        let (dirty, flushing, flush_lock) = (RefCell::default(), RefCell::default(), Mutex::new(()));
        Self { dirty, flushing, content: RefCell::new(content), flush_lock }
    }

    fn write(&self, offset: u64, data: Bytes) {
        let (mut content, start) = (self.content.borrow_mut(), offset as usize);
        let end = start + data.len();
        let size = content.len().max(end);
        content.resize(size, 0);
        content[start..end].copy_from_slice(&data);
        self.dirty.borrow_mut().write(offset, data);
    }

    /// Overlays uncommitted data on stored data.
    fn overlay(&self, offset: u64, bytes: &mut [u8]) {
        self.flushing.borrow().read(offset, bytes);
        self.dirty.borrow().read(offset, bytes);
    }
}

fn extent_of(run: &Run, location: Location) -> Extent {
    Extent { range: ByteRange::new(run.file_offset, run.len()), location }
}

impl Program {
    fn unsent_of(&self, ino: InodeId) -> Option<Rc<DirtyFile>> {
        self.unsent.borrow().get(&ino).cloned()
    }

    /// Writes into the buffer, and sometimes flushes it.
    pub async fn write_behind(&self) {
        let ((ino, _), range) = (self.own_file(), self.range());
        let data = self.new_bytes(range.len);
        let stored = || self.world().oracle.borrow().files.get(&ino).cloned().unwrap_or_default();
        let file = self.unsent.borrow_mut().entry(ino).or_insert_with(|| Rc::new(DirtyFile::of(stored()))).clone();
        file.write(range.offset, data);
        if self.random_below(4) == 0 {
            self.flush(ino).await;
        }
    }

    /// Flushes old dirty data periodically until faults stop.
    pub async fn write_back_old(self: Rc<Self>) {
        while !self.world().calm.get() {
            let after = self.random_below(DIRTY_AGE_NS);
            self.world().tasks.sleep(after).await;
            self.sync_all().await;
        }
    }

    pub async fn sync_all(&self) {
        let all: Vec<InodeId> = self.unsent.borrow().keys().copied().collect();
        for ino in all {
            self.flush(ino).await;
        }
    }

    /// Makes a file's dirty data durable. Returns false if there is no space.
    pub async fn flush(&self, ino: InodeId) -> bool {
        let Some(file) = self.unsent_of(ino) else { return true };
        let _one_at_a_time = file.flush_lock.lock().await;
        // Another task may have flushed it while this one waited.
        let waits = self.unsent_of(ino).is_some_and(|now| Rc::ptr_eq(&now, &file));
        if waits && !self.flush_below(ino, &file, u64::MAX).await {
            return false;
        }
        if waits && file.dirty.borrow().is_empty() {
            self.settled(ino, &file);
        }
        true
    }

    /// Checks and forgets a file whose writes are all committed.
    fn settled(&self, ino: InodeId, file: &DirtyFile) {
        self.unsent.borrow_mut().remove(&ino);
        let (oracle, content) = (self.world().oracle.borrow(), file.content.borrow());
        let stored = oracle.files.get(&ino).is_none_or(|stored| *stored == *content);
        drop(oracle);
        if !stored {
            self.violated(format!("{ino} differs after write-back from what its writer wrote"));
        }
    }

    /// Flushes the dirty data before offset `end`. The caller holds the flush lock.
    async fn flush_below(&self, ino: InodeId, file: &DirtyFile, end: u64) -> bool {
        let taken = file.dirty.borrow_mut().take_below(end);
        if taken.is_empty() {
            return true;
        }
        *file.flushing.borrow_mut() = taken.clone();
        let written = self.write_back(ino, &taken).await;
        file.flushing.take();
        if !written {
            let mut dirty = file.dirty.borrow_mut();
            if self.world().bug == Some(InjectedBug::OldBytesWin) {
                taken.pieces().for_each(|(at, piece)| dirty.write(at, piece.clone()));
            } else {
                dirty.restore_unflushed(taken);
            }
        }
        written
    }

    async fn write_back(&self, ino: InodeId, buffer: &WriteBuffer) -> bool {
        loop {
            let (mut extents, mut receipts, mut stripes) = (Vec::new(), Vec::new(), Vec::new());
            for part in pack(buffer, STRIPE_BYTES) {
                let runs = match part {
                    Packed::Inline(runs) => {
                        let inline = |run: &Run| extent_of(run, Location::Inline(run.pieces.concat().into()));
                        extents.extend(runs.iter().map(inline));
                        continue;
                    }
                    Packed::Stripe(runs) => runs,
                };
                let late = !self.world().calm.get() && self.random_below(LATE) == 0;
                let put = if late { self.time_out_write().await } else { self.put(ino.shard(), runs).await };
                let Some(Put { stripe, extents: named, receipts: proof }) = put else {
                    self.mutate(ino.shard(), MutateOp::GiveUpStripes { stripes, settled: false }).await;
                    return false;
                };
                extents.extend(named);
                receipts.extend(proof);
                stripes.push(stripe);
            }
            extents.sort_by_key(|extent| extent.range.offset);
            match self.commit(ino, extents, receipts).await {
                // A slot has moved since the write, so the stripe must be rewritten.
                MetaReply::Error(MetaError::NotDurable { .. }) => {
                    self.mutate(ino.shard(), MutateOp::GiveUpStripes { stripes, settled: false }).await;
                }
                MetaReply::Error(error) => {
                    self.violated(format!("{ino} was not written back: {error}"));
                    return false;
                }
                _ => return true,
            }
        }
    }

    /// Simulates a stripe write that times out while the application keeps writing.
    async fn time_out_write<T>(&self) -> Option<T> {
        let nanos = self.random_below(TIMEOUT_NS / 10);
        self.world().tasks.sleep(nanos).await;
        None
    }

    /// Flushes the dirty data below `size`, then truncates the file with `cut`.
    pub async fn cut_after(&self, ino: InodeId, size: u64, cut: impl Future<Output = MetaReply>) {
        let Some(file) = self.unsent_of(ino) else { return drop(cut.await) };
        let _one_at_a_time = file.flush_lock.lock().await;
        if self.flush_below(ino, &file, size).await {
            cut.await;
            file.dirty.borrow_mut().truncate(size);
            file.content.borrow_mut().resize(size as usize, 0);
            self.settled(ino, &file);
        }
    }

    /// Discards a file's dirty data.
    pub async fn drop_unsent(&self, ino: InodeId) {
        let Some(file) = self.unsent_of(ino) else { return };
        let _one_at_a_time = file.flush_lock.lock().await;
        self.unsent.borrow_mut().remove(&ino);
    }

    /// Reads one of the program's own files, including its uncommitted writes.
    pub async fn read_own(&self) {
        let ((ino, _), range) = (self.own_file(), self.range());
        let before = self.unsent_of(ino);
        let unstored =
            before.as_ref().map(|file| (file.flushing.borrow().part(range), file.dirty.borrow().part(range)));
        let Ok(Some(mut bytes)) = self.read(ino, range, TIMEOUT_NS).await else { return };
        let (Some(file), Some((flushing, dirty))) = (before, unstored) else { return };
        // The file's only writer is waiting for this read.
        let content = file.content.borrow();
        let end = content.len().min(range.end() as usize);
        let wanted = &content[end.min(range.offset as usize)..end];
        bytes.resize(wanted.len(), 0);
        flushing.read(range.offset, &mut bytes);
        dirty.read(range.offset, &mut bytes);
        file.overlay(range.offset, &mut bytes);
        if bytes != wanted {
            self.violated(format!("{ino} has wrong data when its writer reads {range:?}"));
        }
    }
}
