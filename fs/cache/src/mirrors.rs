//! Directories that are delegated to this client: what is done in them is done here at once, and said to their shards
//! later, in order.
//!
//! What this client has of them is in a [`Mirror`] for each shard; what the shards have not heard of is in its log
//! ([`backlog`]), and what of others' files it takes over in [`adoption`]. An inode that is here is never asked of or changed at its shard before everything logged has been sent. A
//! mirror is *sealed* while its shard changes something that is in it, and while something of it is given back: whoever wants
//! to change anything waits. It can be read all the time: what is under way then has not ended.
//!
//! Protocol of the shell:
//!
//! * before a read: [`Mirrors::read`], before a mutation: [`Mirrors::run`], and what they say to do first;
//! * a mutation that is for its shard makes a *detour*: [`Mirrors::begin_detour`], the log is sent where that says so, what
//!   [`Mirrors::files_in_the_way`] says is given up, the shard is called, [`Mirrors::end_detour`] says which directories have to
//!   be given up because they could not follow, the seals are broken, and [`Mirrors::over`], whatever becomes of it;
//! * what somebody asks for is given back: [`Mirrors::begin_giving`], the log is sent, what [`Mirrors::goes_with`] says is given up,
//!   [`Mirrors::remove_directory`], the seal is broken; only then its leader hears of it;
//! * a directory that is asked for [leaves](Mirrors::leave) before that: what its names stand for is not passed on any more;
//! * a file is given up: where it is open its shard is told so, then [`Mirrors::forget_file`];
//! * an introduction claims what is being [given](Mirrors::giving) with the rest; after it: [`Mirrors::has_overtaken`], [`Mirrors::must_be_lost`],
//!   [`Mirrors::lose`] where that is so, and [`Mirrors::lost_leases`];
//! * a batch is sent only while it [is on its way](Mirrors::is_on_its_way), and after a loss the session begins anew with that
//!   shard's leader ([`LeaseCache::start_over`](crate::LeaseCache::start_over)): what was lost must not be done late, in what is
//!   delegated again by then.
//!
//! Loss is told to the next sync ([`Mirrors::take_lost`]), and to nobody else before that.

mod adoption;
mod backlog;
mod detour;
mod quota;
mod room;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use forebay_meta::{Mirror, Run, ShardError};
use forebay_types::{Attr, Cred, FsId, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{Delegated, LoggedOp, MetaReply, MutateOp, ReadOp};
use rustc_hash::FxHashSet;

pub use backlog::{Batch, Sent};
pub use detour::Detour;

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// What was done here is sent at the latest this long after.
const LOG_AGE_NS: Nanos = 2_000_000_000;
/// It is sent before that when nothing more was done for so long: a burst has ended, and no `syncfs` of a program says so.
const LOG_PAUSE_NS: Nanos = 250_000_000;
/// For how long a directory that was not delegated is not asked for again.
const REFUSED_FOR_NS: Nanos = 2_000_000_000;
/// Who changes a second name of a directory, or another directory, within this time works on a whole tree.
const AGAIN_WITHIN_NS: Nanos = 1_000_000_000;
/// Directories of which it is known when their shards last changed a name of them.
const MOST_CHANGED: usize = 1024;
/// A mutation that was not answered may still come to its shard for so long.
const DOUBTFUL_FOR_NS: Nanos = 10_000_000_000;

/// What can be said here of what was asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Here {
    /// This.
    Answer(MetaReply),
    /// Nothing: the shard knows more, or as much.
    Nothing,
    /// Nothing, and the shard does not know everything yet: send the log first.
    AfterSending,
    /// It is sealed: when a seal is broken, ask again.
    Sealed,
    /// Numbers for new inodes are needed.
    NeedsNumbers,
    /// The log is long: send it first.
    Full,
}

/// Keeps everybody from changing what is here of a shard, until it is [broken](Mirrors::break_seal).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seal {
    shard: ShardId,
    /// Of which mirror: one that is lost is sealed no more, and the next one of its shard is another.
    mirror: u64,
}

#[derive(Debug)]
struct OfShard {
    /// Which of all there have been.
    number: u64,
    mirror: Mirror,
    /// The shard's time when it was last told, and when that was.
    clock: (Timestamp, Nanos),
    /// Numbers that may be given.
    numbers: Range<u64>,
    log: Vec<(u64, LoggedOp)>,
    /// Bytes that files have been given by that.
    log_bytes: u64,
    on_its_way: Option<Batch>,
    seals: u32,
    asked: quota::Asked,
    limits: quota::Limits,
}

impl OfShard {
    fn now(&self, now: Nanos) -> Timestamp {
        let (then, at) = self.clock;
        then.plus(Duration::from_nanos(now.saturating_sub(at)))
    }

    fn is_pending(&self) -> bool {
        !self.log.is_empty() || self.on_its_way.is_some()
    }
}

/// See the module.
#[derive(Default, Debug)]
pub struct Mirrors {
    shards: BTreeMap<ShardId, OfShard>,
    /// Operations logged so far; the last one's place in the log.
    logged: u64,
    /// When the oldest operation was logged of which a shard has not heard.
    oldest: Option<Nanos>,
    /// When the last one was.
    latest: Nanos,
    /// When somebody last waited for a long log to be sent.
    awaited: Option<Nanos>,
    refused: BTreeMap<InodeId, Nanos>,
    /// Directories in which something was done that may not have been worth asking for them, and when that was last.
    changed: BTreeMap<InodeId, Nanos>,
    /// When a directory was last asked for.
    asked: Option<Nanos>,
    /// Directories that are about to be given back.
    leaving: BTreeSet<InodeId>,
    turns: turns::Turns,
    adoptions: adoption::Adoptions,
    /// Mutations that are at their shards, by what they name: what is delegated meanwhile they may change without a word.
    under_way: BTreeMap<InodeId, u32>,
    /// Until when such a one may come to its shard yet of which nobody has heard how it ended.
    doubtful: BTreeMap<InodeId, Nanos>,
    /// What was removed here, with the place of that in the log: until it is sent the shard knows less.
    gone: BTreeMap<InodeId, u64>,
    /// What has been asked for and is here still, until everything is sent.
    giving: BTreeSet<InodeId>,
    /// What was made here, and whose exclusive lease did not come with the answer, until that is asked for. The shard takes this session to have
    /// it, also of a file that is not here any more.
    ungranted: BTreeSet<InodeId>,
    /// Operations that are lost and that nobody has been told of.
    lost: Option<u64>,
    last_batch: u64,
    last_mirror: u64,
}

impl Mirrors {
    fn of(&self, ino: InodeId) -> Option<&Mirror> {
        self.shards.get(&ino.shard()).map(|shard| &shard.mirror)
    }

    /// Attributes of an inode that is here.
    #[must_use]
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.of(ino)?.attr(ino)
    }

    /// What has a name in a delegated directory.
    #[must_use]
    pub fn find(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        self.of(dir)?.find(dir, name)
    }

    /// Whether a directory is delegated.
    #[must_use]
    pub fn has_directory(&self, dir: InodeId) -> bool {
        self.of(dir).is_some_and(|mirror| mirror.has_directory(dir))
    }

    /// Whether a file is here.
    #[must_use]
    pub fn has_file(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.knows(ino) && !mirror.has_directory(ino))
    }

    /// All directories that are delegated.
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.shards.values().flat_map(|shard| shard.mirror.directories())
    }

    /// Whether an inode was opened here.
    #[must_use]
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.of(ino).is_some_and(|mirror| mirror.is_open(ino))
    }

    /// Answers a read from here. `good`: the leases of the shard are. `held`: the session has the inode open.
    pub fn read(&mut self, good: bool, held: bool, cred: &Cred, op: &ReadOp) -> Here {
        let Some(ino) = op.inode().filter(|_| !matches!(op, ReadOp::Delegate { .. })) else { return Here::Nothing };
        let gone = self.is_gone(ino);
        let Some(shard) = self.shards.get_mut(&ino.shard()).filter(|shard| shard.mirror.knows(ino)) else {
            return if gone { Here::AfterSending } else { Here::Nothing };
        };
        // Who has a directory open may list it, whatever has become of its mode.
        let cred = if held && matches!(op, ReadOp::ReadDir { .. }) { &Cred::ROOT } else { cred };
        match if good { shard.mirror.read(cred, op) } else { None } {
            Some(reply) => Here::Answer(reply),
            // What was done here since is not of its bytes.
            None if matches!(op, ReadOp::Extents { .. }) && !shard.mirror.is_whole_file(ino) => Here::Nothing,
            None if shard.is_pending() => Here::AfterSending,
            None => Here::Nothing,
        }
    }

    /// Carries a mutation out here. What cannot be is for its shard.
    pub fn run(&mut self, good: bool, cred: &Cred, op: &MutateOp, now: Nanos) -> Here {
        let (names, awaited) = (op.inodes(), self.is_awaited(now));
        let Some(first) = names.first() else { return Here::Nothing };
        let Some(shard) = self.shards.get_mut(&first.shard()) else { return Here::Nothing };
        if !good || !names.iter().any(|ino| shard.mirror.knows(*ino)) {
            return Here::Nothing;
        }
        if shard.seals > 0 {
            return Here::Sealed;
        }
        if shard.log.len() >= shard.length(awaited).full_ops {
            return Here::Full;
        }
        let number = (!shard.numbers.is_empty()).then(|| InodeId::new(first.shard(), shard.numbers.start));
        let victim = victim(op).and_then(|(dir, name)| shard.mirror.find(dir, name));
        match shard.mirror.run(shard.now(now), number, cred, op) {
            Run::Elsewhere => Here::Nothing,
            Run::NeedsNumber => Here::NeedsNumbers,
            Run::Done(reply, None) => Here::Answer(reply),
            Run::Done(reply, Some(done)) => {
                if done.ino.is_some() {
                    shard.numbers.start += 1;
                }
                self.logged += 1;
                let given_bytes = backlog::given_bytes(&done.op);
                shard.log_bytes += given_bytes;
                let grown = names.into_iter().filter(|_| given_bytes > 0).chain(done.ino);
                shard.limits.grow(grown.flat_map(|ino| shard.mirror.owners(ino)), now);
                shard.log.push((self.logged, *done));
                if let Some(ino) = victim.filter(|ino| !shard.mirror.knows(*ino)) {
                    self.gone.insert(ino, self.logged);
                }
                self.oldest.get_or_insert(now);
                self.latest = now;
                Here::Answer(reply)
            }
        }
    }

    /// Whether an inode was removed here, and its shard has not heard of it.
    #[must_use]
    pub fn is_gone(&self, ino: InodeId) -> bool {
        self.gone.get(&ino).is_some_and(|place| *place > self.sent())
    }

    /// The directory that should be asked for before a mutation that makes something in it or removes something: before a file is made,
    /// and before anything else where somebody works on a whole tree, as he has done something there, or another directory was asked
    /// for, a moment ago.
    pub fn is_wanted(&mut self, op: &MutateOp, now: Nanos) -> Option<InodeId> {
        let (parent, is_certain) = match op {
            MutateOp::Create { parent, content: None, .. } => (*parent, true),
            MutateOp::Unlink { parent, .. } | MutateOp::Rmdir { parent, .. } => (*parent, false),
            // Those of the root are spread over shards.
            MutateOp::Mkdir { parent, .. } if *parent != InodeId::ROOT => (*parent, false),
            _ => return None,
        };
        // Where it was removed here its shard does not know.
        if self.has_directory(parent) || !self.is_quiet(parent, now) || self.is_gone(parent) {
            return None;
        }
        let recently = |at: Nanos| now < at + AGAIN_WITHIN_NS;
        if !is_certain {
            if self.changed.len() >= MOST_CHANGED {
                self.changed.retain(|_, at| recently(*at));
            }
            let before = self.changed.insert(parent, now);
            if !before.is_some_and(recently) && !self.asked.is_some_and(recently) {
                return None;
            }
        }
        if self.refused.len() > 1024 {
            self.refused.retain(|_, until| *until > now);
        }
        if self.refused.get(&parent).is_some_and(|until| *until > now) {
            return None;
        }
        self.asked = Some(now);
        Some(parent)
    }

    /// A directory was not delegated.
    pub fn refused(&mut self, dir: InodeId, now: Nanos) {
        self.refused.insert(dir, now + REFUSED_FOR_NS);
    }

    /// Whether no mutation of this client's own is under way that may change a directory without its being noticed here.
    fn is_quiet(&self, ino: InodeId, now: Nanos) -> bool {
        !self.under_way.contains_key(&ino) && self.doubtful.get(&ino).is_none_or(|until| *until <= now)
    }

    /// A directory is delegated. Not where it is here already, was removed here, or where a mutation that names it is under way. Only
    /// while it [may be taken over](crate::LeaseCache::may_take_over): whoever asks for its lease back looks for it here afterwards.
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
        let number = self.last_mirror + 1;
        self.last_mirror = number;
        let new = || OfShard {
            number,
            mirror: Mirror::new(fs, session, dir.shard(), shards),
            clock: (delegated.now, now),
            numbers: 0..0,
            log: Vec::new(),
            log_bytes: 0,
            on_its_way: None,
            seals: 0,
            asked: quota::Asked::default(),
            limits: quota::Limits::default(),
        };
        let shard = self.shards.entry(dir.shard()).or_insert_with(new);
        let knows = |since| shard.mirror.known_names(dir).is_some_and(|known| known.next_cookie == since);
        if shard.mirror.has_directory(dir) || delegated.since > 0 && !knows(delegated.since) {
            return Ok(());
        }
        shard.clock = (delegated.now, now);
        self.turns.begin(dir, now);
        shard.mirror.add_directory(delegated).map(drop)
    }

    /// Numbers were set aside.
    pub fn add_numbers(&mut self, first: InodeId, count: u32) {
        if let Some(shard) = self.shards.get_mut(&first.shard()) {
            shard.numbers = first.counter()..first.counter() + u64::from(count);
        }
    }

    /// Keeps everybody from changing what is here of an inode's shard, if the inode is here.
    pub fn seal(&mut self, ino: InodeId) -> Option<Seal> {
        let shard = self.shards.get_mut(&ino.shard()).filter(|shard| shard.mirror.knows(ino))?;
        shard.seals += 1;
        Some(Seal { shard: ino.shard(), mirror: shard.number })
    }

    /// A directory is about to be given back; whether it is delegated.
    pub fn leave(&mut self, dir: InodeId) -> bool {
        let here = self.has_directory(dir);
        if here {
            self.leaving.insert(dir);
        }
        here
    }

    /// Whether a name stands for this and nobody else changes that, nor the inode, for the time being.
    #[must_use]
    pub fn owns(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> bool {
        let Some(mirror) = self.of(dir) else { return false };
        mirror.has_directory(dir)
            && !self.leaving.contains(&dir)
            && mirror.find(dir, name) == target
            && target.is_none_or(|ino| mirror.knows(ino))
    }

    /// Whether something may have been done to an inode here of which its shard has not heard, though no exclusive lease of it was ever granted.
    #[must_use]
    pub fn answers_for(&self, ino: InodeId) -> bool {
        self.attr(ino).is_some() || self.ungranted.contains(&ino)
    }

    /// [`Self::seal`] of what has been asked for: it is going to be forgotten here. `None` where it is not here any more.
    pub fn begin_giving(&mut self, ino: InodeId, now: Nanos) -> Option<Seal> {
        self.end_turn(ino, now);
        self.ungranted.remove(&ino);
        let seal = self.seal(ino);
        if seal.is_some() {
            self.giving.insert(ino);
        } else {
            self.giving.remove(&ino);
        }
        seal
    }

    /// What of a shard has been asked for and is here still. A new leader has to hear of it like of what nobody has asked for:
    /// what was done in it is still to be sent, and can be read here until then. And what is made by a batch on its way, or was by one that has not
    /// brought its lease: where the shard has done that, this session has a lease of it that it does not know of.
    #[must_use]
    pub fn giving(&self, shard: ShardId) -> Vec<InodeId> {
        let mut all: Vec<InodeId> =
            self.giving.union(&self.ungranted).copied().filter(|ino| ino.shard() == shard).collect();
        all.extend(self.being_made(shard).filter(|ino| !self.giving.contains(ino) && self.attr(*ino).is_some()));
        all
    }

    /// What the batch makes that is on its way to a shard.
    pub fn being_made(&self, shard: ShardId) -> impl Iterator<Item = InodeId> {
        let batch = self.shards.get(&shard).and_then(|of| of.on_its_way.as_ref());
        batch.into_iter().flat_map(|batch| &batch.ops).filter_map(|logged| logged.ino)
    }

    /// The end of [`Self::seal`].
    pub fn break_seal(&mut self, seal: Seal) {
        if let Some(shard) = self.shards.get_mut(&seal.shard).filter(|shard| shard.number == seal.mirror) {
            shard.seals -= 1;
        }
    }

    /// What has to be given up as a file is, before a directory goes: its files, and itself where it is open.
    #[must_use]
    pub fn goes_with(&self, dir: InodeId) -> Vec<InodeId> {
        let Some(mirror) = self.of(dir) else { return Vec::new() };
        let mut all = mirror.files_of(dir).unwrap_or_default();
        all.extend(mirror.is_open(dir).then_some(dir));
        all
    }

    /// A file is for its shard from now on. Only after the log was sent, and the shard was told if the file is open.
    pub fn forget_file(&mut self, ino: InodeId) {
        self.giving.remove(&ino);
        if let Some(shard) = self.shards.get_mut(&ino.shard()) {
            shard.mirror.forget_file(ino);
        }
    }

    /// A directory is not delegated any more. Only after the log was sent, and what [goes with it](Self::goes_with) was
    /// given up.
    pub fn remove_directory(&mut self, dir: InodeId) {
        self.giving.remove(&dir);
        self.ungranted.remove(&dir);
        self.leaving.remove(&dir);
        let returns = self.turns.were_taken(dir);
        if let Some(shard) = self.shards.get_mut(&dir.shard()) {
            if returns { shard.mirror.leave_directory(dir) } else { shard.mirror.remove_directory(dir) }
        }
    }

    /// Bytes kept, of all shards.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.shards.values().map(|shard| shard.mirror.bytes()).sum()
    }

    /// All that is here of a shard.
    #[must_use]
    pub fn all_of(&self, shard: ShardId) -> Vec<InodeId> {
        let Some(of) = self.shards.get(&shard) else { return Vec::new() };
        let mut all = files_of(&of.mirror);
        all.extend(of.mirror.directories());
        all
    }

    /// Whether the answer to an introduction is as good as none, because the answer to a batch has overtaken it: of what [was being
    /// made](Self::being_made) when it was sent, the leader may have said that it is not `kept` before it had made it.
    #[must_use]
    pub fn has_overtaken(&self, was_being_made: &[InodeId], kept: &[InodeId]) -> bool {
        // A batch is answered as a whole.
        not_kept(was_being_made, kept).next().is_some_and(|ino| self.being_made(ino.shard()).all(|made| made != ino))
    }

    /// Whether nothing that is here of a shard can be kept: its leader lets this session keep of all exclusive leases that it
    /// claimed only `kept`.
    #[must_use]
    pub fn must_be_lost(&self, claimed: &[InodeId], kept: &[InodeId]) -> bool {
        // Of what is being made the shard may not have heard.
        let is_made = |ino: InodeId| self.giving.contains(&ino) || self.being_made(ino.shard()).all(|made| made != ino);
        not_kept(claimed, kept).any(|ino| self.attr(ino).is_some() && is_made(ino))
    }

    /// Exclusive leases that are lost, of those claimed of a leader that lets this session keep only `kept`. What is here still is not: it
    /// is being made, and its shard has not heard of it. Only after [`Self::lose`], where [that must be](Self::must_be_lost).
    pub fn lost_leases(&mut self, claimed: &[InodeId], kept: &[InodeId]) -> Vec<InodeId> {
        let lost: Vec<InodeId> = not_kept(claimed, kept).filter(|ino| self.attr(*ino).is_none()).collect();
        for ino in &lost {
            self.ungranted.remove(ino);
        }
        lost
    }

    /// Nothing of a shard is delegated any more, and what it had not heard of is lost; how many operations.
    pub fn lose(&mut self, shard: ShardId) -> u64 {
        self.giving.retain(|ino| ino.shard() != shard);
        self.leaving.retain(|ino| ino.shard() != shard);
        let Some(lost) = self.shards.remove(&shard) else { return 0 };
        self.ungranted.retain(|ino| ino.shard() != shard || !lost.mirror.knows(*ino));
        let ops = (lost.log.len() + lost.on_its_way.map_or(0, |batch| batch.ops.len())) as u64;
        self.note_lost(ops);
        self.settle_sent();
        ops
    }

    fn note_lost(&mut self, ops: u64) {
        if ops > 0 {
            *self.lost.get_or_insert(0) += ops;
        }
    }

    /// How many operations are lost that nobody has been told of: who asks is told now.
    pub fn take_lost(&mut self) -> Option<u64> {
        self.lost.take()
    }
}

/// Those of the first that are not of the second; of either there may be hundreds of thousands.
fn not_kept(claimed: &[InodeId], kept: &[InodeId]) -> impl Iterator<Item = InodeId> {
    let kept: FxHashSet<InodeId> = kept.iter().copied().collect();
    claimed.iter().copied().filter(move |ino| !kept.contains(ino))
}

/// Files of all directories.
fn files_of(mirror: &Mirror) -> Vec<InodeId> {
    mirror.directories().flat_map(|dir| mirror.files_of(dir).unwrap_or_default()).collect()
}

/// The name that a mutation takes from what has it.
fn victim(op: &MutateOp) -> Option<(InodeId, &[u8])> {
    match op {
        MutateOp::Unlink { parent, name } | MutateOp::Rmdir { parent, name, .. } => Some((*parent, name)),
        MutateOp::Rename { new_parent, new_name, .. } => Some((*new_parent, new_name)),
        _ => None,
    }
}

#[cfg(test)]
#[path = "mirrors_tests.rs"]
mod tests;
