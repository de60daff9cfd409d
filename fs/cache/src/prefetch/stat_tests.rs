use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn file(ino: u64) -> DirEntry {
    let name = Bytes::from(ino.to_string());
    DirEntry { name, ino: InodeId(ino), kind: FileKind::Regular, cookie: ino, attr: None }
}

#[test]
fn batches_grow_from_the_second_miss_on() {
    let mut stats = StatPrefetcher::default();
    let number = |n: u64| InodeId::new(ShardId(3), n);
    let entries: Vec<DirEntry> = (0..10_000).map(|n| file(number(n).0)).collect();
    stats.listed(&entries);
    let (mut asked, mut at) = (Vec::new(), 0);
    while at < 10_000 {
        let known = match stats.missed(number(at)) {
            MissAction::Alone => 1,
            MissAction::Ask(all) => {
                assert_eq!(all, (at..at + all.len() as u64).map(number).collect::<Vec<_>>());
                assert_eq!(stats.missed(all[all.len() - 1]), MissAction::InFlight);
                stats.ended(&all);
                all.len()
            }
            MissAction::InFlight => panic!("{at} is asked for twice"),
        };
        asked.push(known);
        at += known as u64;
    }
    assert_eq!(asked[..5], [1, 32, 128, 512, 512], "one file alone is no sign of more");
}

proptest! {
    /// For any order of listings and misses, a file is in at most one batch, with files of its own shard, and only if
    /// it was listed without attributes.
    #[test]
    fn each_file_is_prefetched_at_most_once(
        listed in proptest::collection::vec((0..4u16, 0..200u64), 0..300),
        missed in proptest::collection::vec((0..4u16, 0..220u64), 0..300),
    ) {
        let number = |(shard, n): &(u16, u64)| InodeId::new(ShardId(*shard), *n);
        let mut stats = StatPrefetcher::default();
        stats.listed(&listed.iter().map(|at| file(number(at).0)).collect::<Vec<_>>());
        let mut once = BTreeSet::new();
        for at in &missed {
            if let MissAction::Ask(all) = stats.missed(number(at)) {
                prop_assert_eq!(all[0], number(at));
                for ino in &all {
                    prop_assert!(ino.shard() == all[0].shard() && listed.iter().any(|at| number(at) == *ino));
                    prop_assert!(once.insert(*ino), "{} is asked for again", ino);
                }
                stats.ended(&all);
            }
        }
    }
}

/// `ls -f` of a very large directory must not disable prefetching for the rest of the mount's life.
#[test]
fn unused_listed_files_are_evicted() {
    let (mut stats, most) = (StatPrefetcher::default(), MAX_LISTED as u64);
    let number = |n: u64| InodeId::new(ShardId(3), n);
    let files = |all: std::ops::Range<u64>| all.map(|n| file(number(n).0)).collect::<Vec<_>>();
    stats.listed(&files(0..most));
    assert_eq!(stats.missed(number(most)), MissAction::Alone);
    stats.listed(&files(most + 1..most + 9));
    assert_eq!(stats.missed(number(most + 1)), MissAction::Alone);
    assert_eq!(stats.missed(number(most + 2)), MissAction::Ask((most + 2..most + 9).map(number).collect()));
}
