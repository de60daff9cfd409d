//! Durable storage for the records: one key per job, dataset and prefetch in a key-value store.
//!
//! A step's records are flushed in one batch before any of its effects is performed. A record is a version byte
//! followed by JSON. An unknown version is an error; the record is never skipped.

use std::sync::Arc;

use forebay_env::{Batch, Durability, Key, Kv, KvError};

use crate::core::datasets::{DatasetEffect, Entry, Target};
use crate::core::{Effect, JobKey, RECORD_VERSION, Record};

const PREFIX: &[u8] = b"job/";
const DATASET_PREFIX: &[u8] = b"dataset/";
const PAGE: usize = 1024;

/// Why the journal cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] KvError),
    /// A record has an unsupported format version.
    #[error(
        "journal record {key} has format {found}, this program knows {RECORD_VERSION}: use the program that wrote it"
    )]
    Version {
        /// The record's key.
        key: String,
        /// Its version.
        found: u8,
    },
    /// A record cannot be encoded or decoded.
    #[error("journal record {key} is damaged: {reason}; move the journal directory away to start from Slurm alone")]
    Damaged {
        /// The record's key.
        key: String,
        /// What is wrong with it.
        reason: String,
    },
}

/// Reads and writes the job records in a key-value store.
pub struct Journal {
    kv: Arc<dyn Kv>,
}

fn key_of(key: &JobKey) -> Vec<u8> {
    let mut out = PREFIX.to_vec();
    out.extend_from_slice(key.cluster.as_bytes());
    out.push(0);
    out.extend_from_slice(&key.job.to_be_bytes());
    out.extend_from_slice(&key.submit_s.to_be_bytes());
    out
}

fn dataset_key(target: Target) -> Vec<u8> {
    let name = match target {
        Target::Dataset(id) => id.to_string(),
        Target::Prefetch(id) => format!("prefetch/{id}"),
        Target::Space | Target::Inventory => String::new(),
    };
    [DATASET_PREFIX, name.as_bytes()].concat()
}

fn decode<T: serde::de::DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, JournalError> {
    let name = || String::from_utf8_lossy(key).escape_default().to_string();
    match value.split_first() {
        Some((&RECORD_VERSION, json)) => serde_json::from_slice(json)
            .map_err(|error| JournalError::Damaged { key: name(), reason: error.to_string() }),
        Some((&found, _)) => Err(JournalError::Version { key: name(), found }),
        None => Err(JournalError::Damaged { key: name(), reason: "it is empty".into() }),
    }
}

impl Journal {
    /// Creates a journal backed by `kv`.
    #[must_use]
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        Self { kv }
    }

    /// Reads all records.
    pub fn load(&self) -> Result<Vec<Record>, JournalError> {
        self.scan(PREFIX, b"job0")
    }

    /// Reads the records of all datasets and prefetches.
    pub fn load_datasets(&self) -> Result<Vec<Entry>, JournalError> {
        self.scan(DATASET_PREFIX, b"dataset0")
    }

    fn scan<T: serde::de::DeserializeOwned>(&self, prefix: &[u8], end: &[u8]) -> Result<Vec<T>, JournalError> {
        let mut records = Vec::new();
        let mut from = Key::from(prefix);
        loop {
            let page = self.kv.scan(&from, end, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(records) };
            from = last.clone();
            from.push(0);
            for (key, value) in &page {
                records.push(decode(key, value)?);
            }
        }
    }

    /// Makes the journal effects of a step durable, atomically.
    pub fn write(&self, effects: &[Effect]) -> Result<(), JournalError> {
        let mut batch = Batch::default();
        for effect in effects {
            match effect {
                Effect::Journal(record) => {
                    let mut value = vec![RECORD_VERSION];
                    serde_json::to_writer(&mut value, record).map_err(|error| JournalError::Damaged {
                        key: record.key.to_string(),
                        reason: error.to_string(),
                    })?;
                    batch.put(key_of(&record.key), value);
                }
                Effect::Forget(key) => batch.delete(key_of(key)),
                Effect::Dataset(DatasetEffect::Store(entry)) => {
                    let mut value = vec![RECORD_VERSION];
                    serde_json::to_writer(&mut value, entry).map_err(|error| JournalError::Damaged {
                        key: format!("{:?}", entry.target()),
                        reason: error.to_string(),
                    })?;
                    batch.put(dataset_key(entry.target()), value);
                }
                Effect::Dataset(DatasetEffect::Forget(target)) => batch.delete(dataset_key(*target)),
                Effect::Dataset(_) | Effect::Perform { .. } | Effect::CancelTask(_) => {}
            }
        }
        if batch.is_empty() { Ok(()) } else { Ok(self.kv.write(batch, Durability::Flushed)?) }
    }
}

#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
