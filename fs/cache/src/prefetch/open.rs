//! Open prefetch: chooses the files to open speculatively.
//!
//! Reading a dataset costs a lookup and an open per file: two RPCs, or one if the entry is cached. That takes longer
//! than reading a small file. So when a second file in a directory needs an RPC to be opened for reading, the files
//! added to the directory after it are opened too, many per RPC. That pays off only if they are read, so prefetches are
//! paid from a *credit* that hits earn, as do misses at a much lower rate. An application that reads one file of many
//! thus causes almost no extra opens. Once the hits on a large batch have paid for another, the files after it are
//! requested as its *sequel*, so that a reader of a whole directory does not miss at the end of each batch.
//!
//! Hits also show that a program reads many files of each directory, as Python's imports do. The next small directories
//! are then [listed](OpenPrefetcher::lists_at_once) at their first lookup, and [opened](OpenPrefetcher::opens_at_once) at
//! their first open.
//!
//! Call [`OpenPrefetcher::found`] for each file lookup, and [`OpenPrefetcher::opened`] for each read-only open that needed an
//! RPC. If that returns a [`OpenPrefetchRequest`], send it once. Call [`OpenPrefetcher::received`] and
//! [`OpenPrefetcher::plan_sequel`] with the reply, and in any case [`OpenPrefetcher::ended`], which may return another
//! request. So may [`OpenPrefetcher::used`], which is for each open that needed no RPC. Call
//! [`OpenPrefetcher::unheard`] periodically.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;
use forebay_types::{Cred, InodeId, ShardId, limits};

use crate::recent_map::RecentMap;

/// Maximum number of looked-up files whose names are remembered.
const MAX_FOUND: usize = 1024;
/// Maximum number of directories remembered as having had a file opened.
const MAX_TOUCHED: usize = 1024;
/// Fewer files are not worth an RPC.
const MIN_FILES: u32 = 32;
/// The initial and maximum credit: the number of files that may be prefetched without a hit.
const CREDIT: u32 = 1024;
/// Credit earned by a hit. The RPCs it saves cost as much CPU time, on client and hosts together, as prefetching more
/// than twice this many files (measured by `tests/bench`: 0.4 ms, and 11 us per file).
const HIT_CREDIT: u32 = 16;
/// Credit earned by an open that needed an RPC.
const MISS_CREDIT: u32 = 1;
/// Maximum number of directories queued per shard while a prefetch is in flight.
const MAX_QUEUED: usize = 64;
/// Maximum number of prefetched files tracked as not used yet.
const MAX_UNUSED: usize = 1 << 14;
/// Files that a batch needs to get a sequel. A smaller one has probably reached the end of its directory.
const SEQUEL_FILES: usize = limits::FILES_PER_OPENING / 2;
/// Hits on a batch that start its sequel. They earn the credit that it costs.
const SEQUEL_HITS: u32 = limits::FILES_PER_OPENING as u32 / HIT_CREDIT;
/// Maximum number of planned sequels.
const MAX_SEQUELS: usize = 256;
/// Requests for whole directories that may follow the last hit. Each hit earns one.
const MAX_AT_ONCE: u32 = 16;

/// A prefetch request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenPrefetchRequest {
    /// The credentials to open the files with.
    pub cred: Cred,
    /// The directory that contains the files.
    pub dir: InodeId,
    /// Start with the files that were added after this name, or with the first one if it is empty.
    pub after: Bytes,
    /// Maximum number of files. 0 only makes the shard close the files that it opened for a lost reply.
    pub limit: u32,
    /// The sequence number of the last reply received from this directory's shard.
    pub heard: u64,
}

/// The prefetch state for one shard.
#[derive(Default, Debug)]
struct RequestState {
    /// The sequence number of the last reply received.
    heard: u64,
    /// The directory of the request in flight.
    requested: Option<InodeId>,
    /// The directory of a request whose reply was lost. The shard may have opened files for it.
    unheard: Option<InodeId>,
    /// Whether the request in flight is a sequel.
    is_sequel: bool,
    wanted: VecDeque<Wanted>,
}

/// A queued request.
#[derive(Debug)]
struct Wanted {
    dir: InodeId,
    after: Bytes,
    cred: Cred,
    is_sequel: bool,
}

/// The prefetch that continues a batch.
#[derive(Debug)]
struct Sequel {
    wanted: Wanted,
    hits: u32,
}

/// Recent lookups and opens, the prefetch state of each shard, and the credit.
#[derive(Debug)]
pub struct OpenPrefetcher {
    /// The directory and name of each recently looked-up file.
    found: RecentMap<InodeId, (InodeId, Bytes)>,
    touched: RecentMap<InodeId, ()>,
    shards: BTreeMap<ShardId, RequestState>,
    /// Prefetched files that were not used yet, each with the sequence number of its request.
    unused: HashMap<InodeId, u64>,
    /// Planned sequels, by the sequence number of the request that they continue.
    sequels: RecentMap<u64, Sequel>,
    sequel_files: usize,
    sequel_hits: u32,
    credit: u32,
    /// Directories that were listed for a lookup.
    listed: RecentMap<InodeId, ()>,
    at_once: u32,
}

impl Default for OpenPrefetcher {
    fn default() -> Self {
        Self::new(SEQUEL_FILES, SEQUEL_HITS)
    }
}

impl OpenPrefetcher {
    /// Creates a policy that continues a batch of at least `sequel_files` files after `sequel_hits` hits.
    pub fn new(sequel_files: usize, sequel_hits: u32) -> Self {
        Self {
            found: RecentMap::new(MAX_FOUND),
            touched: RecentMap::new(MAX_TOUCHED),
            shards: BTreeMap::new(),
            unused: HashMap::new(),
            sequels: RecentMap::new(MAX_SEQUELS),
            sequel_files,
            sequel_hits,
            credit: CREDIT,
            listed: RecentMap::new(MAX_TOUCHED),
            at_once: 0,
        }
    }

    /// Records that a lookup found a file.
    pub fn found(&mut self, dir: InodeId, name: &Bytes, file: InodeId) {
        self.found.note(file, (dir, name.clone()));
    }

    /// Records a read-only open that needed an RPC, and returns the prefetch to send, if any.
    pub fn opened(&mut self, file: InodeId, cred: &Cred) -> Option<OpenPrefetchRequest> {
        let (dir, after) = self.found.get(file)?.clone();
        self.earn(MISS_CREDIT);
        if !self.touched.note(dir, ()) {
            return None;
        }
        let wanted = &mut self.shards.entry(dir.shard()).or_default().wanted;
        if wanted.len() < MAX_QUEUED && wanted.iter().all(|other| other.dir != dir) {
            wanted.push_back(Wanted { dir, after, cred: cred.clone(), is_sequel: false });
        }
        self.next(dir.shard())
    }

    /// Whether a lookup that has missed in a small directory should list it.
    pub fn lists_at_once(&mut self, dir: InodeId) -> bool {
        let lists = self.at_once > 0 && !self.listed.note(dir, ());
        self.at_once -= u32::from(lists);
        lists
    }

    /// Returns the prefetch to send in place of the first open in a small directory, if any.
    pub fn opens_at_once(&mut self, dir: InodeId, cred: &Cred) -> Option<OpenPrefetchRequest> {
        if self.at_once == 0 || self.credit < MIN_FILES || self.is_in_flight(dir.shard()) || self.touched.note(dir, ())
        {
            return None;
        }
        self.at_once -= 1;
        let wanted = Wanted { dir, after: Bytes::new(), cred: cred.clone(), is_sequel: false };
        self.shards.entry(dir.shard()).or_default().wanted.push_front(wanted);
        self.next(dir.shard())
    }

    /// The directory in which a file was looked up recently.
    pub fn directory_of(&self, file: InodeId) -> Option<InodeId> {
        self.found.get(file).map(|(dir, _)| *dir)
    }

    /// Whether files of this directory are being opened.
    pub fn is_opening(&self, dir: InodeId) -> bool {
        self.shards.get(&dir.shard()).is_some_and(|shard| shard.requested == Some(dir))
    }

    /// Whether the request in flight to a shard continues a batch that is being used.
    pub fn is_sequel(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.is_sequel)
    }

    fn is_in_flight(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.requested.is_some())
    }

    /// Returns the credit that a request has not used, because its directory has only this many entries.
    pub fn refund(&mut self, request: &OpenPrefetchRequest, entries: u64) {
        self.earn(u64::from(request.limit).saturating_sub(entries.max(MIN_FILES.into())) as u32);
    }

    /// The next prefetch for a shard, unless one is in flight.
    fn next(&mut self, shard: ShardId) -> Option<OpenPrefetchRequest> {
        let limit = self.credit.min(limits::FILES_PER_OPENING as u32);
        let shard = self.shards.get_mut(&shard).filter(|shard| shard.requested.is_none() && limit >= MIN_FILES)?;
        let Wanted { dir, after, cred, is_sequel } = shard.wanted.pop_front()?;
        (shard.requested, shard.is_sequel) = (Some(dir), is_sequel);
        // Charge the whole limit, which also pays for entries that the shard examines but does not open.
        self.credit -= limit;
        Some(OpenPrefetchRequest { cred, dir, after, limit, heard: shard.heard })
    }

    /// Records the files that the request with sequence number `turn` opened. Call this before applications can open
    /// them without an RPC, because a reader can go through a whole batch before [`Self::ended`] is called.
    pub fn received(&mut self, turn: u64, files: &[InodeId]) {
        if self.unused.len() > MAX_UNUSED {
            self.unused.clear();
        }
        self.unused.extend(files.iter().map(|file| (*file, turn)));
    }

    /// Plans the sequel of the request with sequence number `turn`, which opened `files` files up to the name `last`.
    pub fn plan_sequel(&mut self, request: &OpenPrefetchRequest, turn: u64, files: usize, last: &Bytes) {
        if files >= self.sequel_files {
            let wanted = Wanted { dir: request.dir, after: last.clone(), cred: request.cred.clone(), is_sequel: true };
            self.sequels.note(turn, Sequel { wanted, hits: 0 });
        }
    }

    /// Ends the request with sequence number `turn`, and returns the next one.
    pub fn ended(&mut self, next: &OpenPrefetchRequest, turn: u64, has_reply: bool) -> Option<OpenPrefetchRequest> {
        let shard = self.shards.entry(next.dir.shard()).or_default();
        (shard.requested, shard.is_sequel) = (None, false);
        if !has_reply {
            shard.unheard = Some(next.dir);
            return None;
        }
        (shard.heard, shard.unheard) = (turn, None);
        self.next(next.dir.shard())
    }

    /// Records a read-only open that needed no RPC, and returns the prefetch to send, if any.
    pub fn used(&mut self, file: InodeId) -> Option<OpenPrefetchRequest> {
        let turn = self.unused.remove(&file)?;
        self.earn(HIT_CREDIT);
        self.at_once = MAX_AT_ONCE.min(self.at_once + 1);
        let sequel = self.sequels.get_mut(turn)?;
        sequel.hits += 1;
        if sequel.hits < self.sequel_hits {
            return None;
        }
        let wanted = self.sequels.forget(turn)?.wanted;
        let shard = wanted.dir.shard();
        let queue = &mut self.shards.entry(shard).or_default().wanted;
        if queue.len() < MAX_QUEUED {
            queue.push_back(wanted);
        }
        self.next(shard)
    }

    fn earn(&mut self, files: u32) {
        self.credit = (self.credit + files).min(CREDIT);
    }

    /// Returns a cleanup request for a shard whose reply was lost, because it may have opened files that this client
    /// does not know of. Call [`Self::ended`] afterwards, as for any prefetch.
    pub fn unheard(&mut self) -> Option<OpenPrefetchRequest> {
        let shard = self.shards.values_mut().find(|shard| shard.unheard.is_some() && shard.requested.is_none())?;
        shard.requested = shard.unheard;
        shard.unheard.map(|dir| OpenPrefetchRequest {
            cred: Cred::ROOT,
            dir,
            after: Bytes::new(),
            limit: 0,
            heard: shard.heard,
        })
    }
}

#[cfg(test)]
#[path = "open_tests.rs"]
mod tests;
