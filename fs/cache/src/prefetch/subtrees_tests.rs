use bytes::Bytes;
use forebay_types::ShardId;

use super::*;

fn dir(n: u64) -> InodeId {
    InodeId::new(ShardId(u16::from(n >= 100)), 10 + n)
}

fn tree(listings: &[(u64, &[u64])]) -> SubtreePrefetcher {
    let mut prefetcher = SubtreePrefetcher::default();
    for (parent, below) in listings {
        let entry = |n: &u64| DirEntry {
            name: Bytes::from(n.to_string()),
            ino: dir(*n),
            kind: FileKind::Directory,
            cookie: *n,
            attr: None,
        };
        prefetcher.listed(dir(*parent), &Vec::from_iter(below.iter().map(entry)));
    }
    prefetcher
}

#[test]
fn a_walk_continues_with_the_siblings_of_its_ancestors() {
    let prefetcher = tree(&[(0, &[1, 100, 2]), (1, &[3, 4, 5])]);
    assert_eq!(prefetcher.upcoming(dir(4)), [4, 5, 2].map(dir));
    assert_eq!(tree(&[(1, &[2, 3]), (2, &[1])]).upcoming(dir(2)), [2, 3].map(dir));
}

#[test]
fn a_second_descent_in_quick_succession_is_a_walk() {
    let mut prefetcher = tree(&[(0, &[1, 2, 3, 4, 100])]);
    assert_eq!([0, 1, 1, 2].map(|n| prefetcher.begins(dir(n), 0)), [None, None, None, Some(TreeWalk::Listing)]);
    assert_eq!(prefetcher.begins(dir(3), STEP_NS), None);
    assert_eq!([4, 100].map(|n| prefetcher.begins(dir(n), STEP_NS)), [None, None]);
    prefetcher.removed(dir(3), STEP_NS);
    assert_eq!(prefetcher.begins(dir(2), STEP_NS), Some(TreeWalk::Listing));
    prefetcher.removed(dir(0), STEP_NS);
    assert_eq!(prefetcher.begins(dir(1), STEP_NS), Some(TreeWalk::Removal));
    prefetcher.missed();
    let walks = (0..=u64::from(SKIPPED)).map(|n| prefetcher.begins(dir(2 + n % 2), STEP_NS));
    assert_eq!(walks.take_while(Option::is_none).count(), SKIPPED as usize);
}

#[test]
fn a_walk_continues_with_what_the_last_reply_has_left_out() {
    let entry = |ino| DirEntry { name: "d".into(), ino, kind: FileKind::Directory, cookie: 3, attr: None };
    let elsewhere = dir(100);
    let listings = [(dir(1), [dir(2), elsewhere, dir(4)].map(entry).into()), (dir(2), vec![entry(dir(3))])];
    let mut prefetcher = SubtreePrefetcher::default();
    prefetcher.fetched(&[dir(1), dir(5)], &listings);
    assert_eq!(prefetcher.take_sequel(dir(1)), []);
    assert_eq!(prefetcher.take_sequel(dir(2)), [3, 4, 5].map(dir));
    assert_eq!(prefetcher.take_sequel(dir(2)), []);
}
