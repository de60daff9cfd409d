//! The delegation cache: operations in delegated directories run locally and are sent to their shards later, in order.
//!
//! A [`DelegatedTree`] per shard holds the client's copy of the delegated directories. Unsent operations are in the operation
//! log ([`op_log`]), and [`acquisition`] acquires files that other clients created. [`links`] orders a file's
//! operations across shards. The log is always sent before an
//! inode in the copy is read or changed on its shard. A mirror is frozen (*sealed*) while the shard changes something
//! in it, and while part of it is released. Mutations then wait. Reads go on, because the change in flight has not
//! completed.
//!
//! The caller follows this protocol:
//!
//! * Call [`DelegationCache::read`] before a read and [`DelegationCache::run`] before a mutation, and do what the result requires.
//! * A mutation that cannot run locally falls back to the shard. Call [`DelegationCache::begin_fallback`], send the
//!   log if it says so, release [`DelegationCache::conflicting_files`], and send the RPC. Release the directories that
//!   [`DelegationCache::end_fallback`] could not update, then unfreeze. Call [`DelegationCache::over`] whatever the outcome.
//! * On revocation, call [`DelegationCache::begin_release`], send the log, release [`DelegationCache::released_with`], call
//!   [`DelegationCache::remove_directory`] and unfreeze. Only then report the release to the leader.
//! * Before that, mark a revoked directory as [leaving](DelegationCache::leave), so that the kernel caches no more of its
//!   entries.
//! * To release a file, report it to the shard if it is open, then call [`DelegationCache::forget_file`].
//! * A registration also reclaims what is being [released](DelegationCache::releasing). After the reply, check
//!   [`DelegationCache::has_overtaken`] and [`DelegationCache::must_be_lost`], call [`DelegationCache::lose`] if needed, then
//!   [`DelegationCache::lost_leases`].
//! * Send a batch only while it [is in flight](DelegationCache::is_in_flight). After a loss, register again with that shard's
//!   leader ([`LeaseCache::reset_registration`](crate::LeaseCache::reset_registration)), so that a late batch cannot apply to a
//!   directory that has been delegated again.
//!
//! From cluster level 4, call [`DelegationCache::begin_replay`] in place of `lose`.
//!
//! Lost operations are reported only to the next sync ([`DelegationCache::take_lost`]).

mod acquisition;
mod eviction;
mod fallback;
mod inheritance;
mod links;
mod op_log;
mod quota;
mod replay;
mod spread;
mod time_slices;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use forebay_meta::{DelegatedTree, LocalRun, ShardError};
use forebay_types::{Attr, Cred, FsId, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{Delegated, LoggedOp, MetaReply, MutateOp, Named, ReadOp};
use rustc_hash::{FxHashMap, FxHashSet};

pub use acquisition::Purpose;
pub use fallback::ServerFallback;
pub use op_log::{Batch, BatchOutcome};

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// Maximum time before a logged operation is sent.
const LOG_AGE_NS: Nanos = 2_000_000_000;
/// The log is sent earlier after this much idle time. A burst has then ended, which no `syncfs` announces.
const LOG_PAUSE_NS: Nanos = 250_000_000;
/// How long to wait before requesting a refused delegation again.
const REFUSED_FOR_NS: Nanos = 2_000_000_000;
/// A second change in a directory, or a change in another one, within this time indicates work on a whole tree.
const AGAIN_WITHIN_NS: Nanos = 1_000_000_000;
/// Maximum number of directories whose last change on the shard is remembered.
const MAX_CHANGED: usize = 1024;
/// How long an unanswered mutation may still arrive at its shard.
const DOUBTFUL_FOR_NS: Nanos = 10_000_000_000;

/// The result of trying an operation locally.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalResult {
    /// The operation completed locally with this reply.
    Answer(MetaReply),
    /// Send the operation to the shard, which is up to date.
    Nothing,
    /// Send the log first, and then send the operation to the shard.
    AfterSending,
    /// The mirror is frozen. Retry when it is unfrozen.
    Sealed,
    /// Reserve more inode numbers first.
    NeedsNumbers,
    /// The log is full. Shorten it first.
    Full,
    /// The log has an operation that its shard must apply before this one. Send it first.
    OtherLog,
}

/// Freezes a shard's mirror against changes until it is [broken](DelegationCache::unfreeze).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FreezeGuard {
    shard: ShardId,
    /// The mirror's number. Losing a mirror voids its seals, and they must not affect the shard's next mirror.
    mirror: u64,
}

#[derive(Debug)]
struct ShardState {
    /// A number that is unique among all mirrors, past and present.
    number: u64,
    mirror: DelegatedTree,
    /// The last time received from the shard, and the local time when it arrived.
    clock: (Timestamp, Nanos),
    /// Reserved inode numbers that are still unused.
    numbers: Range<u64>,
    log: Vec<(u64, LoggedOp)>,
    /// File data committed or reserved by the operations in `log`.
    log_bytes: u64,
    batch_in_flight: Option<Batch>,
    /// What the names of the unacknowledged removals and renames referred to, by log position.
    named: BTreeMap<u64, Named>,
    /// If the delegations have ended before the log was sent, from when other clients' changes conflict with it.
    replay_since_ms: Option<i64>,
    seals: u32,
    asked: quota::RequestState,
    limits: quota::Limits,
}

impl ShardState {
    fn new(number: u64, mirror: DelegatedTree) -> Self {
        let (clock, numbers, log, log_bytes, batch_in_flight, named, replay_since_ms, seals, asked, limits) =
            Default::default();
        Self {
            number,
            mirror,
            clock,
            numbers,
            log,
            log_bytes,
            batch_in_flight,
            named,
            replay_since_ms,
            seals,
            asked,
            limits,
        }
    }

    fn now(&self, now: Nanos) -> Timestamp {
        let (then, at) = self.clock;
        then.plus(Duration::from_nanos(now.saturating_sub(at)))
    }

    fn is_pending(&self) -> bool {
        !self.log.is_empty() || self.batch_in_flight.is_some()
    }
}

/// The copies of delegated directories and their operation logs, for all shards.
#[derive(Default, Debug)]
pub struct DelegationCache {
    shards: BTreeMap<ShardId, ShardState>,
    /// Operations logged so far, which is also the log position of the last one.
    logged: u64,
    /// When the oldest unsent operation was logged.
    oldest: Option<Nanos>,
    /// When the newest operation was logged.
    latest: Nanos,
    /// When a caller last waited for a long log to be sent.
    awaited: Option<Nanos>,
    refused: BTreeMap<InodeId, Nanos>,
    /// The time of each directory's last operation that may not justify a delegation by itself.
    changed: BTreeMap<InodeId, Nanos>,
    /// When a delegation was last requested.
    asked: Option<Nanos>,
    /// Until when renames request no delegation.
    renames_pause_until: Nanos,
    /// Directories that are about to be released.
    leaving: BTreeSet<InodeId>,
    time_slices: time_slices::TimeSlices,
    acquisitions: acquisition::Acquisitions,
    spread: spread::Spread,
    /// Counts of mutations in flight, by the inodes they name. They could change a newly delegated directory unnoticed.
    in_flight: BTreeMap<InodeId, u32>,
    /// For inodes named by an unanswered mutation: until when it may still arrive at the shard.
    doubtful: BTreeMap<InodeId, Nanos>,
    /// Inodes removed locally or changed by another shard's log, with the log position. The shard is out of date until that is sent.
    gone: BTreeMap<InodeId, u64>,
    unsent: FxHashMap<InodeId, links::Unsent>,
    /// The old names of files that are moving to other shards' directories, with the log positions.
    vacated: FxHashMap<(InodeId, Bytes), u64>,
    /// Revoked inodes that stay in the mirror until the log is sent.
    releasing: BTreeSet<InodeId>,
    /// Locally created inodes whose exclusive lease did not come with the batch's reply, until it is revoked. The shard
    /// still counts this session as the holder, even for a file that has left the mirror.
    ungranted: BTreeSet<InodeId>,
    /// Number of lost operations that have not been reported yet.
    lost: Option<u64>,
    totals: Option<eviction::Totals>,
    last_batch: u64,
    last_mirror: u64,
}

impl crate::Table for DelegationCache {
    /// Whether no inode is in a mirror or was removed from one.
    fn is_empty(&self) -> bool {
        self.shards.is_empty() && self.gone.is_empty()
    }
}

impl DelegationCache {
    fn of(&self, ino: InodeId) -> Option<&DelegatedTree> {
        self.shards.get(&ino.shard()).map(|shard| &shard.mirror)
    }

    /// The attributes of an inode in the mirror.
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.of(ino)?.attr(ino)
    }

    /// Looks up a name in a delegated directory.
    pub fn find(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        self.of(dir)?.find(dir, name)
    }

    /// Whether a directory is delegated.
    pub fn has_directory(&self, dir: InodeId) -> bool {
        self.of(dir).is_some_and(|mirror| mirror.has_directory(dir))
    }

    /// Whether a file is in the mirror.
    pub fn has_file(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.knows(ino) && !mirror.has_directory(ino))
    }

    /// All directories that are delegated.
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.shards.values().flat_map(|shard| shard.mirror.directories())
    }

    /// Whether an inode was opened locally.
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.is_open(ino))
    }

    /// Tries to serve a read locally. `good`: the shard's leases are valid. `held`: the session has the inode open.
    pub fn read(&mut self, good: bool, held: bool, cred: &Cred, op: &ReadOp) -> LocalResult {
        let Some(ino) = op.inode().filter(|_| !matches!(op, ReadOp::Delegate { .. })) else {
            return LocalResult::Nothing;
        };
        let is_behind = self.is_gone(ino) || self.replays(ino.shard());
        let Some(shard) = self.shards.get_mut(&ino.shard()).filter(|shard| shard.mirror.knows(ino)) else {
            return if is_behind { LocalResult::AfterSending } else { LocalResult::Nothing };
        };
        // An open directory may be listed even if its mode has changed since.
        let cred = if held && matches!(op, ReadOp::ReadDir { .. }) { &Cred::ROOT } else { cred };
        match if good { shard.mirror.read(cred, op) } else { None } {
            Some(reply) => LocalResult::Answer(reply),
            // No local operation has changed this file's data.
            None if matches!(op, ReadOp::Extents { .. }) && !shard.mirror.has_full_file(ino) => LocalResult::Nothing,
            None if shard.is_pending() || is_behind => LocalResult::AfterSending,
            None => LocalResult::Nothing,
        }
    }

    /// Tries to run a mutation locally and log it. A mutation that cannot run locally goes to its shard.
    pub fn run(&mut self, good: bool, cred: &Cred, op: &MutateOp, now: Nanos) -> LocalResult {
        self.run_with(good, false, cred, op, now)
    }

    /// [`Self::run`]. `across` is set by [`Self::run_across`], which has checked the other shards' mirrors.
    fn run_with(&mut self, good: bool, across: bool, cred: &Cred, op: &MutateOp, now: Nanos) -> LocalResult {
        let (names, awaited, held_back) = (op.inodes(), self.is_awaited(now), self.holds_back(op));
        let first = if let MutateOp::Link { parent, .. } = op { Some(parent) } else { names.first() };
        let Some(id) = first.map(|ino| ino.shard()) else { return LocalResult::Nothing };
        let Some(shard) = self.shards.get(&id) else { return LocalResult::Nothing };
        if !good || self.is_placed_by_hash(op) || !names.iter().any(|ino| shard.mirror.knows(*ino)) {
            return LocalResult::Nothing;
        }
        if shard.must_not_hold_up(op) {
            return LocalResult::Nothing;
        }
        if shard.seals > 0 {
            return LocalResult::Sealed;
        }
        let victim = op.victim().and_then(|(dir, name)| shard.mirror.find(dir, name));
        let moved =
            if let MutateOp::Rename { parent, name, .. } = op { shard.mirror.find(*parent, name) } else { None };
        let named = Named { moved, victim };
        if held_back || shard.log.len() >= shard.length(awaited).full_ops {
            return LocalResult::Full;
        }
        if self.must_wait(id, op, &names, named) {
            return LocalResult::OtherLog;
        }
        if !across && victim.is_some_and(|ino| ino.shard() != id && self.has_file(ino)) {
            return LocalResult::Nothing;
        }
        let Some(shard) = self.shards.get_mut(&id) else { return LocalResult::Nothing };
        if !shard.may_change_owner(op, now) {
            return LocalResult::Nothing;
        }
        let number = (!shard.numbers.is_empty()).then(|| InodeId::new(id, shard.numbers.start));
        let run = match across {
            true => shard.mirror.run_across(shard.now(now), cred, op),
            false => shard.mirror.run(shard.now(now), number, cred, op),
        };
        match run {
            LocalRun::Elsewhere => LocalResult::Nothing,
            LocalRun::NeedsNumber => LocalResult::NeedsNumbers,
            LocalRun::Done(reply, None) => LocalResult::Answer(reply),
            LocalRun::Done(reply, Some(done)) => {
                if done.ino.is_some() {
                    shard.numbers.start += 1;
                }
                self.logged += 1;
                let given_bytes = op_log::given_bytes(&done.op);
                shard.log_bytes += given_bytes;
                let grown = names.iter().copied().filter(|_| given_bytes > 0).chain(done.ino);
                shard.limits.grow(grown.flat_map(|ino| shard.mirror.owners(ino)), now);
                shard.log.push((self.logged, *done));
                if moved.or(victim).is_some() {
                    shard.named.insert(self.logged, named);
                }
                if let Some(ino) = victim.filter(|ino| !shard.mirror.knows(*ino)) {
                    self.gone.insert(ino, self.logged);
                }
                self.note_unsent(id, op, &names, named);
                self.spread.count(op);
                self.oldest.get_or_insert(now);
                self.latest = now;
                LocalResult::Answer(reply)
            }
        }
    }

    /// Whether an inode was removed locally, or changed by another shard's log, and its own shard does not know that yet.
    pub fn is_gone(&self, ino: InodeId) -> bool {
        self.gone.get(&ino).is_some_and(|place| *place > self.sent())
    }

    /// Returns the directory whose delegation should be requested before `op`, if any.
    ///
    /// Creating a file always triggers a request. Other changes of entries do so only if they look like work on a whole
    /// tree: the client recently changed the same directory or requested another delegation.
    pub fn is_wanted(&mut self, op: &MutateOp, now: Nanos) -> Option<InodeId> {
        let (parent, is_certain) = match op {
            MutateOp::Create { parent, content: None, .. } => (*parent, true),
            MutateOp::Unlink { parent, .. } | MutateOp::Rmdir { parent, .. } => (*parent, false),
            MutateOp::Link { parent, .. } => (*parent, false),
            MutateOp::Rename { .. } if now < self.renames_pause_until => return None,
            // On the shard, it would end the delegation of its other directory.
            MutateOp::Rename { parent, new_parent, .. } => {
                if self.has_directory(*parent) {
                    (*new_parent, true)
                } else {
                    (*parent, self.has_directory(*new_parent))
                }
            }
            // Subdirectories of the root are spread over shards.
            MutateOp::Mkdir { parent, .. } if *parent != InodeId::ROOT && !self.is_placed_by_hash(op) => {
                (*parent, false)
            }
            _ => return None,
        };
        // If the directory was removed locally, its shard does not know that yet.
        if self.has_directory(parent) || !self.is_quiet(parent, now) || self.is_gone(parent) {
            return None;
        }
        let recently = |at: Nanos| now < at + AGAIN_WITHIN_NS;
        if !is_certain {
            if self.changed.len() >= MAX_CHANGED {
                self.changed.retain(|_, at| recently(*at));
            }
            let before = self.changed.insert(parent, now);
            if !before.is_some_and(recently) && !self.asked.is_some_and(recently) {
                return None;
            }
        }
        if self.refused.get(&parent).is_some_and(|until| *until > now) {
            return None;
        }
        self.asked = Some(now);
        Some(parent)
    }

    /// Records that a rename in a delegated directory has run on the shard, as the next ones probably will.
    pub fn pause_renames(&mut self, now: Nanos) {
        self.renames_pause_until = now + REFUSED_FOR_NS;
    }

    /// Records that a delegation was refused.
    pub fn refused(&mut self, dir: InodeId, now: Nanos) {
        if self.refused.len() > 1024 {
            self.refused.retain(|_, until| *until > now);
        }
        self.refused.insert(dir, now + REFUSED_FOR_NS);
    }

    /// Whether none of this client's mutations in flight could change a directory without the mirror noticing.
    fn is_quiet(&self, ino: InodeId, now: Nanos) -> bool {
        !self.replays(ino.shard())
            && !self.in_flight.contains_key(&ino)
            && self.doubtful.get(&ino).is_none_or(|until| *until <= now)
    }

    /// Installs a delegation, unless the directory is already delegated, was removed locally, or is named by a mutation
    /// in flight. Call it only while the delegation [may be installed](crate::LeaseCache::may_take_over), so that any
    /// later revocation finds it here.
    pub fn add(
        &mut self,
        (fs, session): (FsId, SessionId),
        dir: InodeId,
        shards: u16,
        delegated: &Delegated,
        now: Nanos,
    ) -> Result<(), ShardError> {
        if !self.is_quiet(dir, now) || self.is_gone(dir) {
            return Ok(());
        }
        let shard = self.state_of((fs, session), dir.shard(), shards);
        let knows = |since| shard.mirror.known_names(dir).is_some_and(|known| known.next_cookie == since);
        if shard.mirror.has_directory(dir) || delegated.since > 0 && !knows(delegated.since) {
            return Ok(());
        }
        shard.clock = (delegated.now, now);
        let added = shard.mirror.add_directory(delegated).map(drop);
        self.time_slices.begin(dir, now);
        added
    }

    /// A shard's state, which starts with an empty mirror.
    fn state_of(&mut self, (fs, session): (FsId, SessionId), shard: ShardId, shards: u16) -> &mut ShardState {
        self.last_mirror += 1;
        self.spread.shard_count = shards;
        let new = || ShardState::new(self.last_mirror, DelegatedTree::new(fs, session, shard, shards));
        self.shards.entry(shard).or_insert_with(new)
    }

    /// Adds a range of reserved inode numbers.
    pub fn add_numbers(&mut self, first: InodeId, count: u32) {
        // An acquisition in flight may have asked for these numbers.
        self.acquisitions.touch(acquisition::ANY_FILE);
        if let Some(shard) = self.shards.get_mut(&first.shard()) {
            shard.numbers = first.counter()..first.counter() + u64::from(count);
        }
    }

    /// Freezes the mirror of an inode's shard, if it contains the inode.
    pub fn seal(&mut self, ino: InodeId) -> Option<FreezeGuard> {
        let shard = self.shards.get_mut(&ino.shard()).filter(|shard| shard.mirror.knows(ino))?;
        shard.seals += 1;
        Some(FreezeGuard { shard: ino.shard(), mirror: shard.number })
    }

    /// Marks a directory as about to be released. Returns whether it is delegated.
    pub fn leave(&mut self, dir: InodeId) -> bool {
        let here = self.has_directory(dir);
        if here {
            self.leaving.insert(dir);
        }
        here
    }

    /// Whether a name refers to `target`, and only this client can change the entry or the inode for now.
    pub fn owns(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> bool {
        let Some(mirror) = self.of(dir) else { return false };
        mirror.has_directory(dir)
            && !self.leaving.contains(&dir)
            && mirror.find(dir, name) == target
            && target.is_none_or(|ino| mirror.knows(ino))
    }

    /// Whether an inode may have unsent local changes, even if no exclusive lease on it was ever received.
    pub fn may_have_unsent(&self, ino: InodeId) -> bool {
        self.attr(ino).is_some() || self.ungranted.contains(&ino)
    }

    /// [`Self::seal`] for a revoked inode that is about to be dropped. `None` if it has already left the mirror.
    pub fn begin_release(&mut self, ino: InodeId, now: Nanos) -> Option<FreezeGuard> {
        self.end_time_slice(ino, now);
        self.ungranted.remove(&ino);
        let seal = self.seal(ino);
        if seal.is_some() {
            self.releasing.insert(ino);
        } else {
            self.releasing.remove(&ino);
        }
        seal
    }

    /// The inodes of a shard that a registration must reclaim in addition to the known exclusive leases:
    ///
    /// * Revoked inodes still in the mirror. Their operations are yet to be sent, and can be read locally until then.
    /// * Inodes created by the batch in flight, or by a batch whose reply did not carry their leases. Once the shard
    ///   has created them, this session holds leases that it has not received.
    pub fn releasing(&self, shard: ShardId) -> Vec<InodeId> {
        let mut all: Vec<InodeId> =
            self.releasing.union(&self.ungranted).copied().filter(|ino| ino.shard() == shard).collect();
        all.extend(self.being_created(shard).filter(|ino| !self.releasing.contains(ino) && self.attr(*ino).is_some()));
        all
    }

    /// The inodes that the batch in flight to a shard creates.
    pub fn being_created(&self, shard: ShardId) -> impl Iterator<Item = InodeId> {
        let batch = self.shards.get(&shard).and_then(|of| of.batch_in_flight.as_ref());
        batch.into_iter().flat_map(|batch| &batch.ops).filter_map(|logged| logged.ino)
    }

    /// Undoes [`Self::seal`].
    pub fn unfreeze(&mut self, seal: FreezeGuard) {
        if let Some(shard) = self.shards.get_mut(&seal.shard).filter(|shard| shard.number == seal.mirror) {
            shard.seals -= 1;
        }
    }

    /// The inodes to release as files before a directory is released: its files, and itself if it is open.
    pub fn released_with(&self, dir: InodeId) -> Vec<InodeId> {
        let Some(mirror) = self.of(dir) else { return Vec::new() };
        let mut all = mirror.files_of(dir).unwrap_or_default();
        all.extend(mirror.is_open(dir).then_some(dir));
        all
    }

    /// Drops a file from the mirror. First send the log, and report the file to the shard if it is open.
    pub fn forget_file(&mut self, ino: InodeId) {
        self.releasing.remove(&ino);
        if let Some(shard) = self.shards.get_mut(&ino.shard()) {
            shard.mirror.forget_file(ino);
        }
    }

    /// Ends a directory's delegation. First send the log and release the inodes that [go with it](Self::released_with).
    pub fn remove_directory(&mut self, dir: InodeId) {
        self.releasing.remove(&dir);
        self.ungranted.remove(&dir);
        self.leaving.remove(&dir);
        let returns = self.time_slices.was_revoked_in_use(dir);
        if let Some(shard) = self.shards.get_mut(&dir.shard()) {
            if returns { shard.mirror.leave_directory(dir) } else { shard.mirror.remove_directory(dir) }
        }
    }

    /// Memory used by all mirrors, in bytes.
    pub fn bytes(&self) -> usize {
        self.shards.values().map(|shard| shard.mirror.bytes()).sum()
    }

    /// All inodes in a shard's mirror.
    pub fn all_of(&self, shard: ShardId) -> Vec<InodeId> {
        let Some(of) = self.shards.get(&shard) else { return Vec::new() };
        let mut all = files_of(&of.mirror);
        all.extend(of.mirror.directories());
        all
    }

    /// Whether a registration's reply must be discarded because a batch's reply overtook it. The leader may have left
    /// inodes that [were being created](Self::being_created) out of `kept` only because it had not applied the batch yet.
    pub fn has_overtaken(&self, was_being_made: &[InodeId], kept: &[InodeId]) -> bool {
        // One reply covers the whole batch, so checking one inode is enough.
        not_kept(was_being_made, kept).next().is_some_and(|ino| self.being_created(ino.shard()).all(|made| made != ino))
    }

    /// Whether a shard's whole mirror is lost, given that its leader confirmed only `kept` of the `claimed` exclusive
    /// leases.
    pub fn must_be_lost(&self, claimed: &[InodeId], kept: &[InodeId]) -> bool {
        // The shard may not know yet of inodes that are being created.
        let is_made =
            |ino: InodeId| self.releasing.contains(&ino) || self.being_created(ino.shard()).all(|made| made != ino);
        not_kept(claimed, kept).any(|ino| self.attr(ino).is_some() && is_made(ino))
    }

    /// Returns the `claimed` exclusive leases that are lost because they are not in `kept`. Inodes still in the mirror
    /// are not lost: they are being created and the shard does not know them yet. Call [`Self::lose`] first if that [is
    /// required](Self::must_be_lost).
    pub fn lost_leases(&mut self, claimed: &[InodeId], kept: &[InodeId]) -> Vec<InodeId> {
        let lost: Vec<InodeId> = not_kept(claimed, kept).filter(|ino| self.attr(*ino).is_none()).collect();
        for ino in &lost {
            self.ungranted.remove(ino);
        }
        lost
    }

    /// Drops all delegations of a shard with their unsent operations. Returns the number of operations lost.
    pub fn lose(&mut self, shard: ShardId) -> u64 {
        self.releasing.retain(|ino| ino.shard() != shard);
        self.leaving.retain(|ino| ino.shard() != shard);
        let Some(lost) = self.shards.remove(&shard) else { return 0 };
        self.ungranted.retain(|ino| ino.shard() != shard || !lost.mirror.knows(*ino));
        let ops = (lost.log.len() + lost.batch_in_flight.map_or(0, |batch| batch.ops.len())) as u64;
        self.note_lost(ops);
        self.settle_sent();
        ops
    }

    fn note_lost(&mut self, ops: u64) {
        if ops > 0 {
            *self.lost.get_or_insert(0) += ops;
        }
    }

    /// Takes the count of lost operations that have not been reported yet.
    pub fn take_lost(&mut self) -> Option<u64> {
        self.lost.take()
    }
}

/// The inodes in `claimed` that are not in `kept`. Either list may have hundreds of thousands.
fn not_kept(claimed: &[InodeId], kept: &[InodeId]) -> impl Iterator<Item = InodeId> {
    let kept: FxHashSet<InodeId> = kept.iter().copied().collect();
    claimed.iter().copied().filter(move |ino| !kept.contains(ino))
}

/// All files in a mirror, each once.
fn files_of(mirror: &DelegatedTree) -> Vec<InodeId> {
    let named = mirror.directories().flat_map(|dir| mirror.files_of(dir).unwrap_or_default());
    named.filter(|ino| !mirror.is_loose(*ino)).chain(mirror.loose_files()).collect()
}

#[cfg(test)]
#[path = "mod_tests.rs"]
mod tests;
