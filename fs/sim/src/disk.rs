//! A host's metadata store. A crash keeps all flushed batches and a prefix of the later ones.
//!
//! This is the contract of [`forebay_env::kv`], and the behaviour of a write-ahead log with a torn tail.

use std::sync::Arc;

use forebay_env::{Batch, Durability, Kv, KvError, MemoryKv, Pair, Visitor};

use crate::rng::Rng;

/// Shared by the cores of a host.
pub(crate) type Store = Arc<Disk>;

/// An in-memory store that can crash.
pub(crate) struct Disk {
    kv: MemoryKv,
    /// Flushes are acknowledged but not performed.
    lies: bool,
}

impl Disk {
    pub fn new(lies: bool) -> Store {
        Arc::new(Self { kv: MemoryKv::new(), lies })
    }

    /// Simulates a power failure.
    pub fn crash(&self, rng: &mut Rng) {
        let keep = rng.below(self.kv.unflushed() as u64 + 1);
        self.kv.crash(keep as usize);
    }

    /// Makes durable what has been written.
    pub fn flush(&self) -> Result<(), KvError> {
        self.write(Batch::default(), Durability::Flushed)
    }
}

impl Kv for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.kv.get(key)
    }
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        self.kv.scan(start, end, limit)
    }
    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        self.kv.last(start, end)
    }
    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        self.kv.visit(start, end, visit)
    }
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), KvError> {
        self.kv.write(batch, if self.lies { Durability::Buffered } else { durability })
    }
}
