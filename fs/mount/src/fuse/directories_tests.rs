use super::*;
use forebay_types::FileKind;

fn entry(cookie: u64) -> DirEntry {
    DirEntry {
        name: cookie.to_string().into(),
        ino: InodeId(2048 + cookie),
        kind: FileKind::Regular,
        cookie,
        attr: None,
    }
}

fn known(after: u64, cookies: &[u64], end: bool) -> BufferedEntries {
    BufferedEntries { after, entries: cookies.iter().copied().map(entry).collect(), end, ..Default::default() }
}

fn cookies(known: &BufferedEntries) -> Vec<u64> {
    known.entries.iter().map(|entry| entry.cookie).collect()
}

#[test]
fn reading_forward_keeps_remaining_entries() {
    let mut known = known(2, &[5, 6, 9], true);
    known.go_to(6);
    assert_eq!((known.after, cookies(&known), known.end), (6, vec![9], true));
    known.go_to(9);
    assert_eq!((cookies(&known), known.end), (vec![], true));
}

#[test]
fn seeking_back_discards_the_buffer() {
    for to in [0, 1] {
        let mut known = known(2, &[5, 6, 9], true);
        known.go_to(to);
        assert_eq!((known.after, cookies(&known), known.end), (to, vec![], false));
    }
}

#[test]
fn seeking_past_the_buffer_discards_it() {
    let mut known = known(2, &[5, 6, 9], true);
    known.go_to(12);
    assert_eq!((known.after, cookies(&known), known.end), (12, vec![], false));
}

#[test]
fn cookie_between_entries_is_a_valid_position() {
    let mut known = known(2, &[5, 6, 9], false);
    known.go_to(7);
    assert_eq!((known.after, cookies(&known), known.end), (7, vec![9], false));
}

#[test]
fn a_resent_open_or_close_changes_nothing() {
    let listings = Listings::default();
    [2, 4, 4].into_iter().for_each(|handle| listings.open(handle, Cred::ROOT));
    [2, 2].into_iter().for_each(|handle| listings.close(handle));
    assert_eq!(listings.save(), [(4, Cred::ROOT)]);
}

#[test]
fn budget_is_per_partition_and_skips_to_the_next() {
    let added = |part, number| cookie_in_whole(part, FIRST_PART_COOKIE + number);
    let mut budget = Budget::new(2);
    assert!(budget.take(5));
    assert_eq!(budget.next(5), 5);
    assert!(budget.take(9) && !budget.take(10));
    assert_eq!(budget.next(9), added(1, 0) - 1);
    assert!(budget.take(added(2, 0)));
    assert_eq!(budget.next(added(2, 0)), added(2, 0));
    assert!(budget.take(added(2, 1)) && !budget.take(added(2, 2)));
    assert_eq!(budget.next(added(2, 1)), added(3, 0) - 1);
}

#[test]
fn rewinding_ends_the_budget() {
    let mut known = BufferedEntries { has_fetched: true, budget: Some(Budget::new(1)), ..known(2, &[5], false) };
    known.go_to(5);
    assert!(known.has_fetched && known.budget.is_some());
    known.go_to(0);
    assert!(!known.has_fetched && known.budget.is_none());
}
