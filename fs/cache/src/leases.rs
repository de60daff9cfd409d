//! What a client may believe: attributes and names that shards told it, for as long as its leases of them are good.
//!
//! A grant comes with an answer, a revocation by another way, so either may overtake the other. Every call takes a
//! *ticket* before it is sent; what is granted with an answer counts only if nothing about the inode was given up
//! since that ticket was taken, or if it was granted after that, as the revocations tell that each grant follows. Newer attributes are told from older ones by their version.
//!
//! Names that this client is changing are *in flux*: they are neither believed nor learned until the change has been
//! answered, and a name that two changes met in is not learned from either. Nor is one of a directory that was not believed
//! all the while: the answer may be late, and others may have changed the name since.

mod moments;
mod names;
mod room;

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::{Attr, FileKind, InodeId, LeaseMode, ShardId};
use forebay_wire::meta::{Behind, Grant, MetaAnswer, RenameHow};
use rustc_hash::{FxHashMap, FxHashSet};

use moments::Moment;
pub use names::Learned;
use names::Names;
pub use room::Old;

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// What a name stands for; `None` where there is no such name.
pub type Target = Option<(InodeId, FileKind)>;

/// Version of attributes that are not known any more: those of inodes begin with 1.
const UNKNOWN: u64 = 0;

/// A call under way that may be answered with grants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    shard: ShardId,
    number: u64,
    at: Nanos,
}

/// The attempts at an operation that may change directories in several shards. The leader that carries it out says with its
/// answer which; where another has been asked before, or nobody has answered, nobody can say.
#[derive(Clone, Copy, Default, Debug)]
pub struct Attempted {
    number: Option<u64>,
    moved: bool,
}

impl Attempted {
    /// It is sent under an introduction with this number.
    pub fn sent(&mut self, number: u64) {
        self.moved |= self.number.is_some_and(|before| before != number);
        self.number = Some(number);
    }

    /// Whether an answer, or that there is none, leaves open which directories have changed.
    #[must_use]
    pub fn is_uncertain(&self, answered: bool) -> bool {
        self.moved || self.number.is_some() && !answered
    }
}

/// How this client stands with a shard's leader.
#[derive(Default, Debug)]
struct Standing {
    /// The number of its introduction; 0 before the first.
    number: u64,
    /// The last revocation it knows of.
    seen: u64,
    good_until: Nanos,
    /// Its leases have run out, and that was noticed.
    lapsed: bool,
    /// Calls under way.
    tickets: BTreeMap<u64, ()>,
    /// The last ticket taken when something about an inode was given up, and the revocation that asked for it; only while such tickets are
    /// out.
    given_up: FxHashMap<InodeId, (u64, u64)>,
    /// The version of an inode that was told but could not be learned, with the last ticket taken then; only while such tickets are
    /// out. It may be this client's own change, of which the leader does not tell again what it has granted before.
    told: FxHashMap<InodeId, (u64, u64)>,
}

#[derive(Debug)]
struct Belief {
    mode: LeaseMode,
    attr: Attr,
    /// The ticket of the last call that has granted it.
    granted_by: u64,
}

/// More than the number of any revocation.
const ANY: u64 = u64::MAX;

/// See the module.
#[derive(Default, Debug)]
pub struct LeaseCache {
    shards: FxHashMap<ShardId, Standing>,
    beliefs: FxHashMap<InodeId, Belief>,
    /// What is believed without a lease.
    moments: FxHashMap<InodeId, Moment>,
    flux: FxHashMap<(InodeId, Bytes), Flux>,
    /// What was written behind, or done in by this client alone, and is given up, until its shard has heard of all that.
    written_back: FxHashMap<InodeId, WriteBack>,
    /// Of directories that there are beliefs of, and of no others.
    names: Names,
    last_ticket: u64,
}

/// Of something under way.
#[derive(Debug)]
struct WriteBack {
    /// So many wait for it: a lease that may be kept as shared may be asked for altogether meanwhile.
    awaited_by: u32,
    /// The version of its attributes when it was given up.
    version: u64,
}

#[derive(Default, Debug)]
struct Flux {
    changes: u32,
    /// Nothing is learned of it: changes met, or the directory was not believed for a while.
    met: bool,
}

impl LeaseCache {
    /// The number of the introduction to a shard's leader; 0 where there is none.
    #[must_use]
    pub fn number(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |standing| standing.number)
    }

    /// Shards with an introduction: shard, its number, the last revocation known.
    pub fn standings(&self) -> impl Iterator<Item = (ShardId, u64, u64)> {
        self.shards.iter().filter(|(_, s)| s.number != 0).map(|(shard, s)| (*shard, s.number, s.seen))
    }

    /// When the first of the leases runs out that are good at `now`.
    #[must_use]
    pub fn next_end(&self, now: Nanos) -> Option<Nanos> {
        self.shards.values().map(|standing| standing.good_until).filter(|until| *until > now).min()
    }

    /// Shards whose leases have run out at `now`; each is told once.
    pub fn lapse(&mut self, now: Nanos) -> Vec<ShardId> {
        let late = self.shards.iter_mut().filter(|(_, s)| s.number != 0 && !s.lapsed && s.good_until <= now);
        late.map(|(shard, standing)| {
            standing.lapsed = true;
            *shard
        })
        .collect()
    }

    /// Whether what is believed of a shard's inodes is good at `now`.
    #[must_use]
    pub fn is_good(&self, shard: ShardId, now: Nanos) -> bool {
        self.shards.get(&shard).is_some_and(|standing| now < standing.good_until)
    }

    /// A call is about to be sent.
    pub fn begin(&mut self, shard: ShardId, now: Nanos) -> Ticket {
        self.last_ticket += 1;
        let number = self.last_ticket;
        self.shards.entry(shard).or_default().tickets.insert(number, ());
        Ticket { shard, number, at: now }
    }

    /// It is over: what was granted with its answer has been learned, or never will be.
    pub fn end(&mut self, ticket: Ticket) {
        let Some(standing) = self.shards.get_mut(&ticket.shard) else { return };
        standing.tickets.remove(&ticket.number);
        let oldest = standing.tickets.keys().next().copied();
        standing.given_up.retain(|_, (last, _)| oldest.is_some_and(|oldest| oldest <= *last));
        standing.told.retain(|_, (last, _)| oldest.is_some_and(|oldest| oldest <= *last));
    }

    /// An introduction begins: until it is answered nothing is believed or learned of the shard, since the leader may have
    /// forgotten by then what was granted before. Until when the leases were good.
    pub fn begin_introduction(&mut self, shard: ShardId) -> Nanos {
        self.end_moments(shard);
        let standing = self.shards.entry(shard).or_default();
        standing.number = 0;
        std::mem::take(&mut standing.good_until)
    }

    /// What this client has asked of a shard and does not want any more may be on its way there: it counts for nothing under another
    /// introduction, which has to begin. Nothing is learned until then; what is believed stays good for as long as it was. False
    /// where one is to begin already.
    pub fn start_over(&mut self, shard: ShardId) -> bool {
        let number = self.shards.get_mut(&shard).map(|standing| std::mem::take(&mut standing.number));
        number.is_some_and(|number| number != 0)
    }

    /// The shard's leader knows this client by a number now; leases from there are good until a time, and of those from
    /// before only the exclusive ones that are named.
    pub fn introduced(&mut self, shard: ShardId, number: u64, kept: &[InodeId], good_until: Nanos) {
        self.give_up_shard(shard, kept);
        self.end_moments(shard);
        for ino in kept {
            if let Some(belief) = self.beliefs.get_mut(ino) {
                belief.attr.version = UNKNOWN;
            }
        }
        let standing = self.shards.entry(shard).or_default();
        standing.number = number;
        standing.seen = 0;
        standing.good_until = good_until;
        standing.lapsed = false;
    }

    /// The leader has heard of this client: leases are good until a later time. `seen`: the last revocation it told of.
    pub fn renewed(&mut self, shard: ShardId, number: u64, seen: u64, good_until: Nanos) {
        let standing = self.shards.entry(shard).or_default();
        if standing.number == number {
            standing.seen = seen.max(standing.seen);
            standing.good_until = good_until.max(standing.good_until);
            standing.lapsed = false;
        }
    }

    /// Learns what an answer has granted; `number` is that of the introduction the call was made under. Says whether that
    /// counts. Where it does not, and the inode is believed since, newer attributes are taken all the same: the leader does not
    /// tell again what this client was told of its own changes.
    fn learn(&mut self, ticket: Ticket, number: u64, &Grant { ref attr, mode, after, .. }: &Grant) -> bool {
        let Some(standing) = self.shards.get(&ticket.shard) else { return false };
        let is_before = |(last, revocation): &(u64, u64)| ticket.number <= *last && after < *revocation;
        let given_up = standing.given_up.get(&attr.ino).is_some_and(is_before);
        let is_old =
            standing.told.get(&attr.ino).is_some_and(|(last, told)| ticket.number <= *last && attr.version < *told);
        let granted = standing.number == number && !given_up && !is_old;
        let known = self.beliefs.get(&attr.ino).map_or(UNKNOWN, |belief| belief.attr.version);
        if !granted && known == UNKNOWN {
            self.note_told(attr);
        }
        match self.beliefs.get_mut(&attr.ino) {
            Some(belief) => {
                let known = belief.attr.version;
                if attr.version >= known && (granted || known != UNKNOWN) {
                    belief.attr = *attr;
                }
                if granted {
                    belief.mode = belief.mode.max(mode);
                    belief.granted_by = belief.granted_by.max(ticket.number);
                }
            }
            None if granted => {
                self.moments.remove(&attr.ino);
                self.beliefs.insert(attr.ino, Belief { mode, attr: *attr, granted_by: ticket.number });
            }
            None => {}
        }
        granted
    }

    /// Attributes that a read was answered with, whose grants have been learned, as they may be passed on. A leader tells of a change who has
    /// not heard yet that his lease is asked for. The change has not ended then, and who is told of it must not be told of the time before it
    /// afterwards: so the lease counts, and none that is older begins.
    pub fn in_order(&mut self, told: &Attr, now: Nanos) -> Attr {
        match self.believed(told.ino, now).filter(|belief| belief.attr.version != UNKNOWN) {
            Some(Belief { mode: LeaseMode::Shared, attr, .. }) if attr.version < told.version => return *attr,
            Some(_) => {}
            None => self.note_told(told),
        }
        *told
    }

    /// Learns what a name stood for when its directory had a version.
    pub fn learn_name(&mut self, dir: InodeId, version: u64, name: &Bytes, target: Target, learned: Learned) {
        if self.flux.contains_key(&(dir, name.clone())) {
            return;
        }
        let Some(belief) = self.beliefs.get(&dir) else {
            return self.learn_name_for_a_moment(dir, version, name, target);
        };
        if belief.attr.version == version {
            self.names.insert(dir, name, target, learned);
        }
    }

    /// This client begins to change a name.
    pub fn begin_change(&mut self, dir: InodeId, name: &Bytes) {
        let believed = self.beliefs.contains_key(&dir);
        self.names.remove(dir, name);
        let flux = self.flux.entry((dir, name.clone())).or_default();
        flux.met |= flux.changes > 0 || !believed;
        flux.changes += 1;
    }

    /// The change has been answered, and the name stands for this now; or nobody knows. Learned only where the directory
    /// is believed.
    pub fn end_change(&mut self, dir: InodeId, name: &Bytes, now: Option<Target>) {
        let key = (dir, name.clone());
        let Some(flux) = self.flux.get_mut(&key) else { return };
        flux.changes -= 1;
        if flux.changes > 0 {
            return;
        }
        let met = flux.met;
        self.flux.remove(&key);
        if let Some(target) = now.filter(|_| !met && self.beliefs.contains_key(&dir)) {
            self.names.insert(dir, name, target, Learned::Used);
        }
    }

    /// What two names stand for after a rename with this answer, which has been learned: the one that it took, and the one that it
    /// gave to what `moved` was known to be before; `known`: what that was. `None` where nobody can tell. The answer says whether
    /// anything has happened, which is not so of two names of one file, and where others have changed a directory, that it is not
    /// believed any more; what else this client changes at the same time it cannot order.
    #[must_use]
    pub fn renamed(
        &self,
        from: (InodeId, &Bytes),
        to: (InodeId, &Bytes),
        (how, moved, known): (RenameHow, Target, Option<Target>),
        answer: &MetaAnswer,
    ) -> [Option<Target>; 2] {
        let alone = |(dir, name): (InodeId, &Bytes)| self.flux.get(&(dir, name.clone())).is_some_and(|flux| !flux.met);
        let is_renewed = |dir: InodeId| answer.grants.iter().any(|grant| grant.attr.ino == dir);
        if from == to || moved.is_none() || !is_renewed(from.0) || !alone(from) || !alone(to) {
            return [None, None];
        }
        match how {
            // Another may have changed the new name just before, and be asking for its directory by now.
            RenameHow::Exchange => [known.filter(|_| is_renewed(to.0)), Some(moved)],
            RenameHow::Replace | RenameHow::NoReplace => [Some(None), Some(moved)],
        }
    }

    /// Attributes, where they are believed.
    #[must_use]
    pub fn attr(&self, ino: InodeId, now: Nanos) -> Option<&Attr> {
        match self.believed(ino, now) {
            Some(belief) => Some(&belief.attr).filter(|attr| attr.version != UNKNOWN),
            None => self.moment(ino, now).map(|(attr, _)| attr),
        }
    }

    /// What may be done with an inode.
    #[must_use]
    pub fn mode(&self, ino: InodeId, now: Nanos) -> Option<LeaseMode> {
        self.believed(ino, now).map(|belief| belief.mode)
    }

    /// Leaves in an answer, which has been learned, only the exclusive grants that counted: this client may have introduced itself
    /// anew since it asked.
    pub fn retain_learned(&self, answer: &mut MetaAnswer) {
        let is_exclusive =
            |ino: &InodeId| self.beliefs.get(ino).is_some_and(|belief| belief.mode == LeaseMode::Exclusive);
        answer.grants.retain(|grant| is_exclusive(&grant.attr.ino));
    }

    /// Whether a directory that is delegated with an answer, which has been learned, may be taken over: nobody has asked for it back
    /// since, and this client has not changed it by its shard.
    #[must_use]
    pub fn may_take_over(&self, dir: InodeId, answer: &MetaAnswer, now: Nanos) -> bool {
        let told = answer.grants.iter().find(|grant| grant.attr.ino == dir).map(|grant| grant.attr.version);
        let known = self.attr(dir, now).map(|attr| attr.version);
        self.mode(dir, now) == Some(LeaseMode::Exclusive) && known.is_some() && known == told
    }

    /// What a name stands for, where that is believed.
    #[must_use]
    pub fn name(&self, dir: InodeId, name: &[u8], now: Nanos) -> Option<Target> {
        match self.believed(dir, now) {
            Some(_) => self.names.get(dir, name),
            None => self.moment(dir, now)?.1.get(name).copied(),
        }
    }

    fn believed(&self, ino: InodeId, now: Nanos) -> Option<&Belief> {
        self.is_good(ino.shard(), now).then(|| self.beliefs.get(&ino)).flatten()
    }

    /// For how long what is believed of a shard's inodes by leases is good from `now` on, in nanoseconds.
    #[must_use]
    pub fn good_for(&self, shard: ShardId, now: Nanos) -> Nanos {
        self.shards.get(&shard).map_or(0, |standing| standing.good_until.saturating_sub(now))
    }

    /// A lease is given up, or what of it may not be kept; what it was. Calls that are under way grant nothing of it any
    /// more.
    pub fn give_up(&mut self, ino: InodeId, keep: Option<LeaseMode>) -> Option<LeaseMode> {
        self.give_up_for(ino, keep, ANY)
    }

    fn give_up_for(&mut self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) -> Option<LeaseMode> {
        let before = self.beliefs.get(&ino).map(|belief| belief.mode);
        self.void_grants(ino, revocation);
        match (keep, self.beliefs.get_mut(&ino)) {
            (Some(keep), Some(belief)) => belief.mode = belief.mode.min(keep),
            _ => {
                self.beliefs.remove(&ino);
                self.names.remove_directory(ino);
                self.flux.iter_mut().filter(|((dir, _), _)| *dir == ino).for_each(|(_, flux)| flux.met = true);
            }
        }
        before
    }

    /// [`Self::give_up`] by somebody who sees to it that what was written behind the inode is written back, until
    /// [`Self::end_write_back`]. Whether there may be any of that, so that nobody may be told before it is: also where somebody else sees
    /// to it already. `is_here`: whether mirrors [answer for it](crate::Mirrors::answers_for); the lease may have been asked for before the answer came
    /// that gives it. `revocation`: the one that asked for it; what is granted after that counts.
    pub fn begin_write_back(&mut self, ino: InodeId, keep: Option<LeaseMode>, is_here: bool, revocation: u64) -> bool {
        let belief = self.beliefs.get(&ino).filter(|belief| belief.mode == LeaseMode::Exclusive);
        if belief.is_some() || is_here {
            let version = belief.map_or(UNKNOWN, |belief| belief.attr.version);
            self.written_back.entry(ino).or_insert(WriteBack { awaited_by: 0, version });
        }
        self.give_up_for(ino, keep, revocation);
        let under_way = self.written_back.get_mut(&ino);
        under_way.map(|under_way| under_way.awaited_by += 1).is_some()
    }

    /// It is written back, as far as somebody is concerned for whom [`Self::begin_write_back`] said that it has to be.
    pub fn end_write_back(&mut self, ino: InodeId) {
        let Some(under_way) = self.written_back.get_mut(&ino) else { return };
        under_way.awaited_by -= 1;
        if under_way.awaited_by == 0 {
            self.written_back.remove(&ino);
        }
    }

    /// This client has changed an inode and was not told how: what was known of it is so no more. The right to write behind
    /// it, or to go on by itself in it, stays until it is asked for.
    pub fn outdate(&mut self, ino: InodeId) {
        match self.beliefs.get_mut(&ino) {
            Some(belief) if belief.mode == LeaseMode::Exclusive => belief.attr.version = UNKNOWN,
            _ => {
                self.give_up(ino, None);
                return;
            }
        }
        // What calls under way are told of it may be older.
        self.void_grants(ino, ANY);
    }

    /// What answers to calls under way grant of an inode does not count where it is older than this.
    fn note_told(&mut self, attr: &Attr) {
        let standing = self.shards.entry(attr.ino.shard()).or_default();
        if let Some((last, ())) = standing.tickets.last_key_value() {
            let told = standing.told.entry(attr.ino).or_default();
            *told = (*last, told.1.max(attr.version));
        }
    }

    /// Nothing counts that answers to calls under way grant of an inode, but for what is granted after a revocation.
    fn void_grants(&mut self, ino: InodeId, revocation: u64) {
        let standing = self.shards.entry(ino.shard()).or_default();
        if let Some((last, ())) = standing.tickets.last_key_value() {
            let given_up = standing.given_up.entry(ino).or_default();
            *given_up = (*last, revocation.max(given_up.1));
        }
    }

    /// This client has changed directories and nobody can tell which: none is believed any more but those in which it goes on
    /// by itself, which nobody changes before they are given back.
    pub fn outdate_directories(&mut self) {
        let shared = |belief: &Belief| belief.mode == LeaseMode::Shared && belief.attr.kind == FileKind::Directory;
        let all: Vec<InodeId> = self.beliefs.iter().filter(|(_, b)| shared(b)).map(|(ino, _)| *ino).collect();
        for ino in all {
            self.give_up(ino, None);
        }
    }

    /// All leases of a shard are given up but these exclusive ones, of which attributes have to be asked for again.
    pub fn give_up_shard(&mut self, shard: ShardId, but: &[InodeId]) {
        // There may be hundreds of thousands.
        let but: FxHashSet<InodeId> = but.iter().copied().collect();
        let gone: Vec<InodeId> = self.of_shard(shard).filter(|ino| !but.contains(ino)).collect();
        for ino in gone {
            self.give_up(ino, None);
        }
    }

    /// Inodes of a shard that are believed, good or not.
    pub fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = InodeId> {
        self.beliefs.keys().copied().filter(move |ino| ino.shard() == shard)
    }

    /// Inodes of a shard of which there is an exclusive lease, good or not, or was one until what is [written
    /// back](Self::begin_write_back) still; each with the version of its attributes, 0 where they are not known.
    #[must_use]
    pub fn exclusive(&self, shard: ShardId) -> Vec<(InodeId, u64)> {
        let exclusive = self.beliefs.iter().filter(|(_, belief)| belief.mode == LeaseMode::Exclusive);
        let exclusive = exclusive.map(|(ino, belief)| (*ino, belief.attr.version));
        let given_up = self.written_back.iter().map(|(ino, under_way)| (*ino, under_way.version));
        given_up.chain(exclusive).filter(|(ino, _)| ino.shard() == shard).collect()
    }

    /// Inodes of a shard that are believed, good or not, and not written behind.
    #[must_use]
    pub fn shared(&self, shard: ShardId) -> Vec<InodeId> {
        self.of_shard(shard).filter(|ino| self.beliefs[ino].mode == LeaseMode::Shared).collect()
    }

    /// Inodes believed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.beliefs.len()
    }

    /// Whether nothing is believed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.beliefs.is_empty()
    }
}

/// What an introduction to a shard's leader claims: exclusive leases, and what of them has been asked for and is not
/// [given back](crate::Mirrors::giving) yet. `good`: whether the leases were until now.
#[must_use]
pub fn claims(cache: &LeaseCache, shard: ShardId, giving: &[InodeId], good: bool) -> Vec<Behind> {
    let mut all: BTreeMap<InodeId, u64> = giving.iter().map(|ino| (*ino, UNKNOWN)).collect();
    all.extend(cache.exclusive(shard));
    all.into_iter().map(|(ino, version)| Behind { ino, version, good }).collect()
}

#[cfg(test)]
#[path = "leases_tests.rs"]
mod tests;
