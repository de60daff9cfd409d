use forebay_types::{LifetimeClass, PgId, ShardId};
use proptest::prelude::*;

use super::*;

const MIB: u32 = 1 << 20;

fn stripe(number: u64) -> StripeId {
    StripeId::new(PgId(1), ShardId(1), LifetimeClass::Dataset, number)
}

/// A fake of the client's I/O. `file` maps each file offset to the stripe, start and length stored there.
struct Shell {
    index: ReadCacheIndex,
    file: BTreeMap<u64, (StripeId, u32, u32)>,
}

impl Shell {
    fn new(bytes: u64) -> Self {
        Self { index: ReadCacheIndex::new(bytes), file: BTreeMap::new() }
    }

    /// Reads as a client does, and returns whether it was a hit.
    fn read(&mut self, stripe: StripeId, range: Range<u32>) -> bool {
        if let Some(found) = self.index.find(stripe, range.clone()) {
            let mut at = range.start;
            for part in found {
                assert!(self.index.has(part.place));
                let (of, start, len) = self.file[&part.place.at];
                assert_eq!((of, start + part.wanted.start, len), (stripe, at, part.len), "bytes of somewhere else");
                assert!(part.wanted.end <= part.len && !part.wanted.is_empty());
                at += part.wanted.len() as u32;
            }
            assert_eq!(at, range.end);
            return true;
        }
        for gap in self.index.gaps(stripe, range) {
            let len = gap.len() as u32;
            let Some(place) = self.index.reserve(len) else { continue };
            let end = place.at + u64::from(len);
            let overwritten: Vec<u64> = self
                .file
                .range(..end)
                .rev()
                .take_while(|(at, (.., len))| *at + u64::from(*len) > place.at)
                .map(|(at, _)| *at)
                .collect();
            for at in overwritten {
                self.file.remove(&at);
            }
            self.file.insert(place.at, (stripe, gap.start, len));
            self.index.keep(stripe, gap.start, len, place, vec![0; len.div_ceil(CHECKED_BYTES) as usize]);
        }
        false
    }
}

proptest! {
    #[test]
    fn hits_locate_the_data_that_was_stored(
        reads in prop::collection::vec((0u64..40, 0u32..4 * MIB, 1u32..MIB, 0u32..60), 1..600)
    ) {
        let mut shell = Shell::new(LEAST_BYTES);
        for (number, start, len, also) in reads {
            match also {
                0 => shell.index.begin_job(),
                1 => shell.index.invalidate_stripe(stripe(number)),
                _ => {}
            }
            shell.read(stripe(number), start..start + len);
            let seen = shell.index.usage();
            prop_assert!(seen.used_bytes <= seen.capacity_bytes && seen.capacity_bytes <= LEAST_BYTES);
        }
    }
}

/// Reads every MiB of a dataset once, in an order that depends on `order`. Returns the hit rate.
fn epoch(shell: &mut Shell, first: u64, mib: u64, order: u64) -> f64 {
    let hits = (0..mib).filter(|n| shell.read(stripe(first + (n * 7919 + order * 104_729) % mib), 0..MIB)).count();
    hits as f64 / mib as f64
}

#[test]
fn dataset_larger_than_the_cache_keeps_its_share() {
    for (mib, share) in [(101, 0.6..0.64), (121, 0.5..0.54)] {
        let mut shell = Shell::new(LEAST_BYTES);
        epoch(&mut shell, 0, mib, 0);
        for order in 1..6 {
            let found = epoch(&mut shell, 0, mib, order);
            assert!(share.contains(&found), "epoch {order}: {found} of it was here, 64 MiB of {mib} fit");
        }
    }
}

#[test]
fn new_job_evicts_unused_data_at_once() {
    let mut shell = Shell::new(LEAST_BYTES);
    epoch(&mut shell, 0, 61, 0);
    assert_eq!(epoch(&mut shell, 0, 61, 1), 1.0);
    // Without a new job, eviction starts after misses of 4x the capacity: 256 MiB.
    let others: Vec<f64> = (0..11).map(|order| epoch(&mut shell, 1000, 31, order)).collect();
    assert!(others[..8].iter().all(|share| *share < 0.1) && others[10] == 1.0, "{others:?}");
    // After a job begins, it starts at once.
    shell.index.begin_job();
    epoch(&mut shell, 2000, 31, 0);
    assert_eq!(epoch(&mut shell, 2000, 31, 1), 1.0);
}

#[test]
fn hit_needs_the_whole_range_in_any_pieces() {
    let mut shell = Shell::new(LEAST_BYTES);
    assert!(!shell.read(stripe(1), 100..200));
    assert!(!shell.read(stripe(1), 300..400));
    assert_eq!(shell.index.gaps(stripe(1), 0..500), [0..100, 200..300, 400..500]);
    assert!(!shell.read(stripe(1), 150..350));
    assert!(shell.read(stripe(1), 100..400));
    assert!(!shell.read(stripe(1), 99..101));
    assert_eq!(shell.index.usage().used_bytes, 301);
    shell.index.invalidate_stripe(stripe(1));
    assert!(!shell.read(stripe(1), 100..400));
}
