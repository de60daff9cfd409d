//! Stores the work of a client that was killed, from its [journal](crate::journal).
//!
//! The recovery continues the session with the killed client's operation log and dirty data, and sends them as that client
//! would have after a failover. It reclaims the leases and locks that cover this work, and releases none until all is
//! stored. Other nodes therefore wait, and never see a state without it. Work whose leases have ended is
//! [replayed](crate::replay). Afterwards it ends the session, or [hands it to another program](takeover).

mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{DelegationCache, HeldLocks};
use forebay_direct::{Journal, monotonic_ns};
use forebay_erasure::StripeLayout;
use forebay_types::{Backoff, Cred, Errno, InodeId, ShardId, StripeId};
use forebay_wire::meta::{LeaseReclaim, LoggedOp, Named, ReadOp};
use futures::StreamExt;
use tokio::time::{sleep, timeout};

use crate::journal::{self, Entry, Notes, SessionEntry, Subject, WriteEntry};
use crate::leases::keeper::LeaseKeeper;
use crate::leases::{InheritedLeases, Leases};
use crate::namespace::expect_attr;
use crate::replay::displaced;
use crate::session::{SequenceGuard, Session};
use crate::shard::Shards;
use crate::write_back::FILES_AT_ONCE;
use crate::{ClientError, Cluster, Filesystem};

/// How long a recovery renews its leases, and so keeps other nodes waiting.
const RENEWAL_TIME: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff::from_millis(250, 30_000);

impl Filesystem {
    /// Records all acknowledged work from now on, for a [`Recovery`]. Call it before the first change. Only the first call
    /// has an effect.
    pub fn keep_journal(&self, journal: Journal) {
        let Shards { leases, locks, opens, .. } = &self.shards;
        leases.recorder.start(journal);
        self.journal_session();
        for (&shard, &InheritedLeases { expiry: at_ns, .. }) in leases.inherited().iter() {
            leases.recorder.set(Subject::LeaseExpiry(shard), || Some(Entry::LeaseExpiry { shard, at_ns, number: 0 }));
        }
        for shard in self.cluster().known_map().iter().flat_map(|map| &map.shards) {
            leases.journal_expiry(&leases.lock(), shard.id);
        }
        let mut locked: BTreeSet<InodeId> = locks.held().all().map(|(ino, _)| ino).collect();
        locked.extend(locks.held().lost_handles().map(|(ino, _)| ino));
        locked.into_iter().for_each(|ino| self.shards.change_locks(ino, |_| ()));
        let known = Vec::from_iter(opens.lock().known());
        known.into_iter().for_each(|ino| leases.recorder.set(Subject::Created(ino), || Some(Entry::Created { ino })));
        self.files.losses.recorder.get_or_init(|| leases.recorder.clone());
        self.files.losses.replace_latest(self.files.losses.latest());
    }

    /// Returns a handle for adding the caller's own records to the journal.
    pub fn notes(&self) -> Notes {
        Notes(self.shards.leases.recorder.clone())
    }

    pub(crate) fn journal_session(&self) {
        let (session, leases) = (&self.shards.session, &self.shards.leases);
        leases.recorder.set(Subject::Session, || {
            Some(Entry::Session(SessionEntry {
                id: session.id(),
                filesystem: (self.name().into(), self.id()),
                shards: self.cluster().known_map().map_or(1, |map| map.shards.len() as u16),
                level: self.cluster().level(),
                is_encrypted: session.is_encrypted,
                renewal_interval_ms: session.renewal_interval.as_millis() as u64,
                numbers_from: session.numbers_of_successor(),
                reopens_as: session.reopens_as.get().cloned(),
                clock_start_ns: monotonic_ns().saturating_sub(leases.now()),
            }))
        });
    }
}

/// What a journal has of one shard's log.
#[derive(Default)]
struct ShardLog {
    operations: Vec<(u64, LoggedOp, Named)>,
    /// The end of the batch in flight, and its mutation's number.
    batch: (u64, u64),
    replay_since_ms: Option<i64>,
    withheld: Vec<InodeId>,
}

/// The session of a killed client, with the work that it has left.
pub struct Recovery {
    fs: Filesystem,
    truncations: Vec<(InodeId, u64)>,
    /// Each file and offset, with mapped pages before and after their stores.
    patches: Vec<(InodeId, u64, Bytes)>,
    notes: Vec<(Bytes, Bytes)>,
    /// The numbers under which the client has polled its leases.
    registrations: BTreeMap<ShardId, u64>,
    /// The requests that have run, and those whose mutations may have.
    completed: Vec<(u64, Option<InodeId>)>,
    sent: Vec<(u64, ShardId, SequenceGuard)>,
    /// What the end of the session would release.
    stripes: Vec<StripeId>,
    created: Vec<InodeId>,
    has_pins: bool,
}

impl Recovery {
    /// Whether a journal has a session that its client has not ended, or cannot be read.
    pub fn is_needed(journal: &File) -> bool {
        journal::read(journal).map_or(true, |entries| entries.iter().any(|(it, _)| matches!(it, Entry::Session(_))))
    }

    /// Reads the journal of a client that no longer runs. Returns `None` if that has ended its session. `cluster` must
    /// [delegate](crate::ClientOptions::delegate).
    ///
    /// # Errors
    /// The journal is damaged or incomplete. None of it can be used then.
    pub fn open(cluster: &Cluster, journal: &File) -> io::Result<Option<Self>> {
        let entries = journal::read(journal)?;
        let saved = entries.iter().rev().find_map(|(it, _)| if let Entry::Session(it) = it { Some(it) } else { None });
        let Some(saved) = saved else { return Ok(None) };
        let SessionEntry { shards, numbers_from, filesystem: (ref name, id), .. } = *saved;
        cluster.learn_level(saved.level);
        let age = Duration::from_nanos(monotonic_ns().saturating_sub(saved.clock_start_ns));
        let leases = Leases::inheriting(cluster.options(), numbers_from, BTreeMap::new()).with_clock_at(age);
        let fs = Filesystem::assemble(cluster, (name, id), Arc::new(Session::recover(cluster, saved)), leases, None);
        let mut this = Self::of(fs);
        let (mut logs, mut locks, mut replays) = (BTreeMap::<ShardId, ShardLog>::new(), BTreeMap::new(), Vec::new());
        for (entry, data) in entries {
            match entry {
                Entry::Session(_) => {}
                Entry::LeaseExpiry { shard, at_ns, number } => {
                    this.with_leases(shard, |it| it.expiry = at_ns);
                    this.registrations.extend((number != 0).then_some((shard, number)));
                }
                Entry::Locks { ino, locks: held, lost } => drop(locks.insert(ino, (held, lost))),
                Entry::Operation { shard, place, logged, named, request } => {
                    this.completed.extend(request.map(|request| (request, logged.ino)));
                    logs.entry(shard).or_default().operations.push((place, logged.into_owned(), named));
                }
                Entry::Batch { shard, sent_to, sequence } => logs.entry(shard).or_default().batch = (sent_to, sequence),
                Entry::LogReplay { shard, since_ms } => logs.entry(shard).or_default().replay_since_ms = Some(since_ms),
                Entry::Withheld { shard, files } => logs.entry(shard).or_default().withheld = files,
                Entry::StripePiece { stripe, geometry, chunk_bytes } => {
                    let layout = StripeLayout { geometry, chunk_bytes };
                    this.fs.shards.log().inherit_piece(&this.fs.stripes, (stripe, layout), data);
                }
                Entry::Stripes(stripes) => this.stripes.extend(stripes.iter()),
                Entry::Pins { shard, number, stripes } => {
                    this.fs.dedup.unpin(shard, number, &stripes);
                    this.has_pins = true;
                }
                Entry::Created { ino } => this.created.push(ino),
                Entry::Sent { request, shard, id } if id.session == this.fs.session() => {
                    this.sent.push((request, shard, this.fs.shards.session.number_again(id.sequence)));
                }
                // Its request was about to fail, because its session had ended.
                Entry::Sent { .. } => {}
                Entry::Completed { request, created } => this.completed.push((request, created)),
                Entry::Loss(errno) => drop(this.fs.files.losses.replace_latest(Some(errno.into()))),
                Entry::Note(head) => this.notes.push((head, data)),
                Entry::Patch { ino, offset } => this.patches.push((ino, offset, data)),
                Entry::Write(write) => this.restore_write(write, data),
                Entry::Append { ino, end, sequence } => {
                    let Shards { session, leases, files, .. } = &this.fs.shards;
                    let number = Arc::new(session.number_again(sequence));
                    files.get(ino).lock().journaled.appends.add(&leases.recorder, (ino, end), number);
                }
                // It may have been appended to the other file already, so it stays.
                Entry::Displaced { create, entry } => this.fs.shards.add_displaced(create, entry, false),
                Entry::WriteReplay { ino, since_ms } => replays.push((ino, since_ms)),
                Entry::TimeSet { ino } => this.fs.files.get(ino).lock().touch.at = None,
                Entry::Truncation { ino, size } => this.truncations.push((ino, size)),
            }
        }
        for (ino, since_ms) in replays {
            this.fs.files.replay_dirty(ino, since_ms);
            this.with_leases(ino.shard(), |it| it.exclusive.remove(&ino));
        }
        logs.into_iter().for_each(|(shard, log)| this.restore_log((shard, shards), log));
        let held = Vec::from_iter(locks.iter().flat_map(|(ino, (held, _))| held.iter().map(|lock| (*ino, *lock))));
        let lost = Vec::from_iter(locks.iter().flat_map(|(ino, (_, lost))| lost.iter().map(|handle| (*ino, *handle))));
        this.fs.shards.locks.inherit(HeldLocks::from_parts(&held, &lost), numbers_from);
        Ok(Some(this))
    }

    fn of(fs: Filesystem) -> Self {
        let (truncations, patches, notes, registrations, completed, sent, stripes, created) = Default::default();
        Self { fs, truncations, patches, notes, registrations, completed, sent, stripes, created, has_pins: false }
    }

    fn with_leases<T>(&self, shard: ShardId, work: impl FnOnce(&mut InheritedLeases) -> T) -> T {
        work(self.fs.shards.leases.inherited().entry(shard).or_default())
    }

    fn restore_write(&mut self, write: WriteEntry, data: Bytes) {
        let WriteEntry { ino, offset, at, drop_privileges, appends, has_range_lease, padding, request } = write;
        self.completed.extend(request.map(|request| (request, None)));
        let file = self.fs.files.get(ino);
        let mut state = file.lock();
        self.fs.write_back.buffer_padded((ino, &mut state), (offset, appends), (None, data), padding);
        state.touch.at = at;
        state.touch.drop_privileges |= drop_privileges;
        let version = if has_range_lease { LeaseReclaim::RANGES } else { 0 };
        self.with_leases(ino.shard(), |it| it.exclusive.insert(ino, version));
    }

    fn restore_log(&self, (shard, shards): (ShardId, u16), log: ShardLog) {
        let ShardLog { operations, batch: (sent_to, sequence), replay_since_ms, withheld } = log;
        let Filesystem { shards: all, files, .. } = &self.fs;
        let since_ms = self.with_leases(shard, |leases| {
            leases.has_delegated_log = replay_since_ms.is_none() && !operations.is_empty();
            for (_, logged, named) in operations.iter().filter(|_| replay_since_ms.is_none()) {
                let named = logged.op.inodes().into_iter().chain(named.moved).chain(named.victim);
                leases.exclusive.extend(named.filter(|ino| ino.shard() == shard).map(|ino| (ino, 0)));
            }
            leases.created.extend(operations.iter().filter_map(|(_, logged, _)| logged.ino));
            replay_since_ms.unwrap_or(crate::replay::conflicts_from_ms(leases.expiry))
        });
        for (_, logged, named) in operations.iter().filter(|_| replay_since_ms.is_none()) {
            // No other node may see or remove these before their shards have the new entry.
            for ino in logged.op.inodes().into_iter().chain(named.moved).filter(|ino| ino.shard() != shard) {
                self.with_leases(ino.shard(), |leases| leases.exclusive.insert(ino, 0));
            }
        }
        // The reply to their creation may bring no lease.
        operations.iter().filter_map(|(_, logged, _)| logged.ino).for_each(|ino| files.replay_dirty(ino, since_ms));
        let batch = (sent_to, || all.session.number_again(sequence));
        all.leases.delegations.inherit((all.fs, all.session.id()), (shard, shards), operations, batch);
        if let Some(since_ms) = replay_since_ms {
            all.leases.delegations.begin_replay(shard, since_ms);
            all.withhold_from_replay(shard, withheld);
        }
    }

    /// The session. Set its [listener for losses](Filesystem::on_loss) before [`Self::store`], and
    /// [end it](Filesystem::abandon) afterwards.
    pub fn filesystem(&self) -> &Filesystem {
        &self.fs
    }

    /// The head and the data of each [note](Notes), oldest first.
    pub fn notes(&self) -> &[(Bytes, Bytes)] {
        &self.notes
    }

    /// Has the shard treat a file as open until the session ends. Call it before [`Self::store`], for each of the killed
    /// client's open files.
    pub fn keep_open(&self, ino: InodeId, write: bool) {
        self.fs.shards.opens.lock().open(ino, write);
    }

    /// Stores everything, and waits through outages for that.
    ///
    /// # Errors
    /// The cluster has ended the session.
    pub async fn store(&self) -> Result<(), ClientError> {
        tokio::select! {
            biased;
            () = Box::pin(self.store_all()) => Ok(()),
            () = self.fs.shards.session.until_ended() => Err(ClientError::SessionEnded),
        }
    }

    async fn store_all(&self) {
        let leases = &self.fs.shards.leases;
        let no_release = leases.releases.write().await;
        let renew = async {
            let _ = timeout(RENEWAL_TIME, LeaseKeeper::clone(&self.fs.keeper).run_lease_renewal()).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.flush(&self.truncations) => {}
            () = renew => {}
        }
        for inherited in leases.inherited().values_mut() {
            *inherited = InheritedLeases { expiry: inherited.expiry, ..InheritedLeases::default() };
        }
        drop(no_release);
        self.fs.spawn("lease-renewal", |fs| LeaseKeeper::clone(&fs.keeper).run_lease_renewal());
        if self.has_pins || !self.sent.is_empty() || !self.patches.is_empty() {
            self.register();
        }
        // These need other nodes' leases, and those nodes may have waited for this one's.
        displaced::finish_despite_outages(&self.fs).await;
        for (ino, offset, both) in &self.patches {
            let pages = (both.slice(..both.len() / 2), both.slice(both.len() / 2..));
            if let Err(error) = self.fs.merge_pages(*ino, *offset, pages, std::future::pending()).await {
                self.fs.files.losses.report_data(*ino, &mut self.fs.files.get(*ino).lock(), error);
            }
        }
        for (ino, ..) in &self.patches {
            self.fs.until_merged(*ino).await;
        }
        self.flush(&[]).await;
    }

    /// Registers with all shards at once, so that no lease expires while another shard is slow, and no new leader waits for
    /// this session.
    fn register(&self) {
        let known = Vec::from_iter(self.fs.shards.leases.inherited().keys().copied());
        known.into_iter().for_each(|shard| self.fs.shards.register_in_background(shard, 0));
    }

    async fn flush(&self, truncations: &[(InodeId, u64)]) {
        let mut backoff = BACKOFF;
        while self.fs.dirty_bytes() + self.fs.shards.leases.delegations.look(DelegationCache::pending) > 0 {
            if let Err(error) = Box::pin(self.attempt(truncations)).await {
                tracing::info!(%error, "cannot store a killed client's work yet");
                // No event signals that the cluster is back.
                sleep(backoff.failed()).await;
            }
        }
    }

    async fn attempt(&self, truncations: &[(InodeId, u64)]) -> Result<(), ClientError> {
        let Filesystem { shards, files, .. } = &self.fs;
        self.register();
        // These need not wait for the log of a shard that may be down.
        let mut independent = files.all();
        independent.retain(|file| {
            shards.leases.delegations.look(|log| log.progress(file.ino.shard())).0.is_none()
                && truncations.iter().all(|(ino, _)| *ino != file.ino)
        });
        let flush = |file| async move { drop(self.fs.write_back.flush_file(&file).await) };
        tokio::join!(shards.log().send(), futures::stream::iter(independent).for_each_concurrent(FILES_AT_ONCE, flush))
            .0?;
        for &(ino, size) in truncations {
            // Only the size shows whether the truncation has happened.
            match shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await.and_then(expect_attr) {
                Ok(attr) if attr.size == size => files.sub_dirty(files.get(ino).lock().cut(size)),
                Ok(_) | Err(ClientError::Posix(Errno::NoEntry)) => {}
                Err(error) => return Err(error),
            }
        }
        self.fs.sync_within_limits().await
    }
}
