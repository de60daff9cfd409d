//! The snapshot coordinator. On the leader of the cluster group, it takes the shards through every cut, deletion, clone
//! and restore that the catalog lists as unfinished.
//!
//! It stores nothing. Shards ignore outdated steps, so work may be aborted or repeated at any point, and a deposed
//! coordinator does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use forebay_client::ClientError;
use forebay_cluster::Caller;
use forebay_cluster::recovery::PARTIAL_RESTORE_XATTR;
use forebay_meta::{CutDriver, CutProgress, HOST_SESSION, Input, host_mutation};
use forebay_tier::evict::policy::{REPORT_XATTR, XATTR};
use forebay_types::{Cred, Epoch, Errno, FsId, InodeId, ShardId, is_planted};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::meta::{
    MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Pause, ReadOp, SnapshotOp, SnapshotRead, SnapshotReply,
    XattrWhen,
};
use forebay_wire::snapshot::{SnapshotCatalog, SnapshotNote, SnapshotState};
use forebay_wire::xattr;
use futures::future::join_all;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::host::Member;
use crate::metadata::call_until_answered;

/// The shard of the cluster group, which also has every root directory.
const SHARD: ShardId = ShardId(0);
/// Interval between reads of the catalog, unless it changes earlier.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a call is retried before it counts as unanswered.
const RETRY_FOR: Duration = Duration::from_secs(1);
/// Long enough for a shard to get a new leader, and for that to wait for the leases of the old one.
const FAILOVER: Duration = Duration::from_secs(30);
/// The pause before the next page, or before asking again whether transactions have ended.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// The pause after a shard has refused a step.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

/// Unfinished work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    Cut { fs: FsId, id: FsId },
    Drop { fs: FsId, id: FsId },
    Copy { into: FsId, id: FsId, snapshot: FsId, is_clone: bool },
    CatchUp { fs: FsId, id: FsId, listed: Option<(FsId, FsId)> },
}

/// Returns the work that can run now. The cuts of one filesystem run one at a time, in the order of their ids.
fn runnable(catalog: &SnapshotCatalog) -> BTreeSet<Work> {
    let (mut all, mut cutting) = (BTreeSet::new(), BTreeSet::new());
    for job in catalog.copies.iter().filter(|job| job.is_catch_up()) {
        let listed = catalog.copies.iter().find(|other| other.into == job.into && !other.is_catch_up());
        all.insert(Work::CatchUp { fs: job.into, id: job.id, listed: listed.map(|it| (it.id, it.snapshot)) });
    }
    // A shard ignores a missed copy once it has seen a later step, and needs the copy's source.
    if !all.is_empty() {
        return all;
    }
    for entry in &catalog.snapshots {
        let (fs, id) = (entry.fs, entry.id);
        all.extend(match entry.state {
            SnapshotState::Creating => cutting.insert(fs).then_some(Work::Cut { fs, id }),
            SnapshotState::Deleting => Some(Work::Drop { fs, id }),
            SnapshotState::Ready => None,
        });
    }
    for job in &catalog.copies {
        let is_clone = catalog.snapshots.iter().any(|entry| entry.id == job.snapshot && entry.fs != job.into);
        all.insert(Work::Copy { into: job.into, id: job.id, snapshot: job.snapshot, is_clone });
    }
    all
}

/// Background task. Only this loop calls the cluster group, because an aborted call could leave a change uncommitted.
pub(crate) async fn run(member: Arc<Member>) {
    let mut tasks: JoinSet<(Work, SnapshotNote)> = JoinSet::new();
    let mut running: BTreeMap<Work, AbortHandle> = BTreeMap::new();
    loop {
        let wanted = runnable(&catalog(&member).await);
        running.retain(|work, task| {
            if !wanted.contains(work) {
                task.abort();
            }
            wanted.contains(work)
        });
        for work in wanted {
            running.entry(work).or_insert_with(|| tasks.spawn(perform(member.clone(), work)));
        }
        let ended = tokio::select! {
            Some(ended) = tasks.join_next() => ended,
            () = member.group.catalog_changed() => continue,
            () = sleep(INTERVAL) => continue,
        };
        match ended {
            Ok((work, note)) => {
                running.remove(&work);
                // If this is not committed, the catalog still lists the work, or the deletion of the cut.
                let reply = member.group.handle(ClusterRequest::SnapshotNote(note.clone()), Caller::Host).await;
                // A deposed coordinator's cut fails because its successor has taken the snapshot.
                if let (Work::Cut { fs, .. }, SnapshotNote::Failed { id, reason }, ClusterReply::Done { .. }) =
                    (work, note, reply)
                {
                    tracing::warn!(%fs, snapshot = id.snapshot_number(), reason, "gave up a snapshot");
                }
            }
            Err(error) if error.is_cancelled() => {}
            Err(error) => {
                tracing::error!(%error, "work on a snapshot ended unexpectedly, and starts again");
                running.retain(|_, task| task.id() != error.id());
                sleep(INTERVAL).await;
            }
        }
    }
}

/// Returns the catalog, or an empty one if this host does not lead the cluster group.
async fn catalog(member: &Member) -> SnapshotCatalog {
    match member.group.handle(ClusterRequest::Snapshots { fs: None }, Caller::Host).await {
        ClusterReply::Snapshots(catalog) => *catalog,
        _ => SnapshotCatalog::default(),
    }
}

async fn perform(member: Arc<Member>, work: Work) -> (Work, SnapshotNote) {
    let note = match work {
        Work::Cut { fs, id } => cut(&member, fs, id).await,
        Work::Drop { fs, id } => {
            finish_everywhere(&member, fs, SnapshotOp::Drop { id }).await;
            SnapshotNote::Dropped { id }
        }
        Work::Copy { into, id, snapshot, is_clone } => {
            copy(&member, into, (id, snapshot), Source::Required).await;
            if is_clone {
                // A copy that began below level 3 has brought the source's policy, which names a tier of the source.
                for name in [XATTR, REPORT_XATTR] {
                    change_root(&member, into, MutateOp::RemoveXattr { ino: InodeId::ROOT, name: name.into() }).await;
                }
            }
            mark_root(&member, into, xattr::RESTORED, id).await;
            SnapshotNote::Copied { id }
        }
        Work::CatchUp { fs, id, listed } => {
            catch_up(&member, fs, id, listed).await;
            SnapshotNote::Copied { id }
        }
    };
    (work, note)
}

/// Whether a copy waits for a shard that lacks its snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Required,
    /// After a recovery, such a shard is older than the snapshot, and would wait for ever.
    Optional,
}

async fn copy(member: &Member, into: FsId, (id, snapshot): (FsId, FsId), source: Source) {
    finish_everywhere(member, into, SnapshotOp::Pause { id, step: 0, pause: Pause::Everything }).await;
    let op = SnapshotOp::CopyAndRecord { id, snapshot };
    join_all(Vec::from_iter(shards(member).into_iter().map(|shard| finish(member, shard, into, op, source)))).await;
    finish_everywhere(member, into, SnapshotOp::Resume { id }).await;
}

/// Sets an attribute of the root to the number of a snapshot or copy.
async fn mark_root(member: &Member, fs: FsId, name: &'static str, id: FsId) {
    let (name, value) = (name.into(), id.snapshot_number().to_string().into());
    change_root(member, fs, MutateOp::SetXattr { ino: InodeId::ROOT, name, value, when: XattrWhen::Always }).await;
}

/// Repeats the copies that a recovery has left unfinished on some shards. The other shards ignore the steps, and keep
/// their later changes. `listed` is a copy that the catalog has.
async fn catch_up(member: &Member, fs: FsId, id: FsId, listed: Option<(FsId, FsId)>) {
    let (mut copies, mut first, mut working) = (BTreeMap::from_iter(listed), id, Vec::new());
    for shard in shards(member) {
        let (begun, finished_below) = copies_on(member, shard, fs).await;
        copies.extend(begun);
        first = first.min(finished_below);
        // That id comes from a shard that cannot read its list of snapshots, and refuses every change.
        working.extend((finished_below != FsId(u32::MAX)).then_some(shard));
    }
    for (missed, snapshot) in in_effect(&copies).split_off(&first) {
        tracing::info!(%fs, snapshot = snapshot.snapshot_number(), "finishing a restore or clone after a recovery");
        copy(member, fs, (missed, snapshot), Source::Optional).await;
    }
    // This ends the pause of a lost cut too. Afterwards the shards ignore the steps of every earlier copy.
    for &shard in &working {
        finish(member, shard, fs, SnapshotOp::Resume { id }, Source::Required).await;
    }
    let Some((&last, &snapshot)) = copies.last_key_value().filter(|_| working.contains(&SHARD)) else { return };
    for shard in working {
        if !copies_on(member, shard, fs).await.0.contains(&(last, snapshot)) {
            mark_root(member, fs, PARTIAL_RESTORE_XATTR, snapshot).await;
            // Only records it, so that the next recovery does not report it again.
            finish(member, shard, fs, SnapshotOp::CopyAndRecord { id: last, snapshot }, Source::Optional).await;
        }
    }
    mark_root(member, fs, xattr::RESTORED, last).await;
}

/// The copies, by id and with their sources, that no later one has undone. Repeating any other would destroy the newer
/// files of a shard that lacks the later one's source.
fn in_effect(copies: &BTreeMap<FsId, FsId>) -> BTreeMap<FsId, FsId> {
    let chain =
        std::iter::successors(copies.last_key_value(), |&(id, source)| copies.range(..id.min(source)).next_back());
    chain.map(|(id, source)| (*id, *source)).collect()
}

async fn copies_on(member: &Member, shard: ShardId, fs: FsId) -> (Vec<(FsId, FsId)>, FsId) {
    loop {
        let op = ReadOp::Snapshot(SnapshotRead::Copies);
        match ask(member, shard, MetaCall::Read { fs, session: HOST_SESSION, cred: Cred::ROOT, op }).await {
            Some(MetaReply::Snapshot(reply)) => {
                if let SnapshotReply::Copies { begun, finished_below } = *reply {
                    return (begun, finished_below);
                }
            }
            Some(reply) => tracing::warn!(%shard, %fs, ?reply, "a shard did not list its restores, will retry"),
            None => {}
        }
        sleep(INTERVAL).await;
    }
}

async fn cut(member: &Member, fs: FsId, id: FsId) -> SnapshotNote {
    if is_planted("staggered-cuts") {
        cut_shards(member, fs, id, vec![SHARD]).await;
        // Transactions run between the two cuts.
        sleep(Duration::from_secs(1)).await;
    }
    cut_shards(member, fs, id, shards(member)).await
}

async fn cut_shards(member: &Member, fs: FsId, id: FsId, shards: Vec<ShardId>) -> SnapshotNote {
    let mut driver = CutDriver::new(fs, id, member.clock.millis());
    loop {
        let mut calls = Vec::new();
        for &shard in &shards {
            calls.push(ask(member, shard, driver.call()));
        }
        let replies = join_all(calls).await;
        if driver.ends_flush(&replies)
            && let Err(error) = member.client.await_unsent(fs, "the filesystem", None, || unsent(member, fs)).await
        {
            return SnapshotNote::Failed { id, reason: error.to_string() };
        }
        match driver.advance(member.clock.millis(), &replies) {
            CutProgress::Next { after_ms: 0 } => {}
            CutProgress::Next { after_ms } => sleep(Duration::from_millis(after_ms)).await,
            CutProgress::Taken => return SnapshotNote::Taken { id },
            CutProgress::Failed(reason) => return SnapshotNote::Failed { id, reason },
        }
    }
}

/// Asks every shard which sessions the flush has not reached.
async fn unsent(member: &Member, fs: FsId) -> Result<Vec<MetaReply>, ClientError> {
    let mut calls = Vec::new();
    for shard in shards(member) {
        let op = ReadOp::Snapshot(SnapshotRead::Unsent { inodes: None });
        let call = MetaCall::Read { fs, session: HOST_SESSION, cred: Cred::ROOT, op };
        let (request, until) = (MetaRequest { shard, epoch: Epoch(0), number: 0, call }, Instant::now() + FAILOVER);
        calls.push(async move {
            let reply = call_until_answered(&member.client, request, move || Instant::now() < until).await;
            let reason = format!("{shard} did not say whether all nodes have flushed");
            reply.ok_or(ClientError::TimedOut { timeout_ms: FAILOVER.as_millis() as u64, reason })
        });
    }
    join_all(calls).await.into_iter().collect()
}

fn shards(member: &Member) -> Vec<ShardId> {
    member.map.get().shards.iter().map(|shard| shard.id).collect()
}

/// Calls a shard's leader. The last attempt runs to its own timeout, which is how a silent leader is noticed.
async fn ask(member: &Member, shard: ShardId, call: MetaCall) -> Option<MetaReply> {
    let (request, until) = (MetaRequest { shard, epoch: Epoch(0), number: 0, call }, Instant::now() + RETRY_FOR);
    call_until_answered(&member.client, request, move || Instant::now() < until).await
}

/// Repeats `op` on each shard until it is done there. A shard that is down delays no other.
async fn finish_everywhere(member: &Member, fs: FsId, op: SnapshotOp) {
    let mut calls = Vec::new();
    for shard in shards(member) {
        calls.push(finish(member, shard, fs, op, Source::Required));
    }
    join_all(calls).await;
}

async fn finish(member: &Member, shard: ShardId, fs: FsId, op: SnapshotOp, source: Source) {
    loop {
        let Input::Mutate(mutation) = host_mutation(fs, MutateOp::Snapshot(op)) else {
            unreachable!("a host's mutation is a mutation")
        };
        match ask(member, shard, MetaCall::Mutate(mutation)).await {
            Some(MetaReply::Done) => return,
            Some(MetaReply::Error(MetaError::Posix(Errno::Stale))) if source == Source::Optional => return,
            Some(MetaReply::Snapshot(reply)) if *reply == SnapshotReply::NotYet => sleep(STEP_PAUSE).await,
            None => sleep(STEP_PAUSE).await,
            Some(reply) => {
                tracing::warn!(%shard, %fs, ?op, ?reply, "a shard refused a step of a snapshot, will retry");
                sleep(REFUSAL_PAUSE).await;
            }
        }
    }
}

/// Changes an attribute of the root of a filesystem that no client has seen since its restore or clone.
async fn change_root(member: &Member, fs: FsId, op: MutateOp) {
    loop {
        match member.metadata.submit(SHARD, host_mutation(fs, op.clone())).await {
            // A clone has no root if a recovery has left shard 0 without its source.
            MetaReply::Error(error) if !matches!(error, MetaError::Posix(Errno::NoData | Errno::NoEntry)) => {
                tracing::warn!(%fs, %error, "cannot finish a restore or a clone, will retry");
                sleep(REFUSAL_PAUSE).await;
            }
            _ => return,
        }
    }
}

#[cfg(test)]
#[path = "snapshots_tests.rs"]
mod tests;
