use super::*;

const TOP: InodeId = InodeId(1);
const OTHER: InodeId = InodeId(2);
const DIR: InodeId = InodeId(3);

fn name(number: usize) -> Bytes {
    number.to_string().into()
}

#[test]
fn only_a_change_of_parent_needs_invalidation() {
    let mut places = Places::default();
    assert!(!places.tell(TOP, &name(1), DIR), "the kernel has not heard of it");
    assert!(!places.tell(TOP, &name(2), DIR), "within its directory it can be moved at any time");
    assert!(places.tell(OTHER, &name(2), DIR));
    assert!(!places.tell(OTHER, &name(2), DIR));
    // A local application moves it back to its first parent, where the kernel now has it. Then another node moves it
    // again.
    places.moved((OTHER, b"2"), (TOP, b"3"));
    assert_eq!((places.at(OTHER, b"2"), places.at(TOP, b"3")), (None, Some(DIR)));
    assert!(places.tell(OTHER, &name(2), DIR));
    assert!(places.has(DIR) && !places.has(OTHER));
    places.forget(DIR, u64::MAX);
    assert!(!places.has(DIR) && !places.tell(TOP, &name(1), DIR));
}

#[test]
fn forgotten_directories_free_capacity() {
    let mut places = Places::default();
    for number in 0..3 * MOST {
        let dir = InodeId(10 + number as u64);
        places.tell(TOP, &name(number), dir);
        assert!(places.at.len() <= MOST && places.of.len() <= MOST);
        places.forget(dir, u64::MAX);
    }
    assert!(places.of.is_empty() && places.at.len() < 3);
    for number in 0..MOST {
        places.tell(TOP, &name(number), InodeId(10 + number as u64));
    }
    assert!(
        !places.tell(TOP, &name(MOST), DIR) && !places.tell(OTHER, &name(MOST), DIR),
        "there is no room to know it"
    );
    assert!(places.tell(OTHER, &name(0), InodeId(10)));
}

/// A FORGET for the old location that arrives after the new one was sent must not drop the new one.
#[test]
fn second_move_is_detected_after_late_forget() {
    let (mut places, name, dir) = (Places::default(), Bytes::from_static(b"name"), InodeId(9));
    assert!(!places.tell(InodeId(1), &name, dir));
    assert!(places.tell(InodeId(2), &name, dir));
    places.forget(dir, 1);
    assert!(places.tell(InodeId(3), &name, dir));
    places.forget(dir, 2);
    assert!(!places.has(dir));
}
