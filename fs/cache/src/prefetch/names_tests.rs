use std::collections::BTreeSet;

use forebay_types::ShardId;
use proptest::prelude::*;

use super::*;

const DIR: InodeId = InodeId::ROOT;

fn file(n: u64) -> InodeId {
    InodeId::new(ShardId(0), 100 + n)
}

/// A directory of files numbered from 0, and a client that caches its entries until it changes.
#[derive(Default)]
struct Model {
    policy: NamePrefetcher,
    files: u64,
    version: u64,
    is_unreadable: bool,
    cached: BTreeSet<u64>,
    /// Lookups that the cache and the shard answered.
    hits: u32,
    misses: u32,
    /// The limit of each page requested.
    pages: Vec<u32>,
}

impl Model {
    fn of(files: u64) -> Self {
        Self { files, version: 1, ..Self::default() }
    }

    fn change(&mut self) {
        self.version += 1;
        self.cached.clear();
    }

    fn prefetch(&mut self) {
        let Some(page) = self.policy.missed(DIR, self.version) else { return };
        let ReadOp::ReadPart { part: DIR, after, limit, with_attrs: false, held: false, .. } = page else {
            panic!("{page:?}")
        };
        assert!(self.policy.is_in_flight(DIR) && self.policy.missed(DIR, self.version).is_none());
        self.pages.push(limit);
        if self.is_unreadable {
            return self.policy.ended(DIR, None);
        }
        let first = after - BEFORE_NAMES;
        let listed = first..self.files.min(first + u64::from(limit));
        let entry = |n: u64| {
            let (name, cookie) = (n.to_string().into(), BEFORE_NAMES + 1 + n);
            DirEntry { name, ino: file(n), kind: FileKind::Regular, cookie, attr: None }
        };
        let entries: Vec<DirEntry> = listed.clone().map(entry).collect();
        self.policy.ended(DIR, Some((self.version, &entries, listed.end == self.files)));
        self.cached.extend(listed);
    }

    fn look_up(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for n in numbers {
            if !self.cached.contains(&n) {
                self.prefetch();
            }
            if self.cached.contains(&n) {
                self.hits += u32::from(self.policy.used(DIR, file(n)));
            } else if n < self.files {
                self.misses += 1;
                self.cached.insert(n);
                self.policy.found(DIR, self.version, (file(n), FileKind::Regular));
            }
        }
    }
}

#[test]
fn pages_grow_while_their_entries_are_used() {
    let mut model = Model::of(10_000);
    model.look_up(0..10_000);
    assert_eq!((model.misses, &model.pages[..]), (TRIAL_MISSES, &[1024, 4096, 4096, 4096][..]));
    model.look_up(10_000..11_000);
    assert_eq!(model.pages.len(), 4, "missing names do not repeat a complete listing");
}

#[test]
fn one_of_sixteen_readers_of_a_directory_earns_its_pages() {
    let mut model = Model::of(40_000);
    model.look_up((0..40_000).step_by(16));
    assert!(model.misses == TRIAL_MISSES && model.pages.len() <= 13, "{} misses, {:?}", model.misses, model.pages);
}

#[test]
fn subdirectories_and_missing_names_start_nothing() {
    let mut policy = NamePrefetcher::default();
    for n in 0..1000 {
        assert_eq!(policy.missed(DIR, 1), None);
        policy.found(DIR, 1, (file(n), FileKind::Directory));
    }
}

#[test]
fn trials_that_fail_or_go_unused_become_rare() {
    for is_unreadable in [false, true] {
        let mut model = Model { is_unreadable, ..Model::of(100_000) };
        model.look_up(90_000..100_000);
        // After 16, 32, ... 512 misses, then after every 1,024.
        assert_eq!(model.pages, [TRIAL_PAGE; 14]);
    }
}

#[test]
fn directory_that_keeps_changing_is_not_listed() {
    let mut model = Model::of(10_000);
    for first in (0..10_000).step_by(10) {
        model.look_up(first..first + 10);
        model.change();
    }
    assert!(model.pages.is_empty());
}

#[test]
fn change_restarts_the_listing_with_a_trial() {
    let mut model = Model::of(10_000);
    model.look_up(0..1100);
    model.change();
    model.look_up(0..1100);
    assert_eq!((model.misses, &model.pages[..]), (2 * TRIAL_MISSES, &[1024, 4096, 1024, 4096][..]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// For any runs of lookups and any changes, the entries requested are paid for by misses and hits.
    #[test]
    fn prefetched_entries_are_bounded_by_use(
        runs in proptest::collection::vec((0..3000u64, 0..2000u64, 1..50usize, any::<bool>()), 0..12),
    ) {
        let mut model = Model::of(4000);
        for (first, count, stride, changes) in runs {
            model.look_up((first..first + count).step_by(stride));
            if changes {
                model.change();
            }
            let paid = model.misses / TRIAL_MISSES * TRIAL_PAGE + model.hits * HIT_CREDIT;
            prop_assert!(model.pages.iter().sum::<u32>() <= paid && !model.policy.is_in_flight(DIR));
        }
    }
}
