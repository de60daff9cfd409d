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
    BufferedEntries { after, entries: cookies.iter().copied().map(entry).collect(), end }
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
fn handles_are_never_used_twice() {
    let listings = Listings::default();
    let first = listings.open(Cred::ROOT);
    listings.close(first);
    let second = listings.open(Cred::ROOT);
    assert_ne!(first, second);
    assert_eq!(listings.lock().len(), 1);
}
