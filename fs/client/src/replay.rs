//! Sends acknowledged work whose leases have ended, as after an outage.
//!
//! The operation log and the dirty data go out as usual, but each request is turned into a [`Replay`]. That needs no
//! lease. The shard drops what another client has changed since the leases ended, and that is a [loss](crate::loss).
//! Appended data is never dropped for that reason: the shard moves it to the file's end.

pub(crate) mod displaced;
mod pieces;

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};

use forebay_types::{Cred, Errno, InodeId, ShardId, is_planted, limits};
use forebay_wire::level::Level;
use forebay_wire::meta::{LoggedOp, MetaError, MetaReply, MutateOp, Mutation, Named, Overlap, Replay, ReplayedOp};

use self::displaced::DisplacedFiles;
use crate::journal::{Entry, Subject};
use crate::leases::Leases;
use crate::shard::{Fence, Shards};
use crate::{ClientError, wall_clock};

/// Changes conflict from this long before the leases expired. The last poll that failed came earlier still, so a change
/// that this client has seen does not count.
const MARGIN_MS: i64 = 3_000;
/// The clocks of a client and a host drift apart by less than one part in this many.
const DRIFT: i64 = 5_000;
/// Before any change.
const UNKNOWN_MS: i64 = -(1 << 50);
/// Commits appended data. It has the rights of root, like every commit, and tells the appends apart in the operation log
/// and the journal, which keep each operation's credentials.
pub(crate) const APPENDER: Cred = Cred { uid: 0, gid: u32::MAX, groups: Vec::new() };

#[derive(Default)]
struct Contact {
    expiry: u64,
    registered_at: u64,
    /// The last registration that came after the leases had expired.
    returned_at: Option<u64>,
    /// The [subjects](subject) of the work under lost locks, while the log waits for its replay.
    lost_locks: HashSet<InodeId>,
}

#[derive(Default)]
pub(crate) struct Contacts {
    /// For each shard, when its leases last expired and when the session last registered, by [`Leases::now`].
    shards: Mutex<HashMap<ShardId, Contact>>,
    pub displaced: DisplacedFiles,
}

impl Contacts {
    fn with<T>(&self, shard: ShardId, work: impl FnOnce(&mut Contact) -> T) -> T {
        work(self.shards.lock().unwrap_or_else(PoisonError::into_inner).entry(shard).or_default())
    }

    /// Records an expiry, and returns the latest one.
    pub fn note_expiry(&self, shard: ShardId, expiry: u64) -> u64 {
        self.with(shard, |contact| {
            contact.expiry = contact.expiry.max(expiry);
            contact.expiry
        })
    }
}

/// The inode that an operation creates, renames, removes or changes.
pub(crate) fn subject(ReplayedOp { logged, named, .. }: &ReplayedOp) -> Option<InodeId> {
    logged.ino.or(named.moved).or(named.victim).or_else(|| logged.op.inodes().first().copied())
}

fn millis(nanos: u64) -> i64 {
    (nanos / 1_000_000) as i64
}

/// From when other clients' changes conflict with work whose leases had this expiry.
pub(crate) fn conflicts_from_ms(expiry: u64) -> i64 {
    millis(expiry) - MARGIN_MS
}

impl Leases {
    /// From when other clients can change an inode whose lease this client gives up now.
    pub fn unprotected_since_ms(&self, shard: ShardId) -> i64 {
        let current = self.lock().valid_for(shard, 0);
        conflicts_from_ms(self.contacts.note_expiry(shard, current)).min(millis(self.now()))
    }

    /// Records the reply to a registration. Returns from when other clients could change the inodes whose leases it
    /// has not confirmed.
    pub fn note_registration(&self, shard: ShardId) -> i64 {
        self.contacts.with(shard, |contact| {
            contact.registered_at = self.now();
            if (1..contact.registered_at).contains(&contact.expiry) {
                contact.returned_at = Some(contact.registered_at);
            }
            // Leases end before their time only if this node's clock has stood still, as in a paused virtual machine.
            if contact.expiry > contact.registered_at { UNKNOWN_MS } else { conflicts_from_ms(contact.expiry) }
        })
    }

    /// Whether pages that the kernel wrote back `at` that time may hold stores from before an outage. The kernel has a lease
    /// period after the return to write those back.
    pub fn may_predate_outage(&self, shard: ShardId, at: u64) -> bool {
        self.contacts
            .with(shard, |it| it.returned_at)
            .is_some_and(|returned| at < returned + limits::LEASE_MS * 1_000_000)
    }
}

impl Shards {
    /// Keeps the logged operations on these [subjects](subject) out of the shard's current replay, if there is one.
    pub(crate) fn withhold_from_replay(&self, shard: ShardId, files: impl IntoIterator<Item = InodeId>) {
        let replays = self.leases.delegations.look(|mirrors| mirrors.replays(shard));
        self.leases.contacts.with(shard, |it| {
            if replays {
                it.lost_locks.extend(files)
            } else {
                it.lost_locks.clear()
            }
            let entry = || Entry::Withheld { shard, files: it.lost_locks.iter().copied().collect() };
            self.leases.recorder.set(Subject::Withheld(shard), || replays.then(entry));
        });
    }

    /// Turns a batch or a commit into a replay for the current registration, if its leases have ended.
    pub(crate) fn prepare_replay(&self, shard: ShardId, fence: Option<Fence<'_>>, mutation: &mut Mutation) {
        let Mutation { cred, op, .. } = mutation;
        let as_replayed = || match &*op {
            MutateOp::Replay(replay) => replay.ops.clone(),
            commit => {
                let logged = LoggedOp { now: wall_clock(), ino: None, cred: cred.clone(), op: commit.clone() };
                vec![ReplayedOp::new(logged, Named::default())]
            }
        };
        let replay = match fence.filter(|_| !is_planted("logs-without-leases")) {
            Some(Fence::Batch { .. }) => self.leases.delegations.look(|mirrors| mirrors.batch_to_replay(shard)),
            Some(Fence::Piece { .. }) => self
                .leases
                .delegations
                .look(|mirrors| mirrors.progress(shard).1)
                .map(|since_ms| (since_ms, as_replayed())),
            Some(Fence::File { file, .. }) => file.lock().replays_since_ms().map(|since_ms| (since_ms, as_replayed())),
            None => None,
        };
        if let Some((since_ms, mut ops)) = replay {
            for replayed in &mut ops {
                let is_lost = |ino: &InodeId| self.leases.contacts.with(shard, |it| it.lost_locks.contains(ino));
                let withheld = subject(replayed).filter(is_lost);
                let ReplayedOp { logged, named, overlap } = replayed;
                let appends = logged.cred == APPENDER && matches!(logged.op, MutateOp::Commit { .. });
                if appends && self.cluster.level() >= Level::NEWEST {
                    *overlap = Overlap::Appended;
                }
                // The reply names operations by position, so this one stays. The shard refuses it, because it moves
                // something else than it says.
                if withheld.is_some() {
                    named.moved = withheld.filter(|_| !matches!(logged.op, MutateOp::Rename { .. }));
                }
            }
            if matches!(fence, Some(Fence::Batch { .. })) {
                let last = self.log().mark_rewritable(ops.iter_mut().map(|it| &mut it.logged));
                ops.extend(last.map(|last| ReplayedOp::new(last, Named::default())));
            }
            let since_ms = since_ms - millis(self.leases.contacts.with(shard, |contact| contact.registered_at));
            *op = MutateOp::Replay(Replay { since_ms: since_ms - since_ms.abs() / DRIFT, ops });
        }
    }

    /// Handles the reply to a batch that was replayed, or now must be, and returns true. For any other batch it only
    /// reports what is about to be lost.
    pub(crate) async fn settle_replay(
        &self,
        shard: ShardId,
        batch: u64,
        reply: &MetaReply,
    ) -> Result<bool, ClientError> {
        let delegations = &self.leases.delegations;
        if !delegations.look(|mirrors| mirrors.is_in_flight(shard, batch)) {
            return Ok(false);
        }
        match (reply, delegations.look(|mirrors| mirrors.batch_to_replay(shard))) {
            (MetaReply::Logged { failed, .. }, Some((_, ops))) => {
                let failed = Vec::from_iter(failed.iter().filter_map(|(at, error)| {
                    ops.get(*at as usize..)?.split_first().map(|(refused, later)| (refused, error, later))
                }));
                for &(refused, error, later) in &failed {
                    if pieces::is_too_large(error) {
                        self.replay_in_pieces((shard, batch), refused, later).await?;
                    }
                }
                let (log, mut lost) = (delegations.look(|mirrors| mirrors.unacknowledged(shard)), Vec::new());
                for (refused, error, _) in failed {
                    if !self.note_displaced(refused, error, &log) {
                        lost.push(refused.clone());
                    }
                }
                let lost = self.report_operations(lost, None);
                if lost > 0 {
                    tracing::error!(%shard, lost, "dropped operations that conflict with another node's changes");
                }
                delegations.end_replayed(shard, batch, lost);
                self.withhold_from_replay(shard, []);
                return Ok(true);
            }
            (MetaReply::Error(MetaError::Posix(Errno::Stale)), _) => {
                self.end_delegations(shard, self.leases.unprotected_since_ms(shard) - limits::LEASE_MS as i64);
                return Ok(true);
            }
            (MetaReply::Logged { failed, .. }, None) if !failed.is_empty() => {
                // A link or a move fails if its leases on another shard have ended. The rest of the log is still good.
                let ops = delegations.look(|mirrors| mirrors.refused_links(shard, failed));
                if !ops.is_empty() {
                    self.end_delegations(shard, self.leases.unprotected_since_ms(shard));
                    delegations.end_replayed(shard, batch, self.report_operations(ops, None));
                    return Ok(true);
                }
                let refused = ClientError::LogRefused { shard, failed: failed.len(), reason: failed[0].1.clone() };
                self.report_unacknowledged(shard, Some(refused));
            }
            _ => {}
        }
        Ok(false)
    }
}
