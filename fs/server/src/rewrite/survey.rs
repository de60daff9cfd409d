//! Finds the stripes that may be due, and every extent that references them.
//!
//! A stripe's record does not show how much of it is in use, because shared data counts once for each extent. Only the
//! extents do, and there is no index from stripes to extents. So a survey takes a *window* of stripes, and reads the extent
//! tables of the shard and of the stripes' borrowers. The stripes that are due by their records come first. The others
//! take turns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_meta::{ShardError, StripeUse};
use forebay_types::{FsId, Geometry, ShardId, StripeId};
use forebay_wire::map::DriveClass;
use forebay_wire::meta::rewrite::{Reference, ReferencePage};
use forebay_wire::meta::{MetaReply, StripeCall};

use super::Rewriter;
use super::plan::{Goal, Left, Reason, Surveyed};
use crate::metadata::AnyShard;

/// Rows per page of a scan. The shard cannot apply entries while a page is read.
const PAGE: usize = 1024;
/// The most stripes of a window.
const WINDOW_STRIPES: usize = 16_384;
/// The most references that a survey keeps, of 64 bytes each. Beyond that, it drops stripes from its window.
const REFERENCES_MAX: usize = 1 << 19;

/// For this long, a commit can also revive a stripe that is garbage.
const SETTLED_AFTER: Duration = Duration::from_secs(20);

/// What earlier surveys of a shard have found.
#[derive(Default)]
pub(super) struct ShardState {
    /// When the next survey is due, unless the cluster's code differs from this one.
    next: Option<(Instant, Geometry)>,
    /// The live bytes of the last window's stripes.
    live_bytes: BTreeMap<StripeId, u64>,
    /// The stripes from this sequence number on are newer than the last survey.
    next_sequence: u64,
    /// That number at the recent surveys, with their times.
    earlier_sequences: VecDeque<(Instant, u64)>,
    /// The last of the stripes that have had their turn.
    cursor: Option<StripeId>,
    /// The shard's last applied entry when the turns began, unless they have found work since.
    turns_began_at: Option<u64>,
    /// Whether all stripes have had their turn since.
    has_seen_all: bool,
    pub is_compacting: bool,
}

impl ShardState {
    pub fn is_due(&self, now: Instant, code: Geometry) -> bool {
        self.next.is_none_or(|(at, of)| now >= at || of != code)
    }

    pub fn wait(&mut self, pause: Duration, code: Geometry) {
        self.next = Some((Instant::now() + pause, code));
    }

    /// Whether a stripe is too old for its writer to commit more of it.
    pub fn is_settled(&self, stripe: StripeId) -> bool {
        self.earlier_sequences.iter().any(|(at, next)| at.elapsed() >= SETTLED_AFTER && stripe.sequence() < *next)
    }

    /// Makes the next survey read the extents even if the shard has not changed.
    pub fn start_over(&mut self) {
        self.turns_began_at = None;
    }
}

/// The result of reading a shard's stripe records.
pub(super) struct Census {
    /// Each stripe, and whether it is unchanged since the last survey.
    window: BTreeMap<StripeId, (StripeUse, bool)>,
    /// What is due by the records, except for compaction.
    due: Left,
}

impl Rewriter {
    /// Reads a shard's stripe records, and chooses the next window.
    pub(super) async fn count(&self, shard: ShardId, goal: &Goal, state: &mut ShardState) -> Option<Census> {
        let (applied, next_sequence) =
            self.read(shard, |shard| Ok((shard.applied().index, shard.next_stripe_number()?))).await?;
        state.earlier_sequences.push_back((Instant::now(), next_sequence));
        while state.earlier_sequences.get(1).is_some_and(|(at, _)| at.elapsed() >= SETTLED_AFTER) {
            state.earlier_sequences.pop_front();
        }
        let (mut sparse, mut misplaced, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let (mut due, mut after, mut is_any_lent) = (Left::default(), None, false);
        loop {
            let (stripes, next) = self.read(shard, |shard| shard.stripe_uses(after, PAGE)).await?;
            for stripe in stripes {
                is_any_lent |= stripe.is_lent;
                let list = match goal.reason_by_record(&stripe) {
                    Some(Reason::Sparse) => &mut sparse,
                    Some(reason) => {
                        due.add(reason, bytes_at_most(&stripe));
                        &mut misplaced
                    }
                    None if Some(stripe.shape.stripe) > state.cursor => &mut others,
                    None => continue,
                };
                list.extend((list.len() <= WINDOW_STRIPES).then_some(stripe));
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        self.member.rewrites.set_counted(shard, due);
        // A borrower's changes do not show here.
        let is_quiet = state.has_seen_all && state.turns_began_at == Some(applied) && !is_any_lent;
        if is_quiet && misplaced.is_empty() && !goal.is_short_of_space {
            return Some(Census { window: BTreeMap::new(), due });
        }
        // Stripes that are sparse and not worth compacting must not crowd out the others for ever.
        sparse.truncate(WINDOW_STRIPES / 2);
        misplaced.truncate(WINDOW_STRIPES * 7 / 8 - sparse.len());
        let room = WINDOW_STRIPES - sparse.len() - misplaced.len();
        if state.cursor.is_none() {
            state.turns_began_at = Some(applied);
        }
        state.cursor = others.get(room).and(others.get(room - 1)).map(|last| last.shape.stripe);
        state.has_seen_all = state.cursor.is_none();
        others.truncate(room);
        let is_unchanged = |stripe: &StripeUse| match state.live_bytes.get(&stripe.shape.stripe) {
            Some(before) => *before == stripe.live_bytes,
            None => stripe.shape.stripe.sequence() < state.next_sequence,
        };
        let all = sparse.into_iter().chain(misplaced).chain(others);
        let window: BTreeMap<_, _> = all.map(|stripe| (stripe.shape.stripe, (stripe, is_unchanged(&stripe)))).collect();
        state.live_bytes = window.iter().map(|(id, (stripe, _))| (*id, stripe.live_bytes)).collect();
        state.next_sequence = next_sequence;
        Some(Census { window, due })
    }

    /// Returns the window's stripes with their references. Leaves out those of which some may be missing. Also
    /// returns what is due in all other stripes.
    pub(super) async fn find_references(
        &self,
        shard: ShardId,
        (goal, Census { window, mut due }): (&Goal, Census),
        state: &mut ShardState,
    ) -> Option<(Vec<Surveyed>, Left)> {
        let mut borrowed: BTreeMap<ShardId, BTreeSet<StripeId>> = BTreeMap::new();
        let lent: Vec<StripeId> = window.iter().filter(|(_, (stripe, _))| stripe.is_lent).map(|(id, _)| *id).collect();
        for page in lent.chunks(PAGE) {
            let of_each =
                |shard: &AnyShard| page.iter().map(|id| shard.borrowers_of(*id)).collect::<Result<Vec<_>, _>>();
            for (id, borrowers) in page.iter().zip(self.read(shard, of_each).await?) {
                for borrower in borrowers {
                    borrowed.entry(borrower).or_default().insert(*id);
                }
            }
        }
        let mut found = Found { stripes: window.keys().map(|id| (*id, Vec::new())).collect(), references: 0 };
        let mut from = (!window.is_empty()).then(Bytes::new);
        while let Some(at) = from {
            let is_wanted = |stripe| found.stripes.contains_key(&stripe);
            let page = self.read(shard, |shard| shard.references(&is_wanted, &at, PAGE)).await?;
            from = found.add(page);
        }
        // The difference is a pin, a change during the scan, or damage.
        let is_complete = |id: &StripeId, references: &mut Vec<Reference>| {
            references.iter().map(|it| u64::from(it.len)).sum::<u64>() == window[id].0.live_bytes
        };
        found.stripes.retain(is_complete);
        for (borrower, stripes) in borrowed {
            if self.ask_borrower(borrower, &stripes, &mut found).await.is_none() {
                found.stripes.retain(|id, _| !stripes.contains(id));
            }
        }
        if found.stripes.len() < window.len() {
            state.start_over();
        }
        for (stripe, _) in found.stripes.keys().map(|id| &window[id]) {
            goal.reason_by_record(stripe).into_iter().for_each(|reason| due.subtract(reason, bytes_at_most(stripe)));
        }
        let surveyed =
            |(id, references)| Surveyed { shape: window[&id].0.shape, is_unchanged: window[&id].1, references };
        Some((found.stripes.into_iter().map(surveyed).collect(), due))
    }

    /// Returns some given stripes with their references, as far as they are live and all references can be found.
    pub(super) async fn survey(&self, shard: ShardId, goal: &Goal, stripes: &[StripeId]) -> Option<Vec<Surveyed>> {
        let mut window = BTreeMap::new();
        for page in stripes.chunks(PAGE) {
            let of_each = |shard: &AnyShard| page.iter().map(|id| shard.stripe_use(*id)).collect::<Result<Vec<_>, _>>();
            window
                .extend(self.read(shard, of_each).await?.into_iter().flatten().map(|it| (it.shape.stripe, (it, true))));
        }
        let census = Census { window, due: Left::default() };
        Some(self.find_references(shard, (goal, census), &mut ShardState::default()).await?.0)
    }

    /// Returns some of the shard's hot stripes in which snapshots of a filesystem have data that its live files have left.
    pub(super) async fn hot_stripes_of_snapshots(&self, shard: ShardId, fs: FsId) -> Option<Vec<StripeId>> {
        let (map, mut found, mut from) = (self.member.map.get(), BTreeSet::new(), Some(Bytes::new()));
        let is_wanted = |stripe: StripeId| stripe.shard() == shard && map.stripe_class(stripe) == DriveClass::Hot;
        while let Some(at) = from.filter(|_| found.len() < WINDOW_STRIPES) {
            let page = self.read(shard, |shard| shard.references(&is_wanted, &at, PAGE)).await?;
            let left = page.found.iter().filter(|it| it.fs == fs && it.is_in_snapshot && !it.is_live);
            found.extend(left.map(|reference| reference.stored.stripe));
            from = page.next;
        }
        Some(found.into_iter().collect())
    }

    async fn ask_borrower(&self, borrower: ShardId, stripes: &BTreeSet<StripeId>, found: &mut Found) -> Option<()> {
        let (first, last, mut from) = (*stripes.first()?, *stripes.last()?, Some(Bytes::new()));
        while let Some(at) = from {
            let ask = || self.member.query_stripes(borrower, StripeCall::References { first, last, from: at.clone() });
            // A refusal names the leader.
            let reply = match ask().await {
                None => ask().await,
                reply => reply,
            };
            let MetaReply::References(mut page) = reply? else { return None };
            // Of a stripe that it has borrowed since, other borrowers may be unknown too.
            page.found.retain(|reference| stripes.contains(&reference.stored.stripe));
            from = found.add(page);
        }
        Some(())
    }

    async fn read<T>(&self, shard: ShardId, read: impl FnOnce(&AnyShard) -> Result<T, ShardError>) -> Option<T> {
        let result = self.member.metadata.read_led(shard, read).await?;
        result.inspect_err(|error| tracing::error!(%shard, %error, "cannot scan the shard's stripes")).ok()
    }
}

/// An upper bound on a stripe's live data.
fn bytes_at_most(stripe: &StripeUse) -> u64 {
    if stripe.is_lent { stripe.data_bytes() } else { stripe.data_bytes().min(stripe.live_bytes) }
}

/// The references found so far, by stripe.
struct Found {
    stripes: BTreeMap<StripeId, Vec<Reference>>,
    references: usize,
}

impl Found {
    /// Adds a page, and returns where the next one begins.
    fn add(&mut self, page: ReferencePage) -> Option<Bytes> {
        for reference in page.found {
            if let Some(references) = self.stripes.get_mut(&reference.stored.stripe) {
                references.push(reference);
                self.references += 1;
            }
        }
        while self.references > REFERENCES_MAX && self.stripes.len() > 1 {
            self.references -= self.stripes.pop_last().map_or(0, |(_, references)| references.len());
        }
        page.next
    }
}
