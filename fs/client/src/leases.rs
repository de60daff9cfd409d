//! Leases: what this client may believe, and giving it back when somebody else needs it.
//!
//! One task asks every host that leads shards this session has introduced itself to what has to be given up, which also
//! keeps the leases good. Giving up has an order: nothing new is answered from what was believed; what was written
//! behind is written back; whoever passed the belief on ([`Beholder`]) takes it back; then the leader is told.

mod giving;
mod room;

pub(crate) use room::Ahead;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{LastFound, Learned, LeaseCache, Target, Ticket};
use forebay_net::call_lease;
use forebay_types::{Attr, HostId, InodeId, LeaseMode, ShardId, limits};
use forebay_wire::lease::{Known, LeaseReply, LeaseRequest, Standing};
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, ReadOp};
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, StreamExt};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::ClientOptions;
use crate::delegation::Delegations;
use crate::filesystem::Filesystem;
use crate::parts::Parts;

/// A client believes a lease for this part of its time only: clocks run apart.
const GOOD: Duration = Duration::from_millis(limits::LEASE_MS / 10 * 9);
/// Longest time a host keeps a poll; several fit into the time of a lease.
const POLL_WAIT: Duration = Duration::from_millis(2_500);
/// Polls that wait leave a lease 4 to 6.5 s, and names that are passed on end with that. While any are, it is renewed so often.
const RENEW_AFTER: Duration = Duration::from_millis(500);
/// How much longer an answer to a poll may take before the host counts as silent.
const POLL_SLACK: Duration = Duration::from_millis(1_000);
/// Pause before a poll that failed is sent again.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// Inodes given up side by side: for each, others may have to forget it first.
const AT_ONCE: usize = 256;

/// Somebody to whom this client has passed on what it believes: the kernel, behind a mount.
pub trait Beholder: Send + Sync {
    /// An inode is not believed any more from this call on, and what is returned has it forgotten: that ends when nothing of it is
    /// believed there either, neither attributes nor, for a directory, names, nor, for a file, bytes.
    fn forget(&self, ino: InodeId) -> BoxFuture<'_, ()>;
    /// A directory that is delegated will not be for much longer: what its names stand for is not passed on any more. Ends
    /// when they are not believed there any more, or that takes too long: [`Self::forget`] comes all the same.
    fn forget_names(&self, dir: InodeId) -> BoxFuture<'_, ()>;
    /// Whether it has checked that a caller may search a directory before it asks for a name.
    fn checks_permissions(&self) -> bool;
}

/// See the module.
pub(crate) struct Leases {
    core: Mutex<LeaseCache>,
    found: Mutex<LastFound>,
    base: Instant,
    beholder: OnceLock<Arc<dyn Beholder>>,
    /// One introduction to a shard at a time.
    introductions: Mutex<HashMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    /// When the leases of shards may next be renewed before their time.
    renewals: Mutex<HashMap<ShardId, Instant>>,
    /// Introductions sent so far.
    attempts: AtomicU64,
    /// There is another shard to ask about.
    changed: Notify,
    /// How many there may be.
    most: usize,
    /// There are more.
    crowded: Notify,
    /// Some have been given up that were asked for.
    given: Notify,
    /// What is done here in directories of which there are exclusive leases.
    pub delegations: Arc<Delegations>,
    /// Directories that are split.
    pub parts: Parts,
}

impl Default for Leases {
    fn default() -> Self {
        Self::new(&ClientOptions::default())
    }
}

impl Leases {
    /// Nothing is believed.
    pub fn new(options: &ClientOptions) -> Self {
        Self {
            delegations: Arc::new(Delegations::new(options.delegate, options.mirror_limit_bytes)),
            parts: Parts::default(),
            core: Mutex::default(),
            found: Mutex::default(),
            base: Instant::now(),
            beholder: OnceLock::new(),
            introductions: Mutex::default(),
            renewals: Mutex::default(),
            attempts: AtomicU64::new(0),
            changed: Notify::new(),
            most: options.most_leases,
            crowded: Notify::new(),
            given: Notify::new(),
        }
    }

    /// A number for an introduction, or the turn of something that is opened or closed, greater than those of all before.
    pub fn next_attempt(&self) -> u64 {
        self.attempts.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn lock(&self) -> MutexGuard<'_, LeaseCache> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn now(&self) -> u64 {
        self.base.elapsed().as_nanos() as u64
    }

    /// Until when what a leader grants that hears of us now is good.
    pub fn good_until(&self) -> u64 {
        self.now() + GOOD.as_nanos() as u64
    }

    /// Whether the leases of a shard may be renewed now, which the caller does then.
    fn begin_renewal(&self, shard: ShardId) -> bool {
        let (mut renewals, now) = (self.renewals.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let is_due = renewals.get(&shard).is_none_or(|next| *next <= now);
        if is_due {
            renewals.insert(shard, now + RENEW_AFTER);
        }
        is_due
    }

    pub fn set_beholder(&self, beholder: Arc<dyn Beholder>) {
        // Set once, before anything is passed on.
        let _ = self.beholder.set(beholder);
    }

    /// The right to introduce this session to a shard's leader.
    pub async fn introduction(&self, shard: ShardId) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.introductions.lock().unwrap_or_else(PoisonError::into_inner);
            locks.entry(shard).or_default().clone()
        };
        lock.lock_owned().await
    }

    /// The session is known to a shard's leader by a number, with these of its exclusive leases. False where something
    /// else is believed still, which has to be given up first.
    pub fn introduced(&self, shard: ShardId, number: u64, kept: &[InodeId], good_until: u64) -> bool {
        let mut core = self.lock();
        if !core.shared(shard).is_empty() {
            return false;
        }
        core.introduced(shard, number, kept, good_until);
        drop(core);
        self.changed.notify_one();
        true
    }

    /// An introduction to a shard's leader begins. Until when the leases were good.
    pub fn begin_introduction(&self, shard: ShardId) -> u64 {
        self.lock().begin_introduction(shard)
    }

    /// Gives up everything believed of a shard but what is written behind.
    pub async fn give_up_shared(&self, shard: ShardId) {
        let shared = self.lock().shared(shard);
        let give_up = |ino| async move {
            self.lock().give_up(ino, None);
            self.forget(ino).await;
        };
        futures::stream::iter(shared).for_each_concurrent(AT_ONCE, give_up).await;
    }

    /// Takes in what the answer to a call grants, and puts attributes that were asked for [in order](LeaseCache::in_order).
    pub fn learn(&self, ticket: Ticket, number: u64, call: &MetaCall, answer: &mut MetaAnswer) {
        let mut core = self.lock();
        for grant in &answer.grants {
            core.take_in(ticket, number, grant);
        }
        for ino in &answer.stale {
            core.outdate(*ino);
        }
        if core.len() > self.most {
            self.crowded.notify_one();
        }
        if let MetaCall::Read { op: ReadOp::GetAttr { .. } | ReadOp::Lookup { .. }, .. } = call
            && let MetaReply::Attr(attr) | MetaReply::Entry { attr: Some(attr), .. } = &mut answer.reply
        {
            *attr = core.in_order(attr, self.now());
        }
    }

    /// Whether leases of a shard are good.
    pub fn is_good(&self, shard: ShardId) -> bool {
        self.lock().is_good(shard, self.now())
    }

    /// Attributes that are believed.
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        match self.delegations.attr(ino) {
            Some(attr) => self.is_good(ino.shard()).then_some(attr),
            None if self.delegations.is_gone(ino) => None,
            None => self.lock().attr(ino, self.now()).copied(),
        }
    }

    /// What may be done with an inode.
    pub fn mode(&self, ino: InodeId) -> Option<LeaseMode> {
        if self.delegations.has_file(ino) && self.is_good(ino.shard()) {
            return Some(LeaseMode::Exclusive);
        }
        self.lock().mode(ino, self.now())
    }

    /// What a name stands for, where that is believed; those of delegated directories are asked for where they are.
    pub fn name(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        if self.delegations.has_directory(dir) {
            return None;
        }
        self.lock().name(dir, name, self.now())
    }

    pub fn last_found(&self) -> MutexGuard<'_, LastFound> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a name is likely to stand for, and the other parts of that.
    pub fn expected(&self, dir: InodeId, name: &[u8]) -> Vec<InodeId> {
        let ino = match self.name(dir, name) {
            Some(believed) => believed.map(|(ino, _)| ino),
            None if self.delegations.has_directory(dir) => self.delegations.look(|mirrors| mirrors.find(dir, name)),
            None => self.last_found().of(dir, name),
        };
        ino.map_or_else(Vec::new, |ino| [vec![ino], self.parts.others(ino)].concat())
    }

    /// Learns what names stood for when their directory had a version. Nothing of delegated directories: an answer that comes
    /// late does not know what was done here meanwhile, and their version says nothing of that before it is sent.
    pub fn learn_names<'a>(
        &self,
        dir: InodeId,
        version: u64,
        names: impl Iterator<Item = (&'a Bytes, Target)>,
        learned: Learned,
    ) {
        let mut core = self.lock();
        // Directories are taken over under the same lock.
        if self.delegations.has_directory(dir) {
            return;
        }
        names.for_each(|(name, target)| core.learn_name(dir, version, name, target, learned));
    }

    /// Whether whoever asks checks permissions itself.
    pub fn others_check(&self) -> bool {
        self.beholder.get().is_some_and(|beholder| beholder.checks_permissions())
    }

    /// What this client passed on is believed no more ([`Beholder::forget`]). Nobody else knows of parts.
    pub fn forget(&self, ino: InodeId) -> impl Future<Output = ()> {
        OptionFuture::from(self.beholder.get().map(|beholder| beholder.forget(self.parts.home(ino)))).map(drop)
    }

    /// This client changes a name, until what is returned is told how it ended, or dropped.
    pub fn change(self: &Arc<Self>, dir: InodeId, name: &[u8]) -> Change {
        let name = Bytes::copy_from_slice(name);
        self.lock().begin_change(dir, &name);
        Change { leases: self.clone(), dir, name, ended: None }
    }
}

/// A name that is being changed.
pub(crate) struct Change {
    leases: Arc<Leases>,
    dir: InodeId,
    name: Bytes,
    ended: Option<Target>,
}

impl Change {
    /// The name.
    pub fn place(&self) -> (InodeId, &Bytes) {
        (self.dir, &self.name)
    }

    /// It stands for this now.
    pub fn becomes(mut self, target: Target) {
        self.ended = Some(target);
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.leases.lock().end_change(self.dir, &self.name, self.ended.take());
    }
}

/// What a host was asked about, and what came of it.
type Polled = (HostId, Vec<Known>, u64, Option<Vec<Standing>>);

/// Polls under way, by host.
#[derive(Default)]
struct Polls {
    tasks: JoinSet<Polled>,
    under_way: BTreeMap<HostId, (Vec<(ShardId, u64)>, tokio::task::AbortHandle)>,
}

impl Filesystem {
    /// Whoever is shown what this client believes, told when it does not any more. Only the first counts.
    pub fn set_beholder(&self, beholder: Arc<dyn Beholder>) {
        self.shards.leases.set_beholder(beholder);
    }

    /// For how long these attributes may be believed without asking again; zero where others are.
    #[must_use]
    pub fn believes(&self, attr: &Attr) -> Duration {
        let leases = &self.shards.leases;
        if self.believed_whole(attr.ino).is_none_or(|believed| believed.version != attr.version) {
            return Duration::ZERO;
        }
        let all = leases.parts.others(attr.ino).into_iter().chain([attr.ino]);
        let (core, now) = (leases.lock(), leases.now());
        let good_for = all.map(|ino| core.lasts(ino, now)).min().unwrap_or(0);
        Duration::from_nanos(good_for)
    }

    /// For how long it may be believed what a name stands for; zero where something else is.
    #[must_use]
    pub fn believes_name(&self, dir: InodeId, name: &[u8], target: Target) -> Duration {
        let leases = &self.shards.leases;
        let dir = leases.parts.place(dir, name);
        let (core, now) = (leases.lock(), leases.now());
        let same = core.name(dir, name, now) == Some(target);
        if same { Duration::from_nanos(core.lasts(dir, now)) } else { Duration::ZERO }
    }

    /// For how long it may be believed what a name stands for that nobody but this client changes, nor, before it was asked, the
    /// inode behind it; `None` where others do, or it stands for something else.
    #[must_use]
    pub fn owns_name(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> Option<Duration> {
        let leases = &self.shards.leases;
        // To change a directory that is split, its parts have to be given back while the kernel holds on to its names.
        if leases.parts.layout(dir).is_some() {
            return None;
        }
        let owned = leases.delegations.owns(dir, name, target);
        let life = owned.then(|| Duration::from_nanos(leases.lock().good_for(dir.shard(), leases.now())))?;
        if life + RENEW_AFTER < GOOD && leases.begin_renewal(dir.shard()) {
            tokio::spawn(self.clone().renew(dir.shard()));
        }
        Some(life)
    }

    /// Has the leases of a shard made good for their whole time, by a poll that does not wait. All else that comes of it is left to the one that does.
    async fn renew(self, shard: ShardId) -> Option<()> {
        let (leases, cluster) = (&self.shards.leases, &self.shards.cluster);
        let (_, number, seen) = leases.lock().standings().into_iter().find(|(of, ..)| *of == shard)?;
        let peer = cluster.peer(&cluster.leader(&*cluster.known_map()?, shard)?.address);
        let (shards, good_until) = (vec![Known { shard, number, seen }], leases.good_until());
        let request = LeaseRequest::Poll { session: self.session(), shards, wait_ms: 0 };
        if let LeaseReply::Standings(standings) = call_lease(&peer, &request, POLL_SLACK).await.ok()?
            && matches!(&standings[..], [Standing::Good { revokes, .. }] if revokes.is_empty())
        {
            leases.lock().renewed(shard, number, seen, good_until);
        }
        Some(())
    }

    /// Whether this client is going to be told before others change an inode.
    #[must_use]
    pub fn has_lease(&self, ino: InodeId) -> bool {
        self.shards.leases.mode(ino).is_some()
    }

    /// Whether no other node reads or changes an inode without asking this client.
    #[must_use]
    pub fn writes_behind(&self, ino: InodeId) -> bool {
        self.shards.leases.mode(ino) == Some(LeaseMode::Exclusive)
    }

    /// Whether a file is this client's alone, in a directory that is delegated to it.
    #[must_use]
    pub fn is_mirrored(&self, ino: InodeId) -> bool {
        self.shards.leases.delegations.has_file(ino)
    }

    /// Whether a file's attributes change when its shard is told what has been done with it here.
    #[must_use]
    pub fn has_more_to_tell(&self, ino: InodeId) -> bool {
        self.files.find(ino).is_some_and(|file| !file.lock().is_told())
    }

    /// An inode's attributes as its shard has them, where they are believed.
    #[must_use]
    pub fn believed(&self, ino: InodeId) -> Option<Attr> {
        self.believed_whole(ino)
    }

    /// Keeps leases good and gives back what is asked for, for ever.
    pub(crate) async fn keep_leases(self) {
        let mut polls = Polls::default();
        loop {
            self.start_polls(&mut polls).await;
            let leases = &self.shards.leases;
            let end = leases.lock().next_end(leases.now());
            let end = end.map(|end| leases.base + Duration::from_nanos(end));
            tokio::select! {
                polled = polls.tasks.join_next(), if !polls.tasks.is_empty() => {
                    if let Some(Ok(polled)) = polled {
                        polls.under_way.remove(&polled.0);
                        self.heard_of(polled).await;
                    }
                }
                () = leases.changed.notified() => {}
                () = tokio::time::sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => self.lapse().await,
            }
        }
    }

    /// Asks every host about the shards that it leads and is not asked about yet.
    async fn start_polls(&self, polls: &mut Polls) {
        let Ok(map) = self.shards.cluster.map().await else { return };
        let mut wanted: BTreeMap<HostId, Vec<Known>> = BTreeMap::new();
        for (shard, number, seen) in self.shards.leases.lock().standings() {
            if let Some(host) = self.shards.cluster.leader(&map, shard) {
                wanted.entry(host.id).or_default().push(Known { shard, number, seen });
            }
        }
        for (host, mut known) in wanted {
            known.sort_unstable_by_key(|known| known.shard);
            let about: Vec<(ShardId, u64)> = known.iter().map(|known| (known.shard, known.number)).collect();
            match polls.under_way.get(&host) {
                Some((same, _)) if *same == about => continue,
                Some((_, old)) => old.abort(),
                None => {}
            }
            let Some(peer) = self.shards.cluster.host(&map, host) else { continue };
            let (session, good_until) = (self.session(), self.shards.leases.good_until());
            let task = polls.tasks.spawn(async move {
                let wait_ms = POLL_WAIT.as_millis() as u32;
                let request = LeaseRequest::Poll { session, shards: known.clone(), wait_ms };
                match call_lease(&peer, &request, POLL_WAIT + POLL_SLACK).await {
                    Ok(LeaseReply::Standings(standings)) if standings.len() == known.len() => {
                        (host, known, good_until, Some(standings))
                    }
                    failed => {
                        tracing::debug!(%host, ?failed, "a poll for leases failed");
                        tokio::time::sleep(POLL_PAUSE).await;
                        (host, known, good_until, None)
                    }
                }
            });
            polls.under_way.insert(host, (about, task));
        }
    }

    async fn heard_of(&self, (host, known, good_until, standings): Polled) {
        let Some(standings) = standings else {
            // Whoever leads these shards now is found by asking for any of them.
            if let Ok(map) = self.shards.cluster.map().await {
                known.iter().for_each(|known| self.shards.cluster.not_leader(&map, known.shard, host, None));
            }
            known.iter().for_each(|known| self.introduce_again(known));
            return;
        };
        for (known, standing) in known.iter().zip(standings) {
            match standing {
                Standing::Good { told, revokes } => {
                    self.shards.leases.lock().renewed(known.shard, known.number, told, good_until);
                    if !revokes.is_empty() {
                        tokio::spawn(self.clone().give_back(known.shard, known.number, revokes));
                    }
                }
                Standing::Unknown => self.introduce_again(known),
            }
        }
    }

    /// Finds the leader of a shard, which may be a new one, and introduces this session to it.
    fn introduce_again(&self, known: &Known) {
        let (this, known) = (self.clone(), *known);
        tokio::spawn(async move {
            if let Err(error) = this.shards.introduce(known.shard, known.number).await {
                tracing::debug!(shard = %known.shard, %error, "not introduced to the shard's leader");
            }
        });
    }
}
