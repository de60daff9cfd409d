//! Checkers for the invariants that must hold under any faults.
//!
//! During a run, [`Watch`] records what each log entry changes when the first replica applies it, and checks that the
//! other replicas agree. This gives every *register* (a directory entry, or an inode's attributes) its order of values.
//! The clients' histories are checked against that at the end:
//!
//! * [`namespace`]: each operation changed exactly the names that POSIX and its reply imply, once;
//! * [`linear`]: every register is linearizable;
//! * [`replicas`]: replicas are equal, [`forebay_meta::Shard::fsck`] finds nothing, the tree is connected, and no
//!   orphan is left;
//! * [`examine`]: `forebay fsck` finds nothing, during the run and afterwards;
//! * [`leases`], during the run: an exclusive lease excludes all others, and range leases are disjoint;
//! * [`locks`], during the run: no conflicting locks are held;
//! * [`log`]: shards replay delegated operations in order with the same result, and synced ones are durable;
//! * [`snapshots`]: each snapshot is a whole tree, has all earlier writes, and never changes;
//! * [`writes`]: a completed write is visible to every later read, and is committed before later writes to its bytes.

pub(crate) mod examine;
pub(crate) mod leases;
pub(crate) mod linear;
pub(crate) mod locks;
pub(crate) mod log;
pub(crate) mod namespace;
pub(crate) mod replicas;
pub(crate) mod snapshots;
pub(crate) mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use forebay_meta::{Applied, Effect, Entry, Input, Shard};
use forebay_types::{Attr, Cred, FileKind, HostId, InodeId, LogPosition, OpId, SessionId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, PeerAction, PeerStep, ReadOp, TxnId};

use crate::digest::Digest;
use crate::disk::Store;
use crate::history::Place;
use crate::host::{FS, nothing_open};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The invariant.
    pub rule: Rule,
    /// What was observed.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.detail)
    }
}

/// An invariant that the simulator checks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rule {
    /// Replicas get the same result from each entry, and end in the same state.
    ReplicasAgree,
    /// The checks of a shard's own tables find nothing.
    FsckClean,
    /// Each operation changes what POSIX and its reply imply.
    Namespace,
    /// No operation happens twice, however often it is sent.
    ExactlyOnce,
    /// Every read sees what was written before it, and time does not run backwards.
    Linearizable,
    /// While a session holds an exclusive lease, no other session caches the inode. While it holds a range lease, none
    /// caches the inode or holds any of those bytes.
    LeasesExclusive,
    /// No two programs have locks that cannot be held together, unless one of them has been told that its lock is lost.
    LocksExclusive,
    /// The shard's replay of a delegated operation gives the client's result.
    LogAgrees,
    /// Synced operations are durable. Others may be lost, newest first, and the next sync reports it.
    SyncedStays,
    /// A completed write is visible to later reads on any node.
    WritesSeen,
    /// A completed write never overwrites a later one.
    WritesOrdered,
    /// A file that is open does not vanish.
    OpenFilesStay,
    /// After faults stop, the cluster becomes quiescent.
    ComesToRest,
    /// When quiescent, every inode is reachable and there are no orphans.
    TreeWhole,

    /// A snapshot is a whole tree, holds every write that completed before it began, and never changes.
    SnapshotRight,
}

/// The inode that a name refers to, if any.
pub(crate) type Target = Option<(InodeId, FileKind)>;

/// A change of a name.
#[derive(Clone, Debug)]
pub(crate) struct NameWrite {
    pub at: u64,
    pub op: Option<OpId>,
    pub before: Target,
    pub after: Target,
}

/// A change of an inode's attributes; `None` if the inode was deleted.
#[derive(Clone, Debug)]
pub(crate) struct AttrWrite {
    pub at: u64,
    pub op: Option<OpId>,
    pub attr: Option<Attr>,
}

pub(crate) type Listing = BTreeMap<Bytes, (InodeId, FileKind)>;

/// The recorded order of all register values, and the violations found so far.
#[derive(Default)]
pub(crate) struct Watch {
    pub now: u64,
    pub names: BTreeMap<Place, Vec<NameWrite>>,
    pub attrs: BTreeMap<InodeId, Vec<AttrWrite>>,
    pub violations: Vec<Violation>,
    /// A digest of each entry's result, by shard and index.
    entries: BTreeMap<ShardId, BTreeMap<u64, u64>>,
    listings: BTreeMap<InodeId, Listing>,
    /// For split directories: each partition's directory, and each directory's additional partitions.
    homes: BTreeMap<InodeId, InodeId>,
    parts: BTreeMap<InodeId, Vec<InodeId>>,
    /// The operations that transactions carry out.
    transactions: BTreeMap<TxnId, OpId>,
    pub log: log::Logs,
    pub taken: Vec<locks::Taken>,
    pub snapshots: snapshots::Snapshots,
}

impl Watch {
    pub fn violated(&mut self, rule: Rule, detail: String) {
        self.violations.push(Violation { rule, detail });
    }

    /// Records that a replica skipped an entry without shard content.
    pub fn passed(&mut self, shard: ShardId, at: LogPosition, members: Option<&[u8]>) {
        let mut digest = Digest::new();
        digest.number(at.term);
        digest.bytes(members.unwrap_or_default());
        self.note(shard, at, digest.value(), "an entry without content");
    }

    /// Records an entry's digest, and returns whether this replica applied it first.
    fn note(&mut self, shard: ShardId, at: LogPosition, digest: u64, what: &str) -> bool {
        let known = self.entries.entry(shard).or_default();
        match known.get(&at.index) {
            Some(same) if *same == digest => false,
            Some(_) => {
                let detail = format!("{shard} has two histories at {}: {what}", at.index);
                self.violated(Rule::ReplicasAgree, detail);
                false
            }
            None => {
                known.insert(at.index, digest);
                true
            }
        }
    }

    /// The operation that an entry belongs to.
    fn operation(&mut self, entry: &Entry, applied: &Applied) -> Option<OpId> {
        let sent = applied.effects.iter().filter_map(|effect| match effect {
            Effect::Send(round) => Some(round.txn),
            _ => None,
        });
        let op = match &entry.input {
            Input::Peer(step) => self.transactions.get(&step.txn).copied(),
            _ => applied.operation,
        };
        self.transactions.extend(sent.filter_map(|txn| Some((txn, op?))));
        op
    }

    /// A replica has applied an entry.
    pub fn applied(&mut self, host: HostId, shard: &Shard<Store>, at: LogPosition, entry: &Entry, applied: &Applied) {
        let mut digest = Digest::new();
        digest.number(at.term);
        digest.debug(entry);
        // Each host suggests splits by its own threshold. Only the leader acts on them, by logging an entry.
        let effects = applied.effects.iter().filter(|effect| !matches!(effect, Effect::Crowded { .. }));
        digest.debug(&Applied { effects: effects.cloned().collect(), ..applied.clone() });
        if !self.note(shard.id(), at, digest.value(), &format!("{host} came to {applied:?}")) {
            return;
        }
        self.note_snapshot_step(shard, entry, applied);
        let operation = self.operation(entry, applied);
        if let Input::Peer(PeerStep { action: PeerAction::MakePart { ino, dir, .. }, .. }) = &entry.input
            && self.homes.insert(*ino, *dir).is_none()
        {
            self.parts.entry(*dir).or_default().push(*ino);
        }
        let log = match &entry.input {
            Input::Mutate(mutation) if matches!(mutation.op, MutateOp::Logged { .. }) => Some(mutation.id),
            _ => None,
        };
        if let (Some(batch), Some(MetaReply::Logged { failed, .. })) = (log, &applied.reply) {
            self.log_done(batch, failed);
        }
        for (_, ino) in applied.changed.iter().filter(|(fs, _)| *fs == FS) {
            let attr = shard.attr(FS, *ino).expect("store failed");
            let last = self.attrs.get_mut(ino).and_then(|writes| writes.last_mut());
            // The leader may consider it open, in which case it still exists without a name.
            let orphan = attr.filter(|attr| attr.nlink == 0 && log.is_some());
            if let (Some(last), Some(_)) = (last, orphan) {
                last.attr = last.attr.or(orphan);
            }
            let known = self.attrs.get(ino).and_then(|writes| writes.last()).and_then(|last| last.attr);
            if log.is_some() && known != attr {
                let detail = format!("{ino} is {attr:?} at its shard and was {known:?} at its client after {log:?}");
                self.violated(Rule::LogAgrees, detail);
            }
            self.note_attr(*ino, attr, operation);
            let was_directory = self.listings.contains_key(ino);
            if was_directory || attr.is_some_and(|attr| attr.kind == FileKind::Directory) {
                let names = listing(shard, *ino);
                let known = self.listings.get(ino).cloned().unwrap_or_default();
                if log.is_some() && known != names {
                    let detail = format!("{ino} has {names:?} at its shard and {known:?} at its client after {log:?}");
                    self.violated(Rule::LogAgrees, detail);
                }
                self.note_names(*ino, names, operation);
            }
        }
    }

    fn note_attr(&mut self, ino: InodeId, attr: Option<Attr>, op: Option<OpId>) {
        self.write_attr(ino, attr, self.now, op);
    }

    fn write_attr(&mut self, ino: InodeId, attr: Option<Attr>, at: u64, op: Option<OpId>) {
        let writes = self.attrs.entry(ino).or_default();
        if writes.last().and_then(|last| last.attr) != attr {
            writes.push(AttrWrite { at, op, attr });
        }
    }

    fn write_name(&mut self, (dir, name): Place, before: Target, after: Target, at: u64, op: Option<OpId>) {
        let listing = self.listings.entry(dir).or_default();
        match after {
            Some(target) => drop(listing.insert(name.clone(), target)),
            None => drop(listing.remove(&name)),
        }
        if let (Some((ino, FileKind::Directory)), true) = (after, before.is_none()) {
            self.listings.entry(ino).or_default();
        }
        if before != after {
            self.names.entry((self.home(dir), name)).or_default().push(NameWrite { at, op, before, after });
        }
    }

    /// Maps a partition to its directory, and any other inode to itself.
    pub fn home(&self, ino: InodeId) -> InodeId {
        self.homes.get(&ino).copied().unwrap_or(ino)
    }

    /// Looks a name up in the directory's other partitions. A moving entry is in two of them.
    fn elsewhere(&self, part: InodeId, name: &[u8]) -> Target {
        let home = self.home(part);
        let parts = self.parts.get(&home).into_iter().flatten().chain([&home]);
        parts.filter(|other| **other != part).find_map(|other| self.listings.get(other)?.get(name).copied())
    }

    fn note_names(&mut self, dir: InodeId, now: Listing, op: Option<OpId>) {
        let before = self.listings.insert(dir, now.clone()).unwrap_or_default();
        let (home, all) = (self.home(dir), before.keys().chain(now.keys()).collect::<BTreeSet<&Bytes>>());
        for name in all {
            let (before, after) = (before.get(name).copied(), now.get(name).copied());
            if before == after {
                continue;
            }
            let elsewhere = self.elsewhere(dir, name);
            if after.is_some() && elsewhere.is_some() && after != elsewhere {
                let detail = format!("{name:?} of {home} is {after:?} in {dir} and {elsewhere:?} in another part");
                self.violated(Rule::Namespace, detail);
            }
            let (before, after) = (before.or(elsewhere), after.or(elsewhere));
            if before != after {
                let write = NameWrite { at: self.now, op, before, after };
                self.names.entry((home, name.clone())).or_default().push(write);
            }
        }
    }
}

/// All names of a directory, or of a part of one, as a replica has them.
pub(crate) fn listing(shard: &Shard<Store>, dir: InodeId) -> Listing {
    let (after, below, limit, with_attrs, held) = (2, u64::MAX, u32::MAX, false, true);
    let op = ReadOp::ReadPart { part: dir, after, below, limit, with_attrs, held };
    match shard.read(FS, SessionId(0), &Cred::ROOT, &op, &mut nothing_open()) {
        MetaReply::Entries { entries, .. } => {
            entries.into_iter().map(|entry| (entry.name, (entry.ino, entry.kind))).collect()
        }
        _ => Listing::new(),
    }
}
