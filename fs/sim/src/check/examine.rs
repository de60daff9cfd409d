//! Runs `fsck` across all shards, both under faults and when quiescent. Models `client`'s `fsck.rs` and `server`'s
//! `metadata/fsck.rs`: each request is answered at its own instant by the shard's current leader.

use std::collections::BTreeMap;

use forebay_env::Kv;
use forebay_meta::Shard;
use forebay_meta::fsck::{Answer, FsckDriver, FsckRequest, Scope, Summary};
use forebay_types::{FsId, HostId, ShardId};
use forebay_wire::meta::{FsckPage, FsckRead, FsckReply};

use crate::rng::Rng;

/// Maximum interval between an inspector's requests.
const PAUSE_NS: u64 = 200_000_000;

/// Snapshots of shard examinations, kept by the host that served the first page.
#[derive(Default)]
pub(crate) struct Pages(BTreeMap<(HostId, ShardId, u64), Vec<FsckPage>>);

impl Pages {
    /// Answers a request as the shard's leader.
    pub fn answer<K: Kv + Clone>(
        &mut self,
        leader: HostId,
        shard: &mut Shard<K>,
        fs: FsId,
        question: &FsckRead,
    ) -> Answer {
        let reply = match question {
            FsckRead::Examine { check, page, part, only } => {
                let key = (leader, shard.id(), *check);
                if *page == 0 && !self.0.contains_key(&key) {
                    let scope = Scope { fs: Some(fs), part: *part, only: only.iter().copied().collect() };
                    let mut all = Vec::new();
                    let mut take = |page| {
                        all.push(page);
                        true
                    };
                    shard.export().examine(&scope, &mut take).expect("store failed");
                    self.0.insert(key, all);
                }
                // A new leader does not have the snapshot.
                let Some(all) = self.0.get(&key) else { return Answer::Stale };
                FsckReply::Page(all[*page as usize].clone())
            }
            FsckRead::Watch { watch, inodes } => {
                shard.watch(*watch, fs, inodes.iter().copied());
                FsckReply::Watching
            }
            FsckRead::Loans { loans } => FsckReply::Loans(shard.probe_loans(loans).expect("store failed")),
            FsckRead::ColdFiles { from } => shard.cold_files(fs, *from).expect("store failed"),
            FsckRead::EvictedObjects { .. }
            | FsckRead::ImportsInUse { .. }
            | FsckRead::FreesSpace
            | FsckRead::Writers { .. }
            | FsckRead::ObjectUses { .. }
            | FsckRead::FileUse { .. } => {
                unreachable!("only tiering sends these")
            }
            FsckRead::Look { watch, inodes, moving, txns, holds } => {
                FsckReply::Seen(shard.look(*watch, fs, inodes, moving, (txns, holds)).expect("store failed"))
            }
        };
        Answer::Reply(Box::new(reply))
    }
}

/// A read-only check in progress.
pub(crate) struct Inspection {
    check: FsckDriver,
    pages: Pages,
    /// A request that no leader has answered yet.
    left: Option<FsckRequest>,
}

impl Inspection {
    pub fn new(fs: FsId, shards: u16, seed: u64) -> Self {
        let check = FsckDriver::new(fs, (0..shards).map(ShardId).collect(), 0, false, seed);
        Self { check, pages: Pages::default(), left: None }
    }

    /// Sends the next request, and returns false when the check is finished. `put` has a shard's leader answer, if
    /// there is one.
    pub fn goes_on(&mut self, put: impl FnOnce(ShardId, &FsckRead, &mut Pages) -> Option<Answer>) -> bool {
        let Some(ask) = self.left.take().or_else(|| self.check.ask()) else { return self.check.advance() };
        let answer = match &ask {
            FsckRequest::Read(shard, question) => put(*shard, question, &mut self.pages),
            _ => Some(Answer::Done),
        };
        match answer {
            Some(answer) => self.check.answer(ask, answer),
            None => self.left = Some(ask),
        }
        true
    }

    /// Returns the check's result.
    pub fn ended(self) -> Summary {
        self.check.into_summary()
    }
}

/// Checks all shards repeatedly during a run. It has its own generator, so it does not affect the run.
pub(crate) struct Inspector {
    fs: FsId,
    shards: u16,
    rng: Rng,
    inspection: Inspection,
}

impl Inspector {
    pub fn new(fs: FsId, shards: u16, seed: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let inspection = Inspection::new(fs, shards, rng.next());
        Self { fs, shards, rng, inspection }
    }

    /// Sends the next request as in [`Inspection::goes_on`], and returns the findings if that ends a check.
    pub fn ask(&mut self, put: impl FnOnce(ShardId, &FsckRead, &mut Pages) -> Option<Answer>) -> Option<String> {
        if self.inspection.goes_on(put) {
            return None;
        }
        let next = Inspection::new(self.fs, self.shards, self.rng.next());
        let summary = std::mem::replace(&mut self.inspection, next).ended();
        (!summary.findings.is_empty()).then(|| format!("all shards together, in use: {summary:?}"))
    }

    /// Nanoseconds until the next request.
    pub fn pause(&mut self) -> u64 {
        self.rng.between(1, PAUSE_NS)
    }
}
