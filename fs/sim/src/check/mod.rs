//! Checkers: what must hold whatever happens.
//!
//! While the world runs, [`Watch`] notes what every log entry changes when the first replica applies it, and that every
//! other replica comes to the same. That gives each *register* (a name in a directory, or an inode's attributes) its order
//! of values, which is the order of the log of the shard that it is in. At the end, histories of clients are held against it:
//!
//! * [`namespace`]: every operation has changed exactly those names that POSIX says, and by its answer, once;
//! * [`linear`]: every register is linearizable;
//! * [`replicas`]: replicas are equal, [`forebay_meta::Shard::fsck`] finds nothing, the tree is whole, no orphan is left;
//! * [`examine`]: `forebay fsck` finds nothing, while the world runs and at rest;
//! * [`leases`], while the world runs: no two clients believe with an exclusive lease among them;
//! * [`locks`], likewise: no two programs believe in locks that cannot be held together;
//! * [`log`]: what clients did by themselves their shards come to as well, in order, and what was synced is safe;
//! * [`writes`]: what was written to a file is seen by whoever reads it afterwards.

pub(crate) mod examine;
pub(crate) mod leases;
pub(crate) mod linear;
pub(crate) mod locks;
pub(crate) mod log;
pub(crate) mod namespace;
pub(crate) mod news;
pub(crate) mod replicas;
pub(crate) mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use forebay_meta::{Applied, Effect, Entry, Input, Shard};
use forebay_types::{Attr, Cred, FileKind, HostId, InodeId, LogPosition, OpId, SessionId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, Mutation, PeerAction, PeerStep, ReadOp, TxnId};

use crate::digest::Digest;
use crate::disk::Store;
use crate::history::Place;
use crate::host::{FS, nothing_open};

/// A rule that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Which.
    pub rule: Rule,
    /// How.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.detail)
    }
}

/// What must hold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rule {
    /// Replicas come to the same with the same entry, and end with the same state.
    ReplicasAgree,
    /// The checks of a shard's own tables find nothing.
    FsckClean,
    /// Every operation changes what POSIX says that it changes, by its answer.
    Namespace,
    /// No operation happens twice, however often it is sent.
    ExactlyOnce,
    /// Every read sees what was written before it, and time does not run backwards.
    Linearizable,
    /// While a session has an exclusive lease nobody else believes anything.
    LeasesExclusive,
    /// No two programs have locks that cannot be held together, unless one of them has been told that its lock is lost.
    LocksExclusive,
    /// Its shard comes to what a client has come to by itself in a directory delegated to it.
    LogAgrees,
    /// What was synced is done; what was not may be lost, the last first, and its author hears of it with its next sync.
    SyncedStays,
    /// What was written to a file is in it for whoever looks afterwards, on any node.
    WritesSeen,
    /// A file that is open does not vanish.
    OpenFilesStay,
    /// Once nothing goes wrong any more everything comes to rest.
    ComesToRest,
    /// At rest everything is reachable by its names, and there are no orphans.
    TreeWhole,
    /// A read tells the bytes that were written there, and no others.
    BytesRight,
    /// At rest all chunks of what files name are where they should be, as they were written.
    RedundancyWhole,
    /// At rest drives count as much as they have of what files name.
    SpaceCounted,
}

/// What a name stands for.
pub(crate) type Target = Option<(InodeId, FileKind)>;

/// A change of a name.
#[derive(Clone, Debug)]
pub(crate) struct NameWrite {
    pub at: u64,
    pub op: Option<OpId>,
    pub before: Target,
    pub after: Target,
}

/// A change of an inode's attributes; none where it is gone.
#[derive(Clone, Debug)]
pub(crate) struct AttrWrite {
    pub at: u64,
    pub op: Option<OpId>,
    pub attr: Option<Attr>,
}

pub(crate) type Listing = BTreeMap<Bytes, (InodeId, FileKind)>;

/// See the module.
#[derive(Default)]
pub(crate) struct Watch {
    pub now: u64,
    pub names: BTreeMap<Place, Vec<NameWrite>>,
    pub attrs: BTreeMap<InodeId, Vec<AttrWrite>>,
    pub violations: Vec<Violation>,
    /// What applying each entry of each shard came to.
    entries: BTreeMap<ShardId, BTreeMap<u64, u64>>,
    listings: BTreeMap<InodeId, Listing>,
    /// The directory of each part of one that is split, and its parts but the first.
    homes: BTreeMap<InodeId, InodeId>,
    parts: BTreeMap<InodeId, Vec<InodeId>>,
    /// The operations that transactions carry out.
    transactions: BTreeMap<TxnId, OpId>,
    /// Mutations whose transactions go on, where there are news.
    pending: BTreeMap<OpId, Mutation>,
    pub log: log::Logs,
    pub taken: Vec<locks::Taken>,
    /// What was carried out, for who keeps a book of it; none where nobody does.
    pub news: Option<Vec<news::News>>,
}

impl Watch {
    /// One that also tells what was carried out.
    pub fn with_news() -> Self {
        Self { news: Some(Vec::new()), ..Self::default() }
    }

    pub fn violated(&mut self, rule: Rule, detail: String) {
        self.violations.push(Violation { rule, detail });
    }

    /// A replica has passed over an entry that says nothing to its shard.
    pub fn passed(&mut self, shard: ShardId, at: LogPosition, members: Option<&[u8]>) {
        let mut digest = Digest::new();
        digest.number(at.term);
        digest.bytes(members.unwrap_or_default());
        self.note(shard, at, digest.value(), "an entry without content");
    }

    /// A replica has applied an entry; whether it was the first.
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
        digest.debug(applied);
        if !self.note(shard.id(), at, digest.value(), &format!("{host} came to {applied:?}")) {
            return;
        }
        if let Some(news) = &mut self.news {
            news.extend(news::News::of(shard, entry, applied, &mut self.pending));
        }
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
            let attr = shard.attr(FS, *ino).expect("the store works");
            let last = self.attrs.get_mut(ino).and_then(|writes| writes.last_mut());
            // It may be open for somebody, for all that the leader knows: then it has no name, and is there.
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

    /// The directory as everybody sees it: of a part, what it is a part of.
    pub fn home(&self, ino: InodeId) -> InodeId {
        self.homes.get(&ino).copied().unwrap_or(ino)
    }

    /// What a name stands for in the other parts of a directory: one that is on its way is in two.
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
