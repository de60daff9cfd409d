//! The [`Shard`] state machine: preparing and applying log entries, and queries for the leader's background work.

use std::collections::BTreeSet;

use forebay_env::{Batch, Durability, Key, Kv, Prefixed, Visitor};
use forebay_types::{Attr, FileKind, FsId, InodeId, LogPosition, OpId, SessionId, ShardId, StripeId, Timestamp};
use forebay_wire::meta::rewrite::RewriteOp;
use forebay_wire::meta::{
    FileExchange, LinkEffect, LoggedOp, MetaError, MetaReply, MutateOp, Mutation, Pause, PeerAction, PeerStep,
    QuotaState, TxnId,
};

use crate::data::placement::Placement;
use crate::data::receipt::ReceiptKey;
use crate::data::{ragged, slots, stripes};
use crate::entry::{Applied, Entry, Input};
use crate::error::{Fault, ShardError};
use crate::fsck::Watch;
use crate::key::{self, Keys, StatePrefix};
use crate::leader::lock::LostLockMark;
use crate::leader::open::OpenTable;
use crate::namespace::split;
use crate::quota::{self, Enforce};
use crate::record::{Dentry, Inode, SessionRecord, SlotRecord, TxnRecord, decode};
use crate::snapshot::{Snapshots, versions};
use crate::tx::Tx;
use crate::{ops, session, txn};

/// The settings of a shard that are not part of its replicated state.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub shard: ShardId,
    /// The number of shards in the cluster; never changes.
    pub shard_count: u16,
    /// The key that verifies chunk receipts.
    pub receipt_key: ReceiptKey,
    /// Directories with more entries are split across shards; [`u64::MAX`] disables splitting. Only the leader's
    /// value counts, because it is [logged](Entry::split_above).
    pub split_above: u64,
    /// How many entries move at a time during a split, at least 1. Stored state depends on it, so it must always be the
    /// same on all replicas: [`SPLIT_WINDOW`](crate::SPLIT_WINDOW), except in tests.
    pub split_window: usize,
}

/// One partition of the namespace. The crate documentation gives the order of calls.
pub struct Shard<K: Kv> {
    kv: K,
    config: ShardConfig,
    keys: Keys,
    applied: LogPosition,
    watch: Watch,
    snapshots: Snapshots,
    /// The keys of the locked names. A scan of their table is slow, because it consists of tombstones.
    locked_names: BTreeSet<Key>,
}

pub(crate) fn encode_position(at: LogPosition) -> Vec<u8> {
    [at.index.to_be_bytes(), at.term.to_be_bytes()].concat()
}

pub(crate) fn decode_position(bytes: &[u8]) -> LogPosition {
    LogPosition { index: key::number(bytes, 0), term: key::number(bytes, 8) }
}

impl<K: Kv> Shard<K> {
    /// Opens a shard over a store, which may be empty.
    pub fn open(kv: K, config: ShardConfig) -> Result<Self, ShardError> {
        let keys = Keys(slot(&kv, config.shard)?, config.shard);
        let applied = kv.get(&keys.applied())?.map_or(LogPosition::default(), |bytes| decode_position(&bytes));
        let snapshots = Snapshots::load(&kv, keys)?;
        let (start, end) = keys.all(b'N');
        let locked_names = kv.scan(&start, &end, usize::MAX)?.into_iter().map(|(key, _)| key).collect();
        Ok(Self { kv, config, keys, applied, watch: Watch::default(), snapshots, locked_names })
    }

    /// This shard's id.
    pub fn id(&self) -> ShardId {
        self.config.shard
    }

    /// The last entry applied.
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The Raft group's members as of [`Self::applied`], as passed to [`Self::set_members`]; `None` if none are stored.
    pub fn members(&self) -> Result<Option<Vec<u8>>, ShardError> {
        Ok(self.kv.get(&self.keys.members())?)
    }

    /// The initial writes for a new replica whose group starts at `at` with these members.
    pub fn first_batch(shard: ShardId, at: LogPosition, members: Vec<u8>) -> Batch {
        let keys = Keys(StatePrefix::FIRST, shard);
        let mut batch = Batch::default();
        batch.put(keys.applied(), encode_position(at));
        batch.put(keys.members(), members);
        batch
    }

    /// The cluster group's state within the store; empty except on shard 0. The cluster core reads it directly and
    /// changes it with [`Input::Cluster`].
    pub fn cluster_state(&self) -> Prefixed<&K> {
        Prefixed::new(&self.kv, self.keys.cluster(b""))
    }

    /// A handle for reading a snapshot for a new replica, concurrently with the shard's own work.
    pub fn export(&self) -> Export<K>
    where
        K: Clone,
    {
        Export { kv: self.kv.clone(), keys: self.keys }
    }

    /// Prefixes the keys of the cluster group's state as in the store, for the first batch of a new cluster.
    pub fn first_cluster_state(batch: Batch) -> Batch {
        let keys = Keys(StatePrefix::FIRST, ShardId(0));
        Batch { writes: batch.writes.into_iter().map(|(key, value)| (keys.cluster(&key), value)).collect() }
    }

    /// Turns an input into a log entry by deciding everything that the shard's state does not determine. Fails only if
    /// such a decision cannot be made. A failure changes nothing, and the request may be retried with the same id.
    ///
    /// An inode that the entry may remove cannot be opened until [`OpenTable::settle`] is called with the entry.
    pub fn prepare(
        &self,
        now: Timestamp,
        placement: &dyn Placement,
        opens: &mut OpenTable,
        mut input: Input,
    ) -> Result<Entry, MetaError> {
        self.snapshots.admit(&input)?;
        if let Input::Mutate(mutation) = &mut input {
            opens.need_registered(self.config.shard, mutation.id.session)?;
            opens.host_sequence.assign(self, mutation)?;
        }
        let mut entry = Entry {
            now,
            closed: Vec::new(),
            held: false,
            placements: Vec::new(),
            input: Input::Erased { stripes: Vec::new() },
            split_above: None,
            quiet_accesses: false,
            is_level_five: true,
        };
        match &mut input {
            Input::Mutate(mutation) => self.prepare_mutation(mutation, placement, opens, &mut entry)?,
            Input::Peer(PeerStep { fs, action, author, .. }) => match action {
                PeerAction::DropLink { ino, .. } | PeerAction::RemoveDirectory { ino, .. } => {
                    entry.closed.extend((!opens.is_open(*fs, *ino)).then_some(*ino));
                }
                PeerAction::DropUnchanged { ino, .. } => {
                    entry.closed.extend((!opens.is_open(*fs, *ino)).then_some(*ino));
                    entry.held = !opens.possible_users((*fs, *ino), *author, false).is_empty();
                }
                PeerAction::DropLinks { inodes } => {
                    entry.closed.extend(inodes.iter().filter(|ino| !opens.is_open(*fs, **ino)));
                }
                PeerAction::Relink { changes } => {
                    let lowered = changes.iter().filter(|change| change.effect == LinkEffect::Lowered);
                    entry.closed.extend(lowered.map(|change| change.ino).filter(|ino| !opens.is_open(*fs, *ino)));
                }
                PeerAction::PlaceName(new) => {
                    entry.closed.extend(self.closed(*fs, (new.parent, &new.name), opens, now)?);
                }
                _ => {}
            },
            Input::Reap { fs, ino } if opens.is_open(*fs, *ino) => return Err(MetaError::Busy),
            Input::Split { .. } => entry.split_above = Some(self.config.split_above),
            Input::Join { .. }
            | Input::Leave { .. }
            | Input::LeaveWith { .. }
            | Input::Digest { .. }
            | Input::Answer { .. }
            | Input::Reap { .. }
            | Input::Erased { .. }
            | Input::Slot { .. }
            | Input::Mended { .. }
            | Input::Lost { .. }
            | Input::Unconfirmed { .. }
            | Input::Packed { .. }
            | Input::Displace { .. }
            | Input::DisplaceFrom { .. }
            | Input::Heard { .. }
            | Input::Cluster { .. } => {}
        }
        entry.input = input;
        opens.begin(&entry);
        Ok(entry)
    }

    fn prepare_mutation(
        &self,
        mutation: &mut Mutation,
        placement: &dyn Placement,
        opens: &OpenTable,
        entry: &mut Entry,
    ) -> Result<(), MetaError> {
        let (fs, session) = (mutation.fs, mutation.id.session);
        let victim = match &mut mutation.op {
            MutateOp::Logged { ops } => {
                return ops.iter_mut().try_for_each(|it| self.prepare_logged(fs, it, opens, entry));
            }
            MutateOp::Replay(replay) => {
                return replay.ops.iter_mut().try_for_each(|it| self.prepare_logged(fs, &mut it.logged, opens, entry));
            }
            MutateOp::AllocateStripes { count, class } | MutateOp::AllocateTaggedStripes { count, class } => {
                let count = (*count).min(forebay_types::limits::STRIPES_PER_ALLOCATION);
                entry.placements = placement.pick(count, *class)?;
                None
            }
            MutateOp::CommitAll { receipts, .. }
            | MutateOp::ExchangeAll { receipts, .. }
            | MutateOp::Rewrite(RewriteOp::Admit { receipts, .. }) => {
                receipts.retain(|receipt| self.config.receipt_key.check_receipt(receipt));
                None
            }
            MutateOp::Commit { ino, receipts, .. }
            | MutateOp::Exchange { ino, receipts, .. }
            | MutateOp::ExchangeUnlessLast { file: FileExchange { ino, .. }, receipts } => {
                let key = &self.config.receipt_key;
                receipts.retain(|receipt| key.check_receipt(receipt));
                entry.held = opens.holds(fs, session, *ino);
                None
            }
            MutateOp::SetAttr { ino, .. } | MutateOp::Fallocate { ino, .. } | MutateOp::Reserve { ino, .. } => {
                entry.held = opens.holds_for_write(fs, session, *ino);
                None
            }
            MutateOp::CopyRange { from, to, .. } => {
                entry.held = opens.holds(fs, session, *from) && opens.holds_for_write(fs, session, *to);
                None
            }
            MutateOp::Accessed { ino, .. } => {
                entry.held = opens.holds(fs, session, *ino);
                None
            }
            op => op.victim(),
        };
        if let Some(victim) = victim {
            entry.closed.extend(self.closed(fs, victim, opens, entry.now)?);
        }
        Ok(())
    }

    fn prepare_logged(
        &self,
        fs: FsId,
        logged: &mut LoggedOp,
        opens: &OpenTable,
        entry: &mut Entry,
    ) -> Result<(), MetaError> {
        if let MutateOp::Commit { receipts, .. } | MutateOp::CommitAll { receipts, .. } = &mut logged.op {
            receipts.retain(|receipt| self.config.receipt_key.check_receipt(receipt));
        }
        if let Some(victim) = logged.op.victim() {
            entry.closed.extend(self.closed(fs, victim, opens, entry.now)?);
        }
        Ok(())
    }

    /// The inode that a name refers to, unless it is open.
    fn closed(
        &self,
        fs: FsId,
        (dir, name): (InodeId, &[u8]),
        opens: &OpenTable,
        now: Timestamp,
    ) -> Result<Option<InodeId>, MetaError> {
        let found: Option<Dentry> = self.view(now).get("dentry", &self.keys.dentry(fs, dir, name))?;
        Ok(found.map(|dentry| dentry.ino).filter(|ino| !opens.is_open(fs, *ino)))
    }

    /// Applies the next log entry. This is the only way state changes. The writes are buffered and become durable with
    /// the next flushed batch at the latest; until then the log must keep the entry for replay.
    pub fn apply(&mut self, at: LogPosition, entry: &Entry) -> Result<Applied, ShardError> {
        self.expect_next(at)?;
        let (mut tx, applied) = self.dry_run(entry)?;
        let named = std::mem::take(&mut tx.named);
        tx.put_raw(tx.keys.applied(), encode_position(at));
        let batch = tx.into_batch();
        for (key, value) in batch.writes.iter().filter(|(key, _)| key.get(3) == Some(&b'N')) {
            match value {
                Some(_) => self.locked_names.insert(key.clone()),
                None => self.locked_names.remove(key),
            };
        }
        self.kv.write(batch, Durability::Buffered)?;
        self.applied = at;
        self.watch.note(&named);
        if matches!(&entry.input, Input::Mutate(mutation) if matches!(mutation.op, MutateOp::Snapshot(_))) {
            self.snapshots = Snapshots::load(&self.kv, self.keys)?;
        }
        Ok(applied)
    }

    /// Computes the writes and the result of an entry as if it were the next one, without storing anything.
    fn dry_run(&self, entry: &Entry) -> Result<(Tx<'_>, Applied), ShardError> {
        let mut tx = self.view(entry.now);
        tx.closed = entry.closed.iter().copied().collect();
        tx.held = entry.held;
        tx.quietly_accessed = entry.quiet_accesses.then(Default::default);
        tx.is_level_five = entry.is_level_five;
        let reply = run(&mut tx, entry)?;
        let effects = std::mem::take(&mut tx.effects);
        let (mut changed, author, operation) = (tx.changed(), tx.author, tx.operation);
        if let Some(quiet) = &tx.quietly_accessed {
            changed.retain(|(_, ino)| !quiet.contains(ino));
        }
        let by_anyone = match &entry.input {
            // Its originator has made these changes in its own copy, and releases no lease before it has the reply.
            Input::Peer(PeerStep { action: PeerAction::Relink { .. }, .. }) => Vec::new(),
            Input::Peer(_) => tx.files_of(&changed)?,
            _ => Vec::new(),
        };
        let remote_dirs = std::mem::take(&mut tx.remote_dirs);
        Ok((tx, Applied { reply, effects, changed, by_anyone, remote_dirs, author, operation }))
    }

    /// Predicts the result of an in-flight entry that only records that a transaction has finished. All the
    /// transaction's work is then durable and any leader reaches the same result, so its
    /// [`Effect::Reply`](crate::Effect::Reply) may be sent early. The other effects must wait. Call this after an
    /// [`Input::Answer`] is proposed and after one is applied.
    pub fn early_reply(&self, entry: &Entry) -> Option<Applied> {
        let Input::Answer { txn, step, .. } = entry.input else { return None };
        // Ignore store errors here; they surface when the entry is applied.
        let is_done = txn::is_done_locally(&self.view(entry.now), txn, step).ok()?;
        is_done.then(|| self.dry_run(entry).ok()).flatten().map(|(_, applied)| applied)
    }

    /// Applies a log entry that carries no input, storing the group's new members if it has any.
    pub fn set_members(&mut self, at: LogPosition, members: Option<Vec<u8>>) -> Result<(), ShardError> {
        self.expect_next(at)?;
        let mut batch = Batch::default();
        if let Some(members) = members {
            batch.put(self.keys.members(), members);
        }
        batch.put(self.keys.applied(), encode_position(at));
        self.kv.write(batch, Durability::Buffered)?;
        self.applied = at;
        Ok(())
    }

    fn expect_next(&self, at: LogPosition) -> Result<(), ShardError> {
        if at.index == self.applied.index + 1 {
            return Ok(());
        }
        Err(ShardError::OutOfOrder { index: at.index, applied: self.applied.index })
    }

    /// Up to `limit` rounds of transaction steps that still wait for replies, oldest first. Send them after a restart,
    /// and again if no reply arrives.
    pub fn outbox(&self, limit: usize) -> Result<Vec<txn::Round>, ShardError> {
        let (start, end) = self.keys.all(b'T');
        let page = self.kv.scan(&start, &end, limit)?;
        page.iter().map(|(_, bytes)| decode("transaction", bytes).map(|t: TxnRecord| t.round)).collect()
    }

    /// The next round of one of this shard's transactions, given the replies to the logged round and the following
    /// ones. Returns `None` if the replies must be logged first.
    pub(crate) fn round_after(
        &self,
        txn: TxnId,
        step: u32,
        replies: &[MetaReply],
        now: Timestamp,
    ) -> Result<Option<txn::PredictedRound>, ShardError> {
        match txn::round_after(&mut self.view(now), txn, step, replies) {
            Ok(next) => Ok(next),
            Err(Fault::Broken(error)) => Err(error),
            Err(Fault::Refused(_)) => Ok(None),
        }
    }

    /// Up to `limit` unreferenced stripes whose recorded deadline has passed at `now`. Hosts use
    /// [`GarbageSweep`](crate::GarbageSweep) instead, because a wall clock can be wrong.
    pub fn garbage(&self, now: Timestamp, limit: usize) -> Result<Vec<StripeId>, ShardError> {
        let (start, end) = self.keys.garbage_until(now);
        Ok(self.kv.scan(&start, &end, limit)?.iter().map(|(key, _)| key::stripe_of(key)).collect())
    }

    /// Up to `limit` orphans, starting after `after`.
    pub fn orphans(&self, after: Option<(FsId, InodeId)>, limit: usize) -> Result<Vec<(FsId, InodeId)>, ShardError> {
        let (mut start, end) = self.keys.all(b'O');
        if let Some((fs, ino)) = after {
            start = key::after(&self.keys.orphan(fs, ino));
        }
        Ok(self.kv.scan(&start, &end, limit)?.iter().map(|(key, _)| (key::fs_of(key), key::ino_of(key))).collect())
    }

    /// Quotas of all filesystems (shard 0).
    pub fn quotas(&self) -> Result<Vec<(FsId, QuotaState)>, ShardError> {
        let (start, end) = self.keys.all(b'Y');
        let rows = self.kv.scan(&start, &end, usize::MAX)?;
        rows.iter().map(|(key, value)| Ok((key::fs_of(key), decode("quota", value)?))).collect()
    }

    /// Sessions that have changed something here and have not ended.
    pub fn sessions(&self) -> Result<Vec<SessionId>, ShardError> {
        Ok(self.live_sessions()?.into_iter().map(|(session, _)| session).collect())
    }

    /// Sessions that may have leases here and have not ended.
    pub fn joined(&self) -> Result<Vec<SessionId>, ShardError> {
        let joined = self.live_sessions()?.into_iter().filter(|(_, record)| record.joined);
        Ok(joined.map(|(session, _)| session).collect())
    }

    /// Sessions that may have lost file locks without knowing it, each with its mark.
    pub fn displaced(&self) -> Result<Vec<(SessionId, LostLockMark)>, ShardError> {
        let displaced = self.live_sessions()?.into_iter().filter(|(_, record)| record.displaced > 0);
        Ok(displaced.map(|(session, record)| (session, record.mark())).collect())
    }

    fn live_sessions(&self) -> Result<Vec<(SessionId, SessionRecord)>, ShardError> {
        let (start, end) = self.keys.all(b'Z');
        let mut live = Vec::new();
        for (key, bytes) in self.kv.scan(&start, &end, usize::MAX)? {
            let record: SessionRecord = decode("session", &bytes)?;
            live.extend((!record.ended).then(|| (SessionId(key::number(&key, key.len() - 8)), record)));
        }
        Ok(live)
    }

    /// Whether a session may hold leases here according to applied state; `None` if it has ended.
    pub fn has_joined(&self, session: SessionId) -> Result<Option<bool>, ShardError> {
        let record = self.kv.get(&self.keys.session(session))?;
        let record: SessionRecord = record.map(|bytes| decode("session", &bytes)).transpose()?.unwrap_or_default();
        Ok((!record.ended).then_some(record.joined))
    }

    /// Whether a mutation was applied and its session has not yet acknowledged the reply.
    pub fn has_stored_reply(&self, id: OpId) -> Result<bool, ShardError> {
        Ok(self.kv.get(&self.keys.reply(id))?.is_some())
    }

    /// The attributes of an inode of this shard, if it exists.
    pub fn attr(&self, fs: FsId, ino: InodeId) -> Result<Option<Attr>, ShardError> {
        let bytes = self.kv.get(&self.keys.inode(fs, ino))?;
        bytes.map(|bytes| decode("inode", &bytes).map(|inode: Inode| inode.attr)).transpose()
    }

    /// Looks up a name, ignoring any transaction's lock on it.
    pub fn find(&self, fs: FsId, dir: InodeId, name: &[u8]) -> Result<Option<(InodeId, FileKind)>, ShardError> {
        let bytes = self.kv.get(&self.keys.dentry(fs, dir, name))?;
        bytes.map(|bytes| decode("dentry", &bytes).map(|found: Dentry| (found.ino, found.kind))).transpose()
    }

    /// Whether an inode has lost its last link but still exists.
    pub fn is_orphan(&self, fs: FsId, ino: InodeId) -> Result<bool, ShardError> {
        Ok(self.kv.get(&self.keys.orphan(fs, ino))?.is_some())
    }

    /// The inputs that delete orphans whose last open has ended since the previous call. Call this after `Close` and
    /// after [`OpenTable::end_session`].
    pub fn reaps(&self, opens: &mut OpenTable) -> Result<Vec<Input>, ShardError> {
        let mut reaps = Vec::new();
        for (fs, ino) in opens.take_closed() {
            if self.is_orphan(fs, ino)? {
                reaps.push(Input::Reap { fs, ino });
            }
        }
        Ok(reaps)
    }

    pub(crate) fn kv(&self) -> &K {
        &self.kv
    }

    pub(crate) fn keys(&self) -> Keys {
        self.keys
    }

    /// The inodes that fsck is watching.
    pub(crate) fn watched(&self) -> &Watch {
        &self.watch
    }

    /// Starts recording which of these inodes gain names here, for [`Self::look`] to report. Replaces any earlier
    /// watch. The watch is not persistent: a reopened shard watches nothing.
    pub fn watch(&mut self, number: u64, fs: FsId, inodes: impl IntoIterator<Item = InodeId>) {
        self.watch = Watch::new(number, fs, inodes);
    }

    /// The filesystems that have inodes here.
    pub(crate) fn filesystems(&self) -> Result<Vec<FsId>, ShardError> {
        let (mut start, end) = self.keys.all(b'I');
        let mut found = Vec::new();
        while let Some((key, _)) = self.kv.scan(&start, &end, 1)?.first() {
            let fs = key::fs_of(key);
            found.push(fs);
            start = key::after(&key[..8]);
        }
        Ok(found)
    }

    pub(crate) fn view(&self, now: Timestamp) -> Tx<'_> {
        let mut tx = Tx::new(&self.kv, self.keys, self.config.shard_count, now);
        (tx.split_threshold, tx.split_window) = (self.config.split_above, self.config.split_window);
        (tx.snapshots, tx.locked_names) = (&self.snapshots, Some(&self.locked_names));
        tx
    }
}

/// The key prefix that a shard's state is stored under.
pub(crate) fn slot(kv: &dyn Kv, shard: ShardId) -> Result<StatePrefix, ShardError> {
    match kv.get(&key::slot_in_use(shard))?.as_deref() {
        None => Ok(StatePrefix::FIRST),
        Some(b"m") => Ok(StatePrefix::M),
        Some(b"n") => Ok(StatePrefix::N),
        Some(other) => {
            Err(ShardError::Corrupt { what: "slot of a shard", reason: format!("there is no slot {other:?}") })
        }
    }
}

/// Reads a shard's whole state as a snapshot for another replica.
#[derive(Debug)]
pub struct Export<K> {
    kv: K,
    keys: Keys,
}

impl<K: Kv> Export<K> {
    /// The shard's id.
    pub fn shard(&self) -> ShardId {
        self.keys.1
    }

    /// Visits every key and value as of the time of the call, until `visit` returns false. Keys are passed without the
    /// prefix that differs between replicas.
    pub fn visit(&self, visit: &mut Visitor<'_>) -> Result<(), ShardError> {
        let (start, end) = self.keys.everything();
        let skip = start.len();
        Ok(self.kv.visit(&start, &end, &mut |key, value| visit(&key[skip..], value))?)
    }
}

impl<K: Kv> Export<K> {
    /// Returns a hash of the replicated state as of the time of the call, or `None` if `go_on` has stopped it. `go_on`
    /// is called with the size of each row, so its first call shows that later writes no longer count.
    pub fn digest(&self, mut go_on: impl FnMut(usize) -> bool) -> Result<Option<[u8; 32]>, ShardError> {
        let (mut hasher, mut is_stopped) = (blake3::Hasher::new(), false);
        self.visit(&mut |key, value| {
            // Replicas may list the group's members in different orders.
            if key != b"B" {
                for part in [key, value] {
                    hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
                }
            }
            is_stopped = !go_on(key.len() + value.len());
            !is_stopped
        })?;
        Ok((!is_stopped).then(|| hasher.finalize().into()))
    }

    /// Reads an inode as it is now.
    pub(crate) fn inode(&self, fs: FsId, ino: InodeId) -> Result<Option<Inode>, ShardError> {
        self.kv.get(&self.keys.inode(fs, ino))?.map(|bytes| decode("inode", &bytes)).transpose()
    }

    /// Like [`Self::visit`], for the rows of one table and with full keys.
    pub(crate) fn visit_table(&self, table: u8, visit: &mut Visitor<'_>) -> Result<(), ShardError> {
        let (start, end) = self.keys.all(table);
        Ok(self.kv.visit(&start, &end, visit)?)
    }
}

fn run(tx: &mut Tx<'_>, entry: &Entry) -> Result<Option<MetaReply>, ShardError> {
    tx.snapshots.admit(&entry.input)?;
    let before = tx.savepoint();
    tx.author = match &entry.input {
        Input::Mutate(mutation) => Some(mutation.id.session),
        Input::Peer(step) => Some(step.author),
        _ => None,
    };
    if let Input::Mutate(mutation) = &entry.input {
        tx.operation = Some(mutation.id);
    }
    let result = match &entry.input {
        Input::Mutate(mutation) => session::once(tx, mutation, &entry.placements),
        Input::Peer(step) => txn::peer::answer(tx, step).map(Some),
        Input::Answer { txn, step, replies } => txn::advance(tx, *txn, *step, replies)
            .and_then(|()| quota::settle(tx, Enforce::No))
            .map(|()| Some(MetaReply::Done)),
        Input::Reap { fs, .. } if tx.snapshots.pause(*fs) == Some(Pause::Everything) => Err(MetaError::Busy.into()),
        Input::Reap { fs, ino } => {
            let reaped = ops::reap::apply(tx, *fs, *ino);
            reaped.and_then(|reply| quota::settle(tx, Enforce::No).map(|()| Some(reply)))
        }
        Input::Erased { stripes } => stripes::erased(tx, stripes).map(|()| Some(MetaReply::Done)),
        Input::Slot { pg, index, drive, since } => {
            slots::give(tx, *pg, *index, SlotRecord { drive: *drive, since: *since }).map(|()| Some(MetaReply::Done))
        }
        Input::Mended { chunks } => slots::mark_repaired(tx, chunks).map(|()| Some(MetaReply::Done)),
        Input::Unconfirmed { chunks } => slots::unconfirmed(tx, chunks).map(|()| Some(MetaReply::Done)),
        Input::Lost { chunks } => slots::lost(tx, chunks).map(|()| Some(MetaReply::Done)),
        Input::Packed { fs, ino, version } => ragged::packed(tx, *fs, *ino, *version).map(Some),
        Input::Join { session } => session::set_joined(tx, *session, true).map(Some),
        Input::Leave { session } | Input::LeaveWith { session, .. } => {
            session::set_joined(tx, *session, false).map(Some)
        }
        Input::Displace { sessions, number } => session::displace(tx, sessions, *number, &[]).map(Some),
        Input::DisplaceFrom { sessions, number, files } => session::displace(tx, sessions, *number, files).map(Some),
        Input::Heard { session, number } => session::heard(tx, *session, *number).map(Some),
        Input::Split { fs, .. } if tx.snapshots.pause(*fs).is_some() => Err(MetaError::Busy.into()),
        Input::Split { fs, dir, parts } => {
            // An entry of an earlier release has no threshold, and its replicas have used their own.
            let threshold = entry.split_above.unwrap_or(tx.split_threshold);
            split::begin(tx, *fs, *dir, *parts, threshold).map(Some)
        }
        Input::Digest { .. } => Ok(Some(MetaReply::Done)),
        Input::Cluster { writes } => {
            for (key, value) in writes {
                let key = tx.keys.cluster(key);
                match value {
                    Some(value) => tx.put_raw(key, value.to_vec()),
                    None => tx.delete(key),
                }
            }
            Ok(Some(MetaReply::Done))
        }
    };
    let settled = result.and_then(|reply| versions::save(tx).and_then(|()| stripes::settle(tx)).map(|()| reply));
    let wanted = tx.wanted.take();
    let reply = match settled {
        Ok(reply) => reply,
        Err(Fault::Refused(error)) => {
            tx.rollback(before);
            Some(MetaReply::Error(error))
        }
        Err(Fault::Broken(error)) => return Err(error),
    };
    tx.effects.extend(wanted);
    Ok(reply)
}

/// The shard for a new directory, chosen by hash so that one job's directories spread over the shards.
pub(crate) fn shard_of_directory(parent: InodeId, name: &[u8], counter: u64, shard_count: u16) -> ShardId {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in parent.0.to_be_bytes().iter().chain(name).chain(&counter.to_be_bytes()) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash ^= hash >> 32;
    ShardId((hash % u64::from(shard_count.max(1))) as u16)
}

/// Whether a kind of inode may have extents.
pub(crate) fn has_extents(kind: FileKind) -> bool {
    kind == FileKind::Regular
}
