use super::*;

/// Each file has a path, an inode, a size and a time.
fn state(files: &[(&str, u64, u64, i64)]) -> State {
    let entry = |&(path, ino, size_bytes, secs): &(&str, u64, u64, i64)| {
        (
            path.to_owned(),
            Version { ino: InodeId(ino), truncations: 0, size_bytes, mtime: Timestamp { secs, nanos: 0 } },
        )
    };
    State(files.iter().map(entry).collect())
}

#[test]
fn two_changes_mix_states_if_one_of_them_replaces_contents() {
    let (a, b) = (("a", 1, 10, 0), ("b", 2, 10, 0));
    let (rewritten, replaced, grown, new) = (("a", 1, 10, 1), ("a", 3, 20, 1), ("b", 2, 20, 1), ("c", 4, 1, 1));
    let before = state(&[a, b]);
    for harmless in
        [&[a, b][..], &[rewritten, b, new], &[replaced, grown], &[b], &[a, grown, new], &[("d", 1, 10, 0), grown]]
    {
        assert_eq!(before.mixed_with(&state(harmless), true), None, "{harmless:?}");
    }
    for (mixed, other) in
        [(&[rewritten, ("b", 2, 10, 1)][..], "b"), (&[replaced, ("b", 5, 20, 1)], "b"), (&[b, new], "c")]
    {
        assert_eq!(before.mixed_with(&state(mixed), true), Some(["a", other]), "{mixed:?}");
    }
    let beating = state(&[replaced, ("a.tmp", 5, 1, 1), ("empty", 6, 0, 1)]);
    assert_eq!(state(&[a, ("empty", 6, 0, 0)]).mixed_with(&beating, false), None);
    let added = state(&[a, b, new, ("d", 5, 1, 1)]);
    assert_eq!([true, false].map(|is_repeated| before.mixed_with(&added, is_repeated)), [None, Some(["c", "d"])]);
}
