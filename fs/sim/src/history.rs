//! The history that the checkers examine: each client operation with its result and times.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::{Attr, Errno, FileKind, InodeId, LockKind, LockMode, OpId, SessionId, ShardId};
use forebay_wire::meta::RenameHow;

use crate::check::log::Logs;

/// A session's delegated tree of one shard, after a given number of local operations.
pub(crate) type Seen = (SessionId, ShardId, u64);

/// A name in a directory.
pub(crate) type Place = (InodeId, Bytes);

/// An operation of a program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Op {
    Create {
        at: Place,
        exclusive: bool,
        open: bool,
    },
    Mkdir {
        at: Place,
    },
    Unlink {
        at: Place,
    },
    Rmdir {
        at: Place,
    },
    Rename {
        from: Place,
        to: Place,
        how: RenameHow,
    },
    Link {
        ino: InodeId,
        at: Place,
    },
    /// Sets attributes to values that are unique to this operation.
    SetAttr {
        ino: InodeId,
        mark: i64,
    },
    /// Reserves a range that depends on `mark`.
    Reserve {
        ino: InodeId,
        mark: u64,
    },
    /// Writes data that is unique to this operation.
    Write {
        ino: InodeId,
    },
    Lookup {
        at: Place,
    },
    GetAttr {
        ino: InodeId,
    },
    ReadDir {
        dir: InodeId,
    },
    Open {
        ino: InodeId,
        write: bool,
    },
    Close {
        ino: InodeId,
    },
    /// Reports an open file to the shard again.
    Reopen {
        ino: InodeId,
    },
    /// Reports a file as closed after an open with an unknown outcome.
    Forget {
        ino: InodeId,
    },
    /// Makes all earlier operations durable.
    Sync,
    /// Takes a lock, either without waiting or with a timeout.
    Lock {
        ino: InodeId,
        wish: WantedLock,
        wait_limit_ns: Option<u64>,
    },
    Unlock {
        ino: InodeId,
        wish: WantedLock,
    },
    /// Releases all of a program's locks on a file, as closing it does.
    CloseLocks {
        ino: InodeId,
    },
}

/// A requested lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WantedLock {
    pub kind: LockKind,
    pub first: u64,
    pub last: u64,
    pub mode: LockMode,
}

/// An operation's result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Found {
    Entry {
        ino: InodeId,
        kind: FileKind,
        attr: Option<Attr>,
        created: bool,
    },
    Attr(Box<Attr>),
    /// The attributes of each partition of a split directory, and whether they came from the cache.
    Parts(Vec<(Attr, bool)>),
    Names(Vec<(Bytes, InodeId)>),
    Done,
    /// A sync reported lost operations.
    Lost,
    Refused(Errno),
}

/// An operation with its answer.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub client: u32,
    pub op: Op,
    /// When it started.
    pub start: u64,
    /// Its end time and result, or `None` if the outcome is unknown.
    pub end: Option<(u64, Found)>,
    /// It was answered from the client's cache.
    pub cached: bool,
    /// The delegated tree that it read or changed.
    pub mirror: Option<Seen>,
    /// The delegated trees that supplied attributes of partitions.
    pub part_mirrors: Vec<Seen>,
    /// It is in the operation log, at the position given by `mirror`.
    pub logged: bool,
    /// Other clients may have missed it until this time.
    pub doubtful_until: Option<u64>,
    /// For a write: the last mutation that carried it, and when the client learned of its commit.
    pub commit: Option<OpId>,
    pub acknowledged_at: Option<u64>,
    /// A write that others may miss, because its lease expired before it was committed.
    pub in_doubt: bool,
    /// For a write: its offset, whether it was buffered under a range lease, and whether it was still uncommitted when
    /// its lease was reclaimed.
    pub offset: Option<u64>,
    pub ranged: bool,
    pub reclaimed: bool,
}

/// All operations, in starting order.
#[derive(Default)]
pub(crate) struct History {
    pub records: Vec<Record>,
    by_id: BTreeMap<OpId, usize>,
}

impl History {
    pub fn begin(&mut self, client: u32, op: Op, start: u64) -> usize {
        self.records.push(Record {
            client,
            op,
            start,
            end: None,
            cached: false,
            mirror: None,
            part_mirrors: Vec::new(),
            logged: false,
            doubtful_until: None,
            commit: None,
            acknowledged_at: None,
            in_doubt: false,
            offset: None,
            ranged: false,
            reclaimed: false,
        });
        self.records.len() - 1
    }

    /// Associates an operation with the mutation that carries it.
    pub fn name(&mut self, record: usize, id: OpId) {
        self.by_id.insert(id, record);
    }

    pub fn end(&mut self, record: usize, at: u64, found: Found) {
        self.records[record].end = Some((at, found));
    }

    /// The operation that a mutation belongs to.
    pub fn of(&self, id: OpId) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// Returns the longest duration so far of any operation of the selected clients, excluding lock waits.
    pub fn longest_ns(&self, now: u64, counts: impl Fn(u32) -> bool) -> u64 {
        let waits = self.records.iter().filter(|record| !matches!(record.op, Op::Lock { .. }) && counts(record.client));
        waits
            .map(|record| record.end.as_ref().map_or(now, |(end, _)| *end).saturating_sub(record.start))
            .max()
            .unwrap_or(0)
    }

    /// Counts the reservations that went into an operation log.
    pub fn logged_reservations(&self) -> usize {
        self.records.iter().filter(|record| record.logged && matches!(record.op, Op::Reserve { .. })).count()
    }

    /// Marks the operations that may have been invisible to others for a while after their reply.
    pub fn doubt(&mut self, logs: &Logs) {
        for record in self.records.iter_mut().filter(|record| record.logged) {
            record.doubtful_until = record.mirror.and_then(|seen| logs.doubtful_until(seen));
        }
    }

    /// Returns the latest time at which an operation may take effect.
    pub fn end_of(&self, record: usize) -> u64 {
        let Record { op, end, doubtful_until, acknowledged_at, .. } = &self.records[record];
        if matches!(op, Op::Write { .. }) {
            // A buffered write reaches the shard after it has returned.
            return acknowledged_at.unwrap_or(u64::MAX);
        }
        end.as_ref().map_or(u64::MAX, |(end, _)| doubtful_until.map_or(*end, |doubtful| doubtful.max(*end)))
    }
}
