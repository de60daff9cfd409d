use std::collections::BTreeMap;

use forebay_types::FileKind;
use proptest::prelude::*;

use super::*;

const DIR: InodeId = InodeId(1);

fn name(n: usize) -> Bytes {
    n.to_string().into()
}

fn learn(names: &mut Names, dir: InodeId, numbers: impl IntoIterator<Item = usize>, learned: EntrySource) {
    for n in numbers {
        names.insert(dir, &name(n), None, learned);
    }
}

#[test]
fn large_listing_does_not_evict_used_entries() {
    let mut names = Names::with_limits(40, 80);
    learn(&mut names, InodeId(2), 0..40, EntrySource::Used);
    learn(&mut names, DIR, 0..1000, EntrySource::Ahead);
    assert!((0..40).all(|n| names.get(InodeId(2), &name(n)).is_some()));
}

#[test]
fn lookups_after_a_listing_do_not_evict_its_tail() {
    let mut names = Names::with_limits(40, 80);
    learn(&mut names, DIR, 0..1000, EntrySource::Ahead);
    for n in 0..1000 {
        if names.get(DIR, &name(n)).is_none() {
            assert!(n < 940, "{n} is asked for");
            learn(&mut names, DIR, [n], EntrySource::Used);
        }
    }
}

#[test]
fn directory_tables_shrink_with_their_entries() {
    let mut names = Names::with_limits(4000, 4000);
    for dir in (1..50).map(InodeId) {
        // One remaining entry keeps each table alive.
        for kept in (1..=dir.0).map(InodeId) {
            learn(&mut names, kept, [0], EntrySource::Ahead);
        }
        learn(&mut names, dir, 1..2000, EntrySource::Ahead);
        if dir.0 % 2 == 0 {
            (1..2000).for_each(|n| names.remove(dir, &name(n)));
        }
        let tables = &names.ahead.directories;
        assert!(tables.values().map(Table::capacity).sum::<usize>() <= (names.ahead.len + tables.len()) * SLACK);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Insert(u64, usize, EntrySource),
    Remove(u64, usize),
    RemoveDirectory(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let learned = prop_oneof![Just(EntrySource::Used), Just(EntrySource::Ahead)];
    prop_oneof![
        30 => (0..3u64, 0..16usize, learned).prop_map(|(dir, n, learned)| Step::Insert(dir, n, learned)),
        5 => (0..3u64, 0..16usize).prop_map(|(dir, n)| Step::Remove(dir, n)),
        1 => (0..3u64).prop_map(Step::RemoveDirectory),
    ]
}

proptest! {
    /// Compared with an unbounded map: no entry differs, all recent entries are present, and the limits hold.
    #[test]
    fn cache_keeps_the_newest_entries_within_its_limits(steps in proptest::collection::vec(step(), 0..200)) {
        const ROOM: [usize; 2] = [8, 12];
        let mut names = Names::with_limits(ROOM[0], ROOM[1]);
        let (mut model, mut inserted) = (BTreeMap::new(), [0, 0]);
        for (at, step) in steps.into_iter().enumerate() {
            match step {
                Step::Insert(dir, n, learned) => {
                    let (target, kind) = (Some((InodeId(at as u64), FileKind::Regular)), usize::from(learned == EntrySource::Ahead));
                    names.insert(InodeId(dir), &name(n), target, learned);
                    inserted[kind] += 1;
                    model.insert((dir, n), (target, kind, inserted[kind]));
                }
                Step::Remove(dir, n) => {
                    names.remove(InodeId(dir), &name(n));
                    model.remove(&(dir, n));
                }
                Step::RemoveDirectory(dir) => {
                    names.remove_directory(InodeId(dir));
                    model.retain(|(of, _), _| *of != dir);
                }
            }
            for (dir, n) in (0..3).flat_map(|dir| (0..16).map(move |n| (dir, n))) {
                match (names.get(InodeId(dir), &name(n)), model.get(&(dir, n))) {
                    (None, Some((_, kind, number))) => prop_assert!(inserted[*kind] - number > ROOM[*kind] * 3 / 4),
                    (found, known) => prop_assert_eq!(found, known.map(|(target, ..)| *target)),
                }
            }
            for fifo in [&names.used, &names.ahead] {
                prop_assert_eq!(fifo.len, fifo.directories.values().map(Table::len).sum::<usize>());
                prop_assert!(fifo.len <= fifo.most);
            }
        }
    }
}
