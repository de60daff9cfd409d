//! Serves `forebay fsck` requests for the shards that this host leads.
//!
//! A dedicated thread scans a snapshot of the shard, a few pages ahead of the requester, while writes continue. An idle
//! scan is dropped. After a leader change the scan must start over.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc as sync};
use std::time::Duration;

use forebay_env::Kv;
use forebay_meta::Export;
use forebay_meta::fsck::Scope;
use forebay_tier::evict::key;
use forebay_types::{Errno, FsId, InodeId, SessionId, ShardId};
use forebay_wire::meta::{FsckPage, FsckRead, FsckReply, MetaError, MetaReply, Part};
use tokio::time::Instant;

use super::calls::Reader;
use super::{Metadata, ReplicaHandle, read_lock};

/// Pages read ahead.
const AHEAD: usize = 2;
/// A scan is dropped after this long without a request.
const IDLE: Duration = Duration::from_secs(30);
/// How long a finished scan is kept, in case its last page is requested again.
const ENDED: Duration = Duration::from_secs(5);
/// Maximum number of concurrent scans. Each pins a snapshot of the store.
const CHECKS: usize = 32;
/// How long to wait for a page before replying with an empty one. Shorter than a client's timeout for a leader.
const PAGE_WAIT: Duration = Duration::from_millis(700);

/// A scan in progress.
struct Check {
    pages: sync::Receiver<Result<FsckPage, String>>,
    /// The page returned last, kept for retries.
    last: Option<(u32, MetaReply)>,
    next: u32,
    /// Whether the final page has been returned.
    ended: Arc<AtomicBool>,
}

impl Check {
    /// Returns the next page, or the previous one again. May block on the scan thread.
    fn page(&mut self, page: u32) -> MetaReply {
        match &self.last {
            Some((number, reply)) if *number == page => return reply.clone(),
            _ if self.next != page => return MetaReply::Error(Errno::Stale.into()),
            _ => {}
        }
        let found = match self.pages.recv_timeout(PAGE_WAIT) {
            Ok(Ok(found)) => found,
            Ok(Err(reason)) => return MetaReply::Error(MetaError::Storage { reason }),
            Err(sync::RecvTimeoutError::Timeout) => FsckPage::default(),
            Err(sync::RecvTimeoutError::Disconnected) => return MetaReply::Error(Errno::Stale.into()),
        };
        self.ended.store(found.end, Ordering::Relaxed);
        let reply = MetaReply::Fsck(Box::new(FsckReply::Page(found)));
        self.last = Some((page, reply.clone()));
        self.next = page + 1;
        reply
    }
}

struct RunningCheck {
    check: Arc<Mutex<Check>>,
    at: Instant,
    ended: Arc<AtomicBool>,
}

impl RunningCheck {
    fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }
}

/// The scans in progress on this host.
#[derive(Default)]
pub(super) struct Checks(Mutex<BTreeMap<(ShardId, u64), RunningCheck>>);

impl Checks {
    /// Looks up a scan and resets its idle timer.
    fn find(&self, shard: ShardId, number: u64) -> Option<Arc<Mutex<Check>>> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = table.get_mut(&(shard, number))?;
        found.at = Instant::now();
        Some(found.check.clone())
    }

    fn begin(&self, number: u64, export: Export<Arc<dyn Kv>>, scope: Scope) -> Result<Arc<Mutex<Check>>, MetaError> {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.retain(|_, asked| asked.at.elapsed() < if asked.has_ended() { ENDED } else { IDLE });
        if table.values().filter(|asked| !asked.has_ended()).count() >= CHECKS {
            return Err(MetaError::Busy);
        }
        let shard = export.shard();
        let (sender, pages) = sync::sync_channel(AHEAD);
        let examine = move || {
            let examined = export.examine(&scope, &mut |page| sender.send(Ok(page)).is_ok());
            if let Err(error) = examined {
                // Fails if the scan has been dropped.
                let _ = sender.send(Err(error.to_string()));
            }
        };
        let spawned = std::thread::Builder::new().name("fsck".into()).spawn(examine);
        if let Err(error) = spawned {
            return Err(MetaError::Storage { reason: format!("cannot start a thread: {error}") });
        }
        let ended = Arc::new(AtomicBool::new(false));
        let check = Arc::new(Mutex::new(Check { pages, last: None, next: 0, ended: ended.clone() }));
        table.insert((shard, number), RunningCheck { check: check.clone(), at: Instant::now(), ended });
        Ok(check)
    }
}

impl Metadata {
    /// Handles an `fsck` request. Only root may send one.
    pub(super) async fn fsck(&self, served: &ReplicaHandle, by: &Reader<'_>, question: FsckRead) -> MetaReply {
        if by.cred.uid != 0 {
            return MetaReply::Error(Errno::NotPermitted.into());
        }
        let permit = match served.lead.begin(self.clock.nanos()) {
            Ok(permit) => permit,
            Err(leader) => return self.not_served(served.id, leader),
        };
        let fs = by.fs;
        let reply = match question {
            FsckRead::Examine { check, page, part, only } => {
                self.examine(served, fs, (check, page), (part, only)).await
            }
            FsckRead::Watch { watch, inodes } => {
                served.shard.write().unwrap_or_else(PoisonError::into_inner).watch(watch, fs, inodes);
                MetaReply::Fsck(Box::new(FsckReply::Watching))
            }
            FsckRead::Loans { loans } => match read_lock(&served.shard).probe_loans(&loans) {
                Ok(seen) => MetaReply::Fsck(Box::new(FsckReply::Loans(seen))),
                Err(error) => MetaReply::Error(error.into()),
            },
            FsckRead::ColdFiles { from } => match read_lock(&served.shard).cold_files(fs, from) {
                Ok(page) => MetaReply::Fsck(Box::new(page)),
                Err(error) => MetaReply::Error(error),
            },
            FsckRead::EvictedObjects { scan, from } => self.evicted_objects(served, scan, from).await,
            FsckRead::ImportsInUse { scan, digests, with_hot_files } => {
                self.imports_in_use(served, scan, digests, with_hot_files).await
            }
            FsckRead::ObjectUses { digests: (first, last), from } => {
                let directory = key::directory(self.map.get().cluster, fs);
                let is_wanted =
                    |of: &str| (first..=last).contains(&key::digest(of)) && key::writer(&directory, of).is_some();
                match read_lock(&served.shard).object_uses(&is_wanted, &from) {
                    Ok((found, next)) => MetaReply::Fsck(Box::new(FsckReply::ObjectUses(found, next))),
                    Err(error) => MetaReply::Error(error.into()),
                }
            }
            FsckRead::FreesSpace => match read_lock(&served.shard).frees_space(self.clock.wall()) {
                Ok(frees) => MetaReply::Fsck(Box::new(FsckReply::FreesSpace(frees))),
                Err(error) => MetaReply::Error(error),
            },
            FsckRead::Writers { inodes } => {
                let joined = read_lock(&served.shard).joined();
                match joined {
                    Ok(joined) => {
                        let mut reply = served.opens().writers(fs, inodes.clone(), &joined);
                        if let FsckReply::Writers(open) = &mut reply {
                            served.leases.with(|state| {
                                for (_, left) in state.left_open.iter().filter(|(session, _)| !joined.contains(session))
                                {
                                    open.extend(inodes.iter().filter(|ino| left.get(&(fs, **ino)) == Some(&true)));
                                }
                            });
                        }
                        MetaReply::Fsck(Box::new(reply))
                    }
                    Err(error) => MetaReply::Error(MetaError::Storage { reason: error.to_string() }),
                }
            }
            FsckRead::FileUse { inodes } => {
                let mut reply = served.opens().file_use(self.clock.wall(), fs, &inodes);
                if let FsckReply::FileUse { open, .. } = &mut reply {
                    // These count as in use, or the policy would keep selecting them and free nothing.
                    let shard = read_lock(&served.shard);
                    open.extend(inodes.iter().filter(|ino| shard.is_mostly_reserved(fs, **ino)));
                    drop(shard);
                    let had_open = |(session, left): (&SessionId, &BTreeMap<(FsId, InodeId), bool>)| {
                        (*session, Vec::from_iter(inodes.iter().copied().filter(|ino| left.contains_key(&(fs, *ino)))))
                    };
                    let left: Vec<_> = served.leases.with(|state| state.left_open.iter().map(had_open).collect());
                    for (session, files) in left.into_iter().filter(|(_, files)| !files.is_empty()) {
                        // One that has returned has reported its open files again.
                        if !matches!(read_lock(&served.shard).has_joined(session), Ok(Some(true))) {
                            open.extend(files);
                        }
                    }
                }
                MetaReply::Fsck(Box::new(reply))
            }
            FsckRead::Look { watch, inodes, moving, txns, holds } => {
                let seen = read_lock(&served.shard).look(watch, fs, &inodes, &moving, (&txns, &holds));
                match seen {
                    Ok(seen) => MetaReply::Fsck(Box::new(FsckReply::Seen(seen))),
                    Err(error) => MetaReply::Error(error.into()),
                }
            }
        };
        match served.lead.confirm(permit, self.clock.nanos()).await {
            Ok(()) => reply,
            Err(leader) => self.not_served(served.id, leader),
        }
    }

    async fn examine(
        &self,
        served: &ReplicaHandle,
        fs: FsId,
        (check, page): (u64, u32),
        (part, only): (Part, Vec<InodeId>),
    ) -> MetaReply {
        let found = match self.checks.find(served.id, check) {
            Some(found) => found,
            None if page > 0 => return MetaReply::Error(Errno::Stale.into()),
            None => {
                let scope = Scope { fs: Some(fs), part, only: only.into_iter().take(FsckRead::INODES_MAX).collect() };
                let export = read_lock(&served.shard).export();
                match self.checks.begin(check, export, scope) {
                    Ok(begun) => begun,
                    Err(refused) => return MetaReply::Error(refused),
                }
            }
        };
        let read = tokio::task::spawn_blocking(move || found.lock().unwrap_or_else(PoisonError::into_inner).page(page));
        read.await.unwrap_or_else(|error| MetaReply::Error(MetaError::Storage { reason: error.to_string() }))
    }
}
