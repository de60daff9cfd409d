//! Durable storage for the records: one key per job, dataset and prefetch in a key-value store.
//!
//! A step's records are flushed in one batch before any of its effects is performed. A record is a version byte
//! followed by JSON. An unknown version is an error; the record is never skipped.
//!
//! The store is on the stager's host. [`replica`] keeps a second copy in the cluster, from which any host can take over.

mod replica;
mod segment;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_env::{Batch, Durability, Key, Kv, KvError};
use forebay_types::FsId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

pub use self::replica::SegmentFiles;
use crate::core::datasets::{DatasetEffect, Entry, Target};
use crate::core::{Effect, JobKey, RECORD_VERSION, Record, SlurmState, Stage};

const PREFIX: &[u8] = b"job/";
const DATASET_PREFIX: &[u8] = b"dataset/";
/// Apart from the datasets, which release 0.4.0 could not read otherwise.
const LINK_PREFIX: &[u8] = b"link/";
const IDENTITY_KEY: &[u8] = b"filesystem";
const POSITION_KEY: &[u8] = b"position";
const PATH_RULE_PREFIX: &[u8] = b"path-rule/";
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
    #[error("journal record {key} is damaged: {reason}; move the journal directory away to use the cluster's copy")]
    Damaged {
        /// The record's key.
        key: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The copy in the cluster cannot be read.
    #[error("the journal in the cluster cannot be read: {reason}")]
    Replica {
        /// The cause.
        reason: String,
    },
}

/// The filesystem that the records describe.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Identity {
    /// The storage cluster's id.
    pub cluster: String,
    pub fs: FsId,
    /// The mark of its last restore.
    pub restore: Option<String>,
}

/// The new value of each key; `None` deletes it.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// How far a copy of the journal has come. Of two copies, the one with the higher position is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
struct Position {
    /// Counts the starts of an active stager.
    epoch: u64,
    /// Counts the batches.
    batch: u64,
}

#[derive(Default)]
struct State {
    position: Position,
    /// What the cluster's copy lacks; `None` if there is no such copy.
    unsent: Option<Changes>,
}

/// Reads and writes the job records in a key-value store. Clones share it.
#[derive(Clone)]
pub struct Journal {
    kv: Arc<dyn Kv>,
    state: Arc<Mutex<State>>,
    written: Arc<Notify>,
    /// The last batch that the cluster has.
    replicated: watch::Sender<u64>,
}

/// Completes once the cluster has everything that was written before it was made.
pub struct Barrier {
    batch: u64,
    replicated: watch::Receiver<u64>,
}

impl Barrier {
    /// Waits at most `limit`, and returns whether the cluster has it all.
    pub async fn wait(mut self, limit: std::time::Duration) -> bool {
        let reached = self.replicated.wait_for(|replicated| *replicated >= self.batch);
        matches!(tokio::time::timeout(limit, reached).await, Ok(Ok(_)))
    }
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
        Target::Link(id) => return [LINK_PREFIX, id.to_string().as_bytes()].concat(),
        Target::Source(_) | Target::Space | Target::Inventory => String::new(),
    };
    [DATASET_PREFIX, name.as_bytes()].concat()
}

fn encode(key: impl std::fmt::Display, record: &impl Serialize) -> Result<Vec<u8>, JournalError> {
    let mut value = vec![RECORD_VERSION];
    let written = serde_json::to_writer(&mut value, record);
    written.map(|()| value).map_err(|error| JournalError::Damaged { key: key.to_string(), reason: error.to_string() })
}

/// Keeps only the source and owner of a dataset, or makes a prefetch list its source again.
fn forget_dataset(entry: Entry) -> DatasetEffect {
    let mut prefetch = match entry {
        Entry::Prefetch(prefetch) => prefetch,
        Entry::Link(link) => return DatasetEffect::Store(Box::new(Entry::Link(link.into_unchecked()))),
        Entry::Dataset(dataset) => return DatasetEffect::Store(Box::new(Entry::Dataset(dataset.into_unchecked()))),
    };
    (prefetch.dataset, prefetch.admitted, prefetch.list_at_ms) = (None, false, Some(0));
    DatasetEffect::Store(Box::new(Entry::Prefetch(prefetch)))
}

/// Clears what a job's record says of its datasets, which would otherwise bring their records back. A job that has
/// not started is staged again.
fn forget_inputs(mut record: Record) -> Option<Record> {
    let has_datasets = record.inputs.iter().any(|input| input.dataset.is_some());
    let is_active = record.stage <= Stage::Running;
    for input in record.inputs.iter_mut().filter(|input| input.dataset.is_some()) {
        (input.imported, input.hot) = (None, false);
        input.inode = input.inode.filter(|_| !is_active);
    }
    if matches!(record.stage, Stage::Staging | Stage::Ready) {
        // Its view may be gone too.
        record.hold.wanted |=
            record.stage == Stage::Ready && record.seen.state == SlurmState::Pending && !record.seen.held;
        (record.stage, record.view.exists, record.attach) = (Stage::Admitted, false, String::new());
    }
    (is_active || (has_datasets && record.active())).then_some(record)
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
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        Self { kv, state: Arc::default(), written: Arc::default(), replicated: watch::Sender::new(0) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a barrier for everything that has been written.
    pub fn barrier(&self) -> Barrier {
        let state = self.state();
        let batch = if state.unsent.is_some() { state.position.batch } else { 0 };
        Barrier { batch, replicated: self.replicated.subscribe() }
    }

    /// Reads the jobs whose path rules have yet to be applied.
    pub(crate) fn load_path_rules<T: serde::de::DeserializeOwned>(&self) -> Result<Vec<T>, JournalError> {
        self.scan(PATH_RULE_PREFIX, b"path-rule0")
    }

    /// Stores or deletes such jobs.
    pub(crate) fn write_path_rules<T: Serialize>(&self, jobs: &[(u32, Option<T>)]) -> Result<(), JournalError> {
        let change = |(job, entry): &(u32, Option<T>)| {
            let value = entry.as_ref().map(|entry| encode(job, entry)).transpose()?;
            Ok(([PATH_RULE_PREFIX, &job.to_be_bytes()].concat(), value))
        };
        self.commit(jobs.iter().map(change).collect::<Result<_, JournalError>>()?)
    }

    fn commit(&self, mut changes: Changes) -> Result<(), JournalError> {
        if changes.is_empty() {
            return Ok(());
        }
        let mut state = self.state();
        if state.unsent.is_some() {
            state.position.batch += 1;
            changes.insert(POSITION_KEY.to_vec(), Some(encode("position", &state.position)?));
        }
        let writes = changes.iter().map(|(key, value)| (Key::from(key.as_slice()), value.clone())).collect();
        self.kv.write(Batch { writes }, Durability::Flushed)?;
        if let Some(unsent) = &mut state.unsent {
            unsent.extend(changes);
            self.written.notify_one();
        }
        Ok(())
    }

    /// Reads all records.
    pub fn load(&self) -> Result<Vec<Record>, JournalError> {
        self.scan(PREFIX, b"job0")
    }

    /// Reads the records of all datasets, prefetches and links.
    pub fn load_datasets(&self) -> Result<Vec<Entry>, JournalError> {
        Ok([self.scan(DATASET_PREFIX, b"dataset0")?, self.scan(LINK_PREFIX, b"link0")?].concat())
    }

    /// Records which filesystem the stager works on. If that has changed, as after a restore, forgets which datasets
    /// are staged, and returns true. Their directories are then checked against their sources before the next use.
    pub fn follow(&self, identity: &Identity) -> Result<bool, JournalError> {
        let known: Option<Identity> = self.scan(IDENTITY_KEY, b"filesystem0")?.pop();
        // A journal without an identity is from a release that marked no restores.
        let has_changed = known.as_ref().map_or(identity.restore.is_some(), |known| known != identity);
        if has_changed {
            let datasets = self.load_datasets()?.into_iter().map(forget_dataset).map(Effect::Dataset);
            let jobs = self.load()?.into_iter().filter_map(forget_inputs).map(Box::new).map(Effect::Journal);
            self.write(&datasets.chain(jobs).collect::<Vec<_>>())?;
        }
        if known.as_ref() != Some(identity) {
            self.commit([(IDENTITY_KEY.to_vec(), Some(encode("filesystem", identity)?))].into())?;
        }
        Ok(has_changed)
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

    /// Makes the journal effects of some steps durable on this host, atomically.
    pub fn write(&self, effects: &[Effect]) -> Result<(), JournalError> {
        let mut changes = Changes::new();
        // Backwards, so that only the last state of each record is encoded.
        for effect in effects.iter().rev() {
            let key = match effect {
                Effect::Journal(record) => key_of(&record.key),
                Effect::Forget(key) => key_of(key),
                Effect::Dataset(DatasetEffect::Store(entry)) => dataset_key(entry.target()),
                Effect::Dataset(DatasetEffect::Forget(target)) => dataset_key(*target),
                Effect::Dataset(_) | Effect::Perform { .. } | Effect::CancelTask(_) => continue,
            };
            if let std::collections::btree_map::Entry::Vacant(change) = changes.entry(key) {
                change.insert(match effect {
                    Effect::Journal(record) => Some(encode(&record.key, record)?),
                    Effect::Dataset(DatasetEffect::Store(entry)) => {
                        Some(encode(format_args!("{:?}", entry.target()), entry)?)
                    }
                    _ => None,
                });
            }
        }
        self.commit(changes)
    }
}

#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
