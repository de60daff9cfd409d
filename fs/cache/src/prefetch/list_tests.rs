use forebay_types::ShardId;
use proptest::prelude::*;

use super::*;

fn dir(n: u64) -> InodeId {
    InodeId::new(ShardId(0), 100 + n)
}

fn entry(name: &str, ino: InodeId, kind: FileKind) -> DirEntry {
    DirEntry { name: name.to_owned().into(), ino, kind, cookie: 0, attr: None }
}

/// The state after listing a directory with `dirs` subdirectories, each followed by a file.
fn above(dirs: u64) -> ListPrefetcher {
    let mut ahead = ListPrefetcher::default();
    let own = [".", ".."].map(|name| entry(name, InodeId::ROOT, FileKind::Directory));
    let below = (0..dirs).flat_map(|n| {
        let file = InodeId::new(ShardId(0), 1_000_000 + n);
        [entry(&n.to_string(), dir(n), FileKind::Directory), entry("f", file, FileKind::Regular)]
    });
    ahead.listed(&own.into_iter().chain(below).collect::<Vec<_>>());
    ahead
}

fn had(version: u64) -> ListingHead {
    ListingHead { cred: Cred::ROOT, version, entries: vec![entry("f", dir(version), FileKind::Regular)], end: true }
}

#[test]
fn tree_walk_finds_the_next_directories_prefetched() {
    let mut ahead = above(1000);
    let (mut most, mut asked) = (0, Vec::new());
    for n in 0..1000 {
        let next = ahead.begins(dir(n));
        assert!(n > 0 || next.is_empty(), "one alone says nothing");
        for dir in &next {
            assert_eq!(ahead.take(*dir, &Cred::ROOT, Some(1)), ListingState::InFlight);
            ahead.ended(*dir, Some(had(1)));
        }
        most = most.max(next.len());
        asked.extend(next);
        let expected = if n < 2 { ListingState::No } else { ListingState::Yes(had(1).entries) };
        assert_eq!(ahead.take(dir(n), &Cred::ROOT, Some(1)), expected, "{n}");
    }
    assert_eq!(asked, (2..1000).map(dir).collect::<Vec<_>>(), "each once");
    assert!(most <= 1 + WINDOW_GROWTH as usize);
}

#[test]
fn listing_is_served_once_for_same_cred_and_version() {
    let other = Cred { uid: 7, ..Cred::ROOT };
    for (cred, version) in [(&Cred::ROOT, Some(4)), (&Cred::ROOT, None), (&other, Some(3))] {
        let mut ahead = ListPrefetcher::default();
        ahead.ended(dir(1), Some(had(3)));
        assert_eq!(ahead.take(dir(1), cred, version), ListingState::No);
        assert_eq!(ahead.take(dir(1), &Cred::ROOT, Some(3)), ListingState::No, "it is gone");
    }
    let mut ahead = ListPrefetcher::default();
    ahead.ended(dir(1), Some(had(3)));
    assert_eq!(ahead.take(dir(1), &Cred::ROOT, Some(3)), ListingState::Yes(had(3).entries));
    assert_eq!(ahead.take(dir(1), &Cred::ROOT, Some(3)), ListingState::No, "once");
}

#[test]
fn incomplete_listing_is_discarded() {
    let mut ahead = above(3);
    ahead.begins(dir(0));
    assert_eq!(ahead.begins(dir(1)), [dir(2)]);
    ahead.ended(dir(2), Some(ListingHead { end: false, ..had(1) }));
    assert_eq!(ahead.take(dir(2), &Cred::ROOT, Some(1)), ListingState::No);
}

proptest! {
    #[test]
    fn wasted_prefetches_are_bounded(order in prop::collection::vec(0u64..60, 0..200)) {
        let mut ahead = above(60);
        let (mut listed, mut used) = (0, 0);
        for n in order {
            let next = ahead.begins(dir(n));
            listed += next.len();
            next.into_iter().for_each(|dir| ahead.ended(dir, Some(had(1))));
            used += usize::from(ahead.take(dir(n), &Cred::ROOT, Some(1)) != ListingState::No);
        }
        // At most one per directory listed right after its sibling. Only hits earn more.
        prop_assert!(listed <= 200 + used * WINDOW_GROWTH as usize, "{listed} for {used}");
    }
}
