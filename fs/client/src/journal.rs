//! Records acknowledged work in a [`Journal`] until the cluster has it, for a [recovery](crate::recovery) after a kill.
//!
//! Each part of the client holds the [`Record`]s of its own state, and changes them under its own lock. A kill can come
//! between any two changes, so a new record is added before the one that it replaces is dropped.

mod appends;
mod operations;
pub(crate) mod requests;
mod writes;

use std::borrow::Cow;
use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use forebay_direct::{Journal, Record};
use forebay_erasure::crc::crc32c;
use forebay_types::{Errno, FileLock, FsId, Geometry, InodeId, OpId, SessionId, ShardId, StripeId, Timestamp};
use forebay_wire::level::Level;
use forebay_wire::meta::{LoggedOp, Named};
use serde::{Deserialize, Serialize};

pub(crate) use self::operations::JournaledLog;
pub use self::requests::Request;
pub(crate) use self::writes::JournaledWrites;

/// The head of a record. Times in `_ns` and `_ms` count from the start of the leases' clock.
#[derive(Serialize, Deserialize)]
pub(crate) enum Entry<'a> {
    Session(SessionEntry),
    LeaseExpiry {
        shard: ShardId,
        at_ns: u64,
        /// The registration that holds the leases, or 0.
        number: u64,
    },
    Locks {
        ino: InodeId,
        locks: Vec<FileLock>,
        /// The handles that have lost a lock.
        lost: Vec<u64>,
    },
    Operation {
        shard: ShardId,
        place: u64,
        logged: Cow<'a, LoggedOp>,
        named: Named,
        request: Option<u64>,
    },
    /// The shard's operations up to this log position may have been sent as the mutation `sequence`.
    Batch {
        shard: ShardId,
        sent_to: u64,
        sequence: u64,
    },
    /// The shard's log has outlived its delegations.
    LogReplay {
        shard: ShardId,
        since_ms: i64,
    },
    /// The files whose locks were lost meanwhile.
    Withheld {
        shard: ShardId,
        files: Vec<InodeId>,
    },
    /// The record's data is a piece of a stripe whose commit is in the log.
    StripePiece {
        stripe: StripeId,
        geometry: Geometry,
        chunk_bytes: u32,
    },
    /// The session has allocated these, and may not have committed them.
    Stripes(Cow<'a, [StripeId]>),
    /// The session may have pinned these.
    Pins {
        shard: ShardId,
        number: u64,
        stripes: Cow<'a, [StripeId]>,
    },
    /// The shard has opened the file with its creation. Only a close ends that, and no registration.
    Created {
        ino: InodeId,
    },
    /// The mutation that decides a [`Request`] may have been sent.
    Sent {
        request: u64,
        shard: ShardId,
        id: OpId,
    },
    /// A [`Request`] has run, and the record of its change is gone.
    Completed {
        request: u64,
        created: Option<InodeId>,
    },
    /// The error that the next sync of the whole filesystem reports.
    Loss(Errno),
    /// See [`Notes`].
    Note(Bytes),
    /// The record's data is mapped pages before an application's stores, followed by those pages after them.
    Patch {
        ino: InodeId,
        offset: u64,
    },
    /// The record's data is dirty.
    Write(WriteEntry),
    /// The file's dirty data has outlived its lease.
    WriteReplay {
        ino: InodeId,
        since_ms: i64,
    },
    /// The file's modification time was set after its earlier writes.
    TimeSet {
        ino: InodeId,
    },
    /// A truncation is in flight that discards dirty data.
    Truncation {
        ino: InodeId,
        size: u64,
    },
    /// The file's appended data up to `end` may have been committed as the mutation `sequence`.
    Append {
        ino: InodeId,
        end: u64,
        sequence: u64,
    },
    /// A replayed create whose file may still lack this directory entry.
    Displaced {
        create: LoggedOp,
        entry: Option<(InodeId, Bytes)>,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SessionEntry {
    pub id: SessionId,
    pub filesystem: (String, FsId),
    pub shards: u16,
    pub level: Level,
    pub is_encrypted: bool,
    pub renewal_interval_ms: u64,
    pub numbers_from: u64,
    pub reopens_as: Option<(String, Option<Bytes>)>,
    /// When the leases' clock started, by [`forebay_direct::monotonic_ns`].
    pub clock_start_ns: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WriteEntry {
    pub ino: InodeId,
    pub offset: u64,
    pub at: Option<Timestamp>,
    pub drop_privileges: bool,
    pub appends: bool,
    pub has_range_lease: bool,
    /// The bytes of mapped pages that no application has stored.
    pub padding: crate::write_back::Padding,
    pub request: Option<u64>,
}

/// Something of which the journal has only the newest entry.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    Session,
    LeaseExpiry(ShardId),
    Locks(InodeId),
    Withheld(ShardId),
    Created(InodeId),
    Loss,
}

/// Adds records that the client does not interpret to its journal. A [recovery](crate::Recovery::notes) returns them.
#[derive(Clone)]
pub struct Notes(pub(crate) Recorder);

impl Notes {
    /// Adds a note, which stays until the result is dropped. Replaces `data` with the journal's copy.
    #[must_use]
    pub fn add(&self, head: Bytes, data: &mut Bytes) -> Option<Record> {
        self.0.add_with(&Entry::Note(head), data)
    }
}

/// Writes entries, once it has a journal. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Shared>);

#[derive(Default)]
struct Shared {
    journal: OnceLock<Journal>,
    last_order: AtomicU64,
    newest: Mutex<HashMap<Subject, Record>>,
}

impl Recorder {
    pub fn start(&self, journal: Journal) {
        self.0.journal.get_or_init(|| journal);
    }

    pub fn journal(&self) -> Option<&Journal> {
        self.0.journal.get()
    }

    fn next_order(&self) -> u64 {
        self.0.last_order.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn add(&self, entry: &Entry<'_>) -> Option<Record> {
        self.add_with(entry, &mut Bytes::new())
    }

    /// Also replaces `data` with the journal's copy.
    pub fn add_with(&self, entry: &Entry<'_>, data: &mut Bytes) -> Option<Record> {
        self.journal()?;
        self.add_at(self.next_order(), entry, crc32c(data), data)
    }

    fn add_at(&self, order: u64, entry: &Entry<'_>, data_crc: u32, data: &mut Bytes) -> Option<Record> {
        let journal = self.journal()?;
        let mut head = forebay_wire::encode_after(Vec::with_capacity(128), &(order, data_crc, entry));
        head.extend(crc32c(&head).to_le_bytes());
        let record = journal.add(&head, std::mem::take(data));
        *data = record.data().clone();
        Some(record)
    }

    /// Replaces or removes the entry of a subject.
    pub fn set(&self, subject: Subject, entry: impl FnOnce() -> Option<Entry<'static>>) {
        if self.journal().is_some() {
            let entry = entry();
            let mut newest = self.0.newest.lock().unwrap_or_else(PoisonError::into_inner);
            match entry.and_then(|entry| self.add(&entry)) {
                Some(record) => newest.insert(subject, record),
                None => newest.remove(&subject),
            };
        }
    }
}

/// Returns the entries of a journal with their data, oldest first.
pub(crate) fn read(file: &std::fs::File) -> io::Result<Vec<(Entry<'static>, Bytes)>> {
    let decode = |(head, data): (Bytes, Bytes)| {
        let (head, _) = head.split_last_chunk().filter(|(head, crc)| crc32c(head).to_le_bytes() == **crc)?;
        let (order, data_crc, entry): (u64, u32, Entry<'static>) = forebay_wire::decode(head).ok()?;
        (crc32c(&data) == data_crc).then_some((order, (entry, data)))
    };
    let all: Option<Vec<_>> = Journal::read(file)?.into_iter().map(decode).collect();
    let mut all = all.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the journal is damaged"))?;
    all.sort_by_key(|(order, _)| *order);
    Ok(all.into_iter().map(|(_, entry)| entry).collect())
}
