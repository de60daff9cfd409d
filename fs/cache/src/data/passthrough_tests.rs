use std::collections::BTreeSet;
use std::ops::Range;

use proptest::prelude::*;

use super::*;

const SIZE: u64 = 1 << 20;

/// Reads each file completely, and returns how many were served from copies.
fn epoch(passthrough: &mut PassthroughCache<()>, files: Range<u64>) -> usize {
    let read = |ino: &InodeId| {
        let by_copy = passthrough.open(*ino).is_some();
        if !by_copy && passthrough.read(*ino, SIZE, SIZE) && passthrough.begin().is_some() {
            passthrough.end(*ino, Some(()));
        }
        passthrough.release(*ino);
        by_copy
    };
    files.map(InodeId).filter(read).count()
}

#[test]
fn dataset_larger_than_the_cache_keeps_its_share() {
    let mut passthrough = PassthroughCache::new(10 * SIZE);
    assert_eq!(epoch(&mut passthrough, 0..15), 0);
    (0..20).for_each(|_| assert_eq!(epoch(&mut passthrough, 0..15), 10));
}

#[test]
fn new_dataset_evicts_eventually_and_new_job_at_once() {
    let mut passthrough = PassthroughCache::new(10 * SIZE);
    epoch(&mut passthrough, 0..10);
    assert_eq!([(); 5].map(|()| epoch(&mut passthrough, 10..20)), [0, 0, 0, 0, 10]);
    passthrough.begin_job();
    assert_eq!([(); 2].map(|()| epoch(&mut passthrough, 20..30)), [0, 10]);
}

#[test]
fn barely_read_and_oversized_files_are_not_copied() {
    let mut passthrough = PassthroughCache::<()>::new(SIZE);
    assert!(!passthrough.read(InodeId(1), SIZE + 1, SIZE));
    assert!(!passthrough.read(InodeId(2), SIZE, SIZE / 2 - 1));
    assert_eq!(passthrough.begin(), None);
    assert!(passthrough.read(InodeId(2), SIZE, 1));
}

proptest! {
    #[test]
    fn concurrent_opens_agree_and_copies_fit_the_capacity(steps in proptest::collection::vec((0u8..8, 1u64..6), 0..300)) {
        let mut passthrough = PassthroughCache::new(7 * SIZE);
        let (mut there, mut making) = (BTreeSet::new(), Vec::new());
        let mut open: BTreeMap<InodeId, Vec<bool>> = BTreeMap::new();
        for (step, n) in steps {
            let (ino, size) = (InodeId(n), n * SIZE);
            let ways = open.entry(ino).or_default();
            match step {
                0 => {
                    let by_copy = ways.first().copied().unwrap_or(there.contains(&ino));
                    prop_assert_eq!(passthrough.open(ino), by_copy.then_some(&ino));
                    ways.push(by_copy);
                }
                1 | 2 if ways.pop().is_some() => passthrough.release(ino),
                3 => drop(passthrough.read(ino, size, size)),
                4 => {
                    let Some(begun) = passthrough.begin() else { continue };
                    making.push(begun.ino);
                    for evicted in begun.evicted {
                        prop_assert!(there.remove(&evicted) && open[&evicted].is_empty());
                    }
                }
                5 | 6 => {
                    let Some(made) = making.pop() else { continue };
                    let copy = (n > 1).then_some(made);
                    passthrough.end(made, copy);
                    there.extend(copy);
                }
                _ => passthrough.begin_job(),
            }
            let taken: u64 = there.iter().chain(&making).map(|ino| ino.0 * SIZE).sum();
            prop_assert!(taken <= 7 * SIZE);
            prop_assert_eq!((passthrough.usage().used_bytes, passthrough.usage().files), (taken, there.len() as u64));
        }
    }
}
