use super::*;

const TOP: InodeId = InodeId(1);
const OTHER: InodeId = InodeId(2);
const DIR: InodeId = InodeId(3);

fn name(number: usize) -> Bytes {
    number.to_string().into()
}

#[test]
fn only_a_change_of_parent_needs_invalidation() {
    let mut dir_parents = DirParents::default();
    assert!(!dir_parents.tell(TOP, &name(1), DIR), "the kernel has not cached it");
    assert!(!dir_parents.tell(TOP, &name(2), DIR), "within its directory it can be moved at any time");
    assert!(dir_parents.tell(OTHER, &name(2), DIR));
    assert!(!dir_parents.tell(OTHER, &name(2), DIR));
    // A local application moves it back to its first parent, where the kernel now has it. Then another node moves it
    // again.
    dir_parents.moved((OTHER, b"2"), (TOP, b"3"));
    assert_eq!((dir_parents.at(OTHER, b"2"), dir_parents.at(TOP, b"3")), (None, Some(DIR)));
    assert!(dir_parents.tell(OTHER, &name(2), DIR));
    assert!(dir_parents.has(DIR) && !dir_parents.has(OTHER));
    dir_parents.forget(DIR, u64::MAX);
    assert!(!dir_parents.has(DIR) && !dir_parents.tell(TOP, &name(1), DIR));
}

#[test]
fn forgotten_directories_free_capacity() {
    let mut dir_parents = DirParents::default();
    for number in 0..3 * MAX_ENTRIES {
        let dir = InodeId(10 + number as u64);
        dir_parents.tell(TOP, &name(number), dir);
        assert!(dir_parents.at.len() <= MAX_ENTRIES && dir_parents.of.len() <= MAX_ENTRIES);
        dir_parents.forget(dir, u64::MAX);
    }
    assert!(dir_parents.of.is_empty() && dir_parents.at.len() < 3);
    for number in 0..MAX_ENTRIES {
        dir_parents.tell(TOP, &name(number), InodeId(10 + number as u64));
    }
    assert!(
        !dir_parents.tell(TOP, &name(MAX_ENTRIES), DIR) && !dir_parents.tell(OTHER, &name(MAX_ENTRIES), DIR),
        "the table is full"
    );
    assert!(dir_parents.tell(OTHER, &name(0), InodeId(10)));
}

/// A FORGET for the old location that arrives after the new one was sent must not drop the new one.
#[test]
fn second_move_is_detected_after_late_forget() {
    let (mut dir_parents, name, dir) = (DirParents::default(), Bytes::from_static(b"name"), InodeId(9));
    assert!(!dir_parents.tell(InodeId(1), &name, dir));
    assert!(dir_parents.tell(InodeId(2), &name, dir));
    dir_parents.forget(dir, 1);
    assert!(dir_parents.tell(InodeId(3), &name, dir));
    dir_parents.forget(dir, 2);
    assert!(!dir_parents.has(dir));
}
