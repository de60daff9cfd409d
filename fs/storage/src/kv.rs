//! The RocksDB implementation of the `Kv` trait.
//!
//! Each directory holds one database with one write-ahead log. A buffered batch is appended to the log without a flush,
//! and a flushed batch also syncs the log. Recovery replays a prefix of the log, as the trait requires. Concurrent
//! flushed writes share syncs through RocksDB's write groups.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use forebay_direct::Sizing;
use forebay_env::{Batch, Durability, Kv, KvError, Pair, Visitor};
use rocksdb::statistics::{StatsLevel, Ticker};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, DBRawIterator, LruCacheOptions, Options,
    ReadOptions, WriteBatch, WriteOptions,
};

/// Bloom filter bits per key of a table. About 1% of lookups of absent keys then read a block.
const BLOOM_BITS: f64 = 10.0;
/// The format of `.sst` files. RocksDB's default rises with its releases, and an older Forebay could not open the store
/// after a rollback.
const TABLE_FORMAT: i32 = 7;
/// Size of a memtable's Bloom filter, as a fraction of the write buffer.
const MEMTABLE_BLOOM: f64 = 0.05;
/// Minimum size of a shard of the block cache. A block must fit into one shard and may hold a log entry of up to 4 MiB,
/// which RocksDB's default of 64 shards could never cache on a small host.
const BLOCK_CACHE_SHARD_BYTES: u64 = 16 << 20;

/// Number of obsolete WAL files kept for reuse. Syncing a reused file takes half as long as syncing a growing one,
/// because it writes no filesystem metadata.
const RECYCLED_LOGS: usize = 2;

/// Block size of the tables' partitioned indexes and filters.
const INDEX_BLOCK_BYTES: usize = 4 << 10;

/// Why a database could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("{path} is in use by another process: stop it first (one daemon per directory)", path = path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// Its files are damaged.
    #[error("{path}: {reason}", path = path.display())]
    Damaged { path: PathBuf, reason: String },
    /// Any other RocksDB error.
    #[error("{path}: {reason}", path = path.display())]
    Failed {
        /// The directory.
        path: PathBuf,
        /// RocksDB's error message.
        reason: String,
    },
}

/// Write counters of a database since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KvStats {
    /// Bytes of keys and values that were put, and of keys that were deleted.
    pub put_bytes: u64,
    /// Bytes written into the write-ahead log.
    pub log_bytes: u64,
    /// Bytes written by memtable flushes.
    pub flush_bytes: u64,
    /// Bytes written by compactions.
    pub compaction_bytes: u64,
    /// Times the write-ahead log was made durable.
    pub log_flushes: u64,
}

/// A host's metadata store.
pub trait Store: Kv {
    /// Whether a write has failed for lack of space. The store must then be opened again.
    fn is_out_of_space(&self) -> bool;

    /// Whether a read or write has failed because the store's files are damaged.
    fn is_damaged(&self) -> bool {
        false
    }

    /// Returns the write counters since the store was opened.
    fn stats(&self) -> KvStats;
}

/// A RocksDB database.
pub struct RocksKv {
    db: DB,
    /// Holds the database's statistics.
    options: Options,
    put_bytes: AtomicU64,
    is_out_of_space: AtomicBool,
    is_damaged: AtomicBool,
}

impl RocksKv {
    fn options() -> Options {
        let (mut options, sizing) = (Options::default(), Sizing::of_this_machine());
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_write_buffer_size(16 << 20);
        options.set_max_write_buffer_number(3);
        options.set_max_total_wal_size(128 << 20);
        options.set_max_background_jobs(sizing.store_jobs as i32);
        options.set_keep_log_file_num(2);
        options.set_bytes_per_sync(1 << 20);
        let mut tables = BlockBasedOptions::default();
        tables.set_format_version(TABLE_FORMAT);
        // Many lookups are for absent keys: directory entries and inodes that are about to be created.
        tables.set_bloom_filter(BLOOM_BITS, false);
        let mut cache = LruCacheOptions::default();
        cache.set_capacity(sizing.block_cache_bytes as usize);
        cache.set_num_shard_bits((sizing.block_cache_bytes / BLOCK_CACHE_SHARD_BYTES).ilog2() as i32);
        tables.set_block_cache(&Cache::new_lru_cache_opts(&cache));
        // Unpartitioned indexes would evict each other from the cache and be reread for each key.
        tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        tables.set_partition_filters(true);
        tables.set_metadata_block_size(INDEX_BLOCK_BYTES);
        tables.set_cache_index_and_filter_blocks(true);
        tables.set_pin_top_level_index_and_filter(true);
        options.set_block_based_table_factory(&tables);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM);
        options.set_memtable_whole_key_filtering(true);
        options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::PointInTime);
        options.set_recycle_log_file_num(RECYCLED_LOGS);
        options.enable_statistics();
        // Collect only the per-core counters, which need no clock reads.
        options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
        options
    }

    /// Reads one key of the database in `path` without changing any file. Fails if there is no database.
    pub fn peek(path: &Path, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        DB::open_for_read_only(&Self::options(), path, false).and_then(|db| db.get(key)).map_err(kv_error)
    }

    /// Opens the database in `path`, creating it if needed.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let mut options = Self::options();
        options.create_if_missing(true);
        let db = DB::open(&options, path).map_err(|e| {
            let (is_damaged, reason) = (is_damage(&e), e.into_string());
            if reason.contains("LOCK") && (reason.contains("lock") || reason.contains("Resource temporarily")) {
                OpenError::InUse { path: path.into() }
            } else if is_damaged {
                OpenError::Damaged { path: path.into(), reason }
            } else {
                OpenError::Failed { path: path.into(), reason }
            }
        })?;
        let (put_bytes, is_out_of_space, is_damaged) = Default::default();
        Ok(Self { db, options, put_bytes, is_out_of_space, is_damaged })
    }

    fn failed(&self, error: rocksdb::Error) -> KvError {
        self.is_damaged.fetch_or(is_damage(&error), Ordering::Relaxed);
        kv_error(error)
    }

    fn write_failed(&self, error: rocksdb::Error) -> KvError {
        let error = self.failed(error);
        if ["No space left", "quota exceeded"].iter().any(|cause| error.reason.contains(cause)) {
            self.is_out_of_space.store(true, Ordering::Relaxed);
        }
        error
    }

    /// Returns an iterator over a snapshot of the keys in `start..end`.
    fn within(&self, start: &[u8], end: &[u8]) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(start);
        options.set_iterate_upper_bound(end);
        self.db.raw_iterator_opt(options)
    }
}

fn is_damage(error: &rocksdb::Error) -> bool {
    let text: &str = error.as_ref();
    // RocksDB reports no corruption if `CURRENT` names a manifest that is not there.
    let lacks_manifest = text.contains("/MANIFEST") && text.contains("No such file or directory");
    error.kind() == rocksdb::ErrorKind::Corruption || lacks_manifest
}

fn kv_error(error: rocksdb::Error) -> KvError {
    KvError { reason: error.into_string() }
}

impl Store for RocksKv {
    fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Relaxed)
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    fn stats(&self) -> KvStats {
        let count = |ticker| self.options.get_ticker_count(ticker);
        KvStats {
            put_bytes: self.put_bytes.load(Ordering::Relaxed),
            log_bytes: count(Ticker::WalFileBytes),
            flush_bytes: count(Ticker::FlushWriteBytes),
            compaction_bytes: count(Ticker::CompactWriteBytes),
            log_flushes: count(Ticker::WalFileSynced),
        }
    }
}

impl Kv for RocksKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.db.get(key).map_err(|error| self.failed(error))
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        if start >= end {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        if limit > 0 {
            self.visit(start, end, &mut |key, value| {
                found.push((key.into(), value.into()));
                found.len() < limit
            })?;
        }
        Ok(found)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        if start >= end {
            return Ok(None);
        }
        let mut rows = self.within(start, end);
        rows.seek_to_last();
        let last = rows.item().map(|(key, value)| (key.into(), value.into()));
        rows.status().map_err(|error| self.failed(error))?;
        Ok(last)
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        if start >= end {
            return Ok(());
        }
        let mut rows = self.within(start, end);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            if !visit(key, value) {
                return Ok(());
            }
            rows.next();
        }
        rows.status().map_err(|error| self.failed(error))
    }

    fn write(&self, batch: Batch, durability: Durability) -> Result<(), KvError> {
        let mut writes = WriteBatch::default();
        let mut bytes = 0;
        for (key, value) in &batch.writes {
            bytes += key.len() + value.as_ref().map_or(0, Vec::len);
            match value {
                Some(value) => writes.put(key, value),
                None => writes.delete(key),
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Flushed);
        self.db.write_opt(writes, &options).map_err(|error| self.write_failed(error))?;
        self.put_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(())
    }

    fn flush_log(&self) -> Result<(), KvError> {
        self.db.flush_wal(true).map_err(|error| self.write_failed(error))
    }
}

#[cfg(test)]
#[path = "kv_tests.rs"]
mod tests;
