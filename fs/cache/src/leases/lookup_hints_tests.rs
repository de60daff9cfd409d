use super::*;

#[test]
fn latest_lookup_wins_until_evicted() {
    let (mut found, dir, name) = (LookupHints::default(), InodeId(1), Bytes::from_static(b"a"));
    for target in [Some(InodeId(7)), None, Some(InodeId(8))] {
        found.note(dir, &name, target);
        assert_eq!((found.of(dir, &name), found.of(dir, b"b")), (target, None));
    }
    for _ in 0..MAX_ENTRIES {
        assert_eq!(found.of(dir, &name), Some(InodeId(8)));
        found.note(InodeId(2), &name, Some(InodeId(9)));
    }
    assert_eq!(found.of(dir, &name), None);
}
