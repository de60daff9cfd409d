//! The hosts' metadata stores, in memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use forebay_env::{Batch, Durability, Kv, KvError, MemoryKv, Pair, Visitor};
use forebay_storage::kv::{KvStats, OpenError, Store};

/// A lookup of this name takes [`SLOW_READ`] in the store.
pub const SLOW_NAME: &str = "on a slow disk";
pub const SLOW_READ: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Rows(MemoryKv);

pub fn open(path: &Path) -> Result<Arc<dyn Store>, OpenError> {
    static STORES: Mutex<BTreeMap<PathBuf, Arc<Rows>>> = Mutex::new(BTreeMap::new());
    std::fs::create_dir_all(path).and_then(|()| std::fs::write(path.join("CURRENT"), "")).unwrap();
    Ok(forebay_simulated_os::lock(&STORES).entry(path.into()).or_default().clone())
}

impl Store for Rows {
    fn is_out_of_space(&self) -> bool {
        false
    }

    fn stats(&self) -> KvStats {
        KvStats::default()
    }
}

impl Kv for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        if key.ends_with(SLOW_NAME.as_bytes()) {
            // This stands for the disk.
            tokio::task::block_in_place(|| std::thread::sleep(SLOW_READ));
        }
        self.0.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        self.0.scan(start, end, limit)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        self.0.last(start, end)
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        self.0.visit(start, end, visit)
    }

    fn write(&self, batch: Batch, durability: Durability) -> Result<(), KvError> {
        self.0.write(batch, durability)
    }
}
