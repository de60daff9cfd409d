//! Decides which surveyed stripes to rewrite, and how their data fills new stripes. It does no I/O.
//!
//! A job's files are usually deleted together with their stripes, but long-lived data loses a file at a time. A sparse
//! stripe is compacted only if it is unchanged since the previous survey, because one deletion is often followed by more.
//! Compaction starts when it would free a set fraction of the space ([`WORTH`]), and continues until almost nothing is
//! left to gain ([`ENOUGH`]). With a single threshold, gradual deletions could waste that fraction permanently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use forebay_erasure::StripeLayout;
use forebay_meta::StripeUse;
use forebay_types::{FsId, Geometry, InodeId, LifetimeClass, PgId, ShardId, StripeId, limits};
use forebay_wire::details::ClusterDetails;
use forebay_wire::map::DriveClass;
use forebay_wire::meta::dedup::StripeShape;
use forebay_wire::meta::rewrite::{Reference, StoredRun};
use forebay_wire::tier::DataMove;

/// A stripe is sparse if more than this fraction of it is dead.
const SPARSE_PART: u64 = 3;
/// The same while writers are short of space.
const SPARSE_PART_IF_SHORT: u64 = 8;
/// Compaction starts when it would free 1/`WORTH` of the surveyed space.
const WORTH: u64 = 8;
/// Compaction stops when it would free less than 1/`ENOUGH` of that space.
const ENOUGH: u64 = 64;
/// A batch ends with the stripe that brings it to this many full new stripes. Until the old stripes are erased, the drives
/// need space for both, so a batch is one stripe while they are short of it.
const STRIPES_PER_BATCH: u64 = 8;

/// Why a stripe is rewritten.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    /// Much of it is dead.
    Sparse,
    /// It has another erasure code than the cluster.
    Code,
    /// Its placement group is oversized, on a warm drive that is leaving, or of the wrong class.
    Placement,
}

/// Live bytes that wait for a rewrite.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Left {
    /// By [`Reason`].
    pub bytes: [u64; 3],
}

impl Left {
    pub fn add(&mut self, reason: Reason, bytes: u64) {
        self.bytes[reason as usize] += bytes;
    }

    pub fn subtract(&mut self, reason: Reason, bytes: u64) {
        self.bytes[reason as usize] = self.bytes[reason as usize].saturating_sub(bytes);
    }

    pub fn plus(self, other: Self) -> Self {
        Self { bytes: std::array::from_fn(|reason| self.bytes[reason] + other.bytes[reason]) }
    }
}

/// What stripes should be like.
pub(super) struct Goal {
    /// The cluster's erasure code.
    pub code: Geometry,
    /// The code of new stripes, which is narrower while hosts are down.
    pub writable: Geometry,
    pub is_short_of_space: bool,
    pub details: Arc<ClusterDetails>,
    pub warm: WarmGroups,
}

/// The placement groups on warm drives.
#[derive(Default, PartialEq)]
pub(super) struct WarmGroups {
    /// Each group, and whether it is being given up.
    pub is_retiring: BTreeMap<PgId, bool>,
    /// Whether some can take new stripes.
    pub take_stripes: bool,
    /// Whether those have no room for the data of the groups that are given up.
    pub are_full: bool,
}

impl Goal {
    /// The class of drives on which a stripe's data stays or goes by itself, if that can take it now.
    fn home(&self, stripe: StripeId) -> Option<DriveClass> {
        match self.warm.is_retiring.get(&stripe.pg()) {
            Some(true) if self.warm.are_full => Some(DriveClass::Hot),
            Some(_) if self.warm.take_stripes => Some(DriveClass::Warm),
            Some(false) => None,
            Some(true) | None => Some(DriveClass::Hot),
        }
    }

    fn geometry(&self, class: DriveClass) -> Geometry {
        if class == DriveClass::Hot { self.writable } else { self.code }
    }

    /// Whether a stripe's runs can be copied to a class of drives now.
    fn allows(&self, source: &Source, to: DriveClass, is_in_service: &dyn Fn(FsId) -> bool) -> bool {
        source.shape.geometry.parity <= self.geometry(to).parity
            && source.runs.iter().all(|run| u64::from(run.len) <= capacity(self.geometry(to)))
            && source.references.iter().all(|reference| is_in_service(reference.fs))
    }

    /// Why a stripe is due, as far as its record shows.
    pub fn reason_by_record(&self, stripe: &StripeUse) -> Option<Reason> {
        let is_sparse = !stripe.is_lent && self.is_sparse(stripe.shape, stripe.live_bytes);
        self.misplacement(stripe.shape).or(is_sparse.then_some(Reason::Sparse))
    }

    fn misplacement(&self, shape: StripeShape) -> Option<Reason> {
        let is_oversized = self.details.oversized_groups.contains(&shape.stripe.pg());
        let is_misplaced = is_oversized || self.warm.is_retiring.get(&shape.stripe.pg()) == Some(&true);
        (shape.geometry != self.code).then_some(Reason::Code).or(is_misplaced.then_some(Reason::Placement))
    }

    fn is_sparse(&self, shape: StripeShape, live_bytes: u64) -> bool {
        let part = if self.is_short_of_space { SPARSE_PART_IF_SHORT } else { SPARSE_PART };
        data_bytes(shape).saturating_sub(live_bytes) > data_bytes(shape) / part
    }
}

/// A stripe and all references to it.
#[derive(Clone, Debug)]
pub(super) struct Surveyed {
    pub shape: StripeShape,
    /// Whether its live bytes are those of the previous survey.
    pub is_unchanged: bool,
    pub references: Vec<Reference>,
}

/// A stripe that is to be emptied.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub shape: StripeShape,
    /// Its live data, in order. Each reference lies within one run, and a run is never split.
    pub runs: Vec<StoredRun>,
    pub references: Vec<Reference>,
}

impl Source {
    fn of(Surveyed { shape, references, .. }: Surveyed) -> Self {
        let mut runs: Vec<StoredRun> = references.iter().map(|reference| reference.stored).collect();
        runs.sort_unstable();
        runs.dedup_by(|next, run| {
            let overlaps = next.offset < run.end();
            if overlaps {
                run.len = run.len.max(next.end() - run.offset);
            }
            overlaps
        });
        Self { shape, runs, references }
    }

    /// The run that a reference lies in.
    pub fn run_of(&self, reference: &Reference) -> StoredRun {
        self.runs[self.runs.partition_point(|run| run.offset <= reference.stored.offset) - 1]
    }

    /// The runs that the chosen references lie in.
    fn runs_with(&self, is_chosen: impl Fn(&Reference) -> bool) -> BTreeSet<StoredRun> {
        self.references.iter().filter(|it| is_chosen(it)).map(|it| self.run_of(it)).collect()
    }

    fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| u64::from(run.len)).sum()
    }
}

/// Stripes whose runs are copied together.
#[derive(Debug)]
pub(super) struct Batch {
    pub reason: Reason,
    /// A filesystem that references them all, and so has their key.
    pub fs: FsId,
    pub tag: FsId,
    pub class: LifetimeClass,
    pub to: DriveClass,
    /// Whether jobs wait for it, so that no rate limit applies.
    pub is_awaited: bool,
    /// Whether it frees space that writers are short of.
    pub is_urgent: bool,
    pub geometry: Geometry,
    pub sources: Vec<Source>,
    /// The runs of each new stripe.
    pub targets: Vec<Vec<StoredRun>>,
}

impl Batch {
    /// The bytes to copy.
    pub fn bytes(&self) -> u64 {
        self.sources.iter().map(Source::bytes).sum()
    }

    /// The stripes to empty.
    pub fn stripes(&self) -> impl Iterator<Item = StripeId> {
        self.sources.iter().map(|source| source.shape.stripe)
    }

    /// The shards that own or reference those stripes.
    pub fn shards(&self) -> BTreeSet<ShardId> {
        let users = self.sources.iter().flat_map(|source| &source.references).map(|reference| reference.ino.shard());
        users.chain(self.stripes().map(|stripe| stripe.shard())).collect()
    }

    /// Whether the new stripes are clearly smaller than the old ones, padding included.
    fn frees_space(&self) -> bool {
        let size = |runs: &Vec<StoredRun>| {
            let sizes: Vec<usize> = runs.iter().map(|run| run.len as usize).collect();
            StripeLayout::for_several(self.geometry, &sizes).map_or(u64::MAX >> 8, |(it, _)| it.data_bytes().into())
        };
        let old_bytes: u64 = self.sources.iter().map(|source| data_bytes(source.shape)).sum();
        self.targets.iter().map(size).sum::<u64>() < old_bytes - old_bytes / (2 * SPARSE_PART_IF_SHORT)
    }
}

/// The work of one survey.
#[derive(Debug)]
pub(super) struct Plan {
    pub batches: Vec<Batch>,
    /// All that is due, whether or not it can be rewritten now.
    pub left: Left,
    pub is_compacting: bool,
    /// Whether a sparse stripe waits for the next survey.
    pub is_unsettled: bool,
}

fn data_bytes(shape: StripeShape) -> u64 {
    u64::from(shape.geometry.data) * u64::from(shape.chunk_bytes)
}

/// Plans the rewrite of the due ones among `stripes`.
pub(super) fn plan(
    stripes: Vec<Surveyed>,
    goal: &Goal,
    was_compacting: bool,
    is_in_service: &dyn Fn(FsId) -> bool,
) -> Plan {
    let surveyed_bytes: u64 = stripes.iter().map(|stripe| data_bytes(stripe.shape)).sum();
    let (mut left, mut is_unsettled) = (Left::default(), false);
    let mut kinds = Kinds::default();
    for stripe in stripes {
        let (shape, is_unchanged, source) = (stripe.shape, stripe.is_unchanged, Source::of(stripe));
        if source.references.is_empty() {
            continue;
        }
        let (misplacement, is_sparse) = (goal.misplacement(shape), goal.is_sparse(shape, source.bytes()));
        is_unsettled |= is_sparse && !is_unchanged;
        // While hosts are down, only compaction is worth a narrow stripe.
        let convertible = misplacement.filter(|_| goal.writable == goal.code);
        let reason = convertible.or((is_sparse && is_unchanged).then_some(Reason::Sparse));
        let to = goal.home(shape.stripe).filter(|to| goal.allows(&source, *to, is_in_service));
        if let Some(reason) = misplacement {
            left.add(reason, source.bytes());
        }
        if let Some((reason, to)) = reason.zip(to) {
            kinds.add(reason, to, source);
        }
    }
    let mut batches = kinds.into_batches(goal);
    batches.retain(|batch| batch.reason != Reason::Sparse || batch.frees_space());
    let sparse = || batches.iter().filter(|batch| batch.reason == Reason::Sparse);
    let dead_bytes: u64 = sparse().flat_map(|batch| &batch.sources).map(|it| data_bytes(it.shape) - it.bytes()).sum();
    let part = if was_compacting || goal.is_short_of_space { ENOUGH } else { WORTH };
    let is_compacting = dead_bytes > 0 && dead_bytes >= surveyed_bytes / part;
    if is_compacting {
        left.add(Reason::Sparse, sparse().map(Batch::bytes).sum());
    } else {
        batches.retain(|batch| batch.reason != Reason::Sparse);
    }
    Plan { batches, left, is_compacting, is_unsettled }
}

/// Plans a move to the other class of drives, run by run. Also returns the stripes in which data of the files stays.
/// The mover copies what stays warm, so a stripe with shared data is left out of those.
pub(super) fn plan_move(
    stripes: Vec<Surveyed>,
    goal: &Goal,
    request: &DataMove,
    is_in_service: &dyn Fn(FsId) -> bool,
) -> (Vec<Batch>, Vec<StripeId>) {
    let files: BTreeSet<InodeId> = request.files.iter().copied().collect();
    let is_meant = |it: &Reference| it.is_live && it.fs == request.fs && files.contains(&it.ino);
    let (mut kinds, mut kept) = (Kinds::default(), Vec::new());
    for whole in stripes.into_iter().map(Source::of) {
        let meant = whole.runs_with(is_meant);
        let mut runs = meant.clone();
        if request.to == DriveClass::Warm {
            let in_use = whole.runs_with(|it| it.is_live && !is_meant(it));
            runs.extend(whole.runs_with(|it| it.is_in_snapshot && !it.is_live && it.fs == request.fs));
            runs.retain(|run| !in_use.contains(run));
        }
        let references = whole.references.iter().filter(|it| runs.contains(&whole.run_of(it))).copied().collect();
        let source = Source { shape: whole.shape, runs: runs.iter().copied().collect(), references };
        let is_possible = goal.allows(&source, request.to, is_in_service);
        let is_shared = source.references.iter().any(|it| it.is_in_snapshot || !is_meant(it))
            || source.references.iter().map(|it| u64::from(it.stored.len)).sum::<u64>() > source.bytes()
                && source.references.iter().any(|it| it.ino != source.references[0].ino);
        let stays = !is_possible && !(request.to == DriveClass::Hot && is_shared);
        kept.extend((stays || !meant.is_subset(&runs)).then_some(whole.shape.stripe));
        if is_possible {
            kinds.add(Reason::Placement, request.to, source);
        }
    }
    let batches = kinds.into_batches(goal).into_iter().map(|batch| Batch { is_awaited: request.is_awaited, ..batch });
    (batches.collect(), kept)
}

/// Sources, by what those of one batch have in common.
#[derive(Default)]
struct Kinds(BTreeMap<(Reason, DriveClass, FsId, FsId, LifetimeClass), Vec<Source>>);

impl Kinds {
    fn add(&mut self, reason: Reason, to: DriveClass, source: Source) {
        let Some(fs) = source.references.iter().map(|reference| reference.fs).min() else { return };
        let stripe = source.shape.stripe;
        self.0.entry((reason, to, fs, FsId(stripe.tag()), stripe.class())).or_default().push(source);
    }

    fn into_batches(self, goal: &Goal) -> Vec<Batch> {
        let mut batches = Vec::new();
        for ((reason, to, fs, tag, class), sources) in self.0 {
            let geometry = goal.geometry(to);
            let is_urgent = goal.is_short_of_space && reason == Reason::Sparse;
            batches.extend(divide(sources, geometry, is_urgent).into_iter().map(|sources| {
                let targets = fill(&sources, geometry);
                Batch { reason, fs, tag, class, to, is_awaited: false, is_urgent, geometry, sources, targets }
            }));
        }
        batches
    }
}

/// The most data that a stripe holds.
fn capacity(geometry: Geometry) -> u64 {
    u64::from(geometry.data) * limits::CHUNK_MAX_BYTES as u64
}

/// Divides stripes into batches. Neighbours in a file or directory stay together, because they are read and deleted
/// together. Writers that are short of space get the emptiest stripes first instead.
fn divide(mut sources: Vec<Source>, geometry: Geometry, is_urgent: bool) -> Vec<Vec<Source>> {
    let mut batch_bytes = STRIPES_PER_BATCH * capacity(geometry);
    sources.sort_by_cached_key(|source| source.references.iter().map(|it| (it.ino, it.offset)).min());
    if is_urgent {
        sources.sort_by_cached_key(|source| source.bytes() * 16 / data_bytes(source.shape));
        batch_bytes = capacity(geometry) / 2;
    }
    let (mut batches, mut bytes): (Vec<Vec<Source>>, u64) = (Vec::new(), 0);
    for source in sources {
        let more_bytes = source.bytes();
        match batches.last_mut().filter(|_| bytes < batch_bytes) {
            Some(batch) => batch.push(source),
            None => {
                batches.push(vec![source]);
                bytes = 0;
            }
        }
        bytes += more_bytes;
    }
    batches
}

/// Distributes the runs over new stripes, in order.
fn fill(sources: &[Source], geometry: Geometry) -> Vec<Vec<StoredRun>> {
    let (mut targets, mut room): (Vec<Vec<StoredRun>>, u64) = (Vec::new(), 0);
    for &run in sources.iter().flat_map(|source| &source.runs) {
        match targets.last_mut().filter(|_| u64::from(run.len) <= room) {
            Some(target) => target.push(run),
            None => {
                targets.push(vec![run]);
                room = capacity(geometry);
            }
        }
        room -= u64::from(run.len);
    }
    targets
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
