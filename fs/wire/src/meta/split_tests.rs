use super::*;

#[test]
fn name_hash_is_uniform_and_stable() {
    let mut counts = [0_u32; 16];
    for n in 0..160_000 {
        counts[part_of(format!("file{n:06}").as_bytes(), 16)] += 1;
    }
    assert!(counts.iter().all(|count| (9_000..11_000).contains(count)), "{counts:?}");
    // The placement of stored entries depends on these values.
    let found: Vec<usize> = ["", "a", "b", "file000001", "\u{e9}"].iter().map(|n| part_of(n.as_bytes(), 16)).collect();
    assert_eq!(found, EXPECTED);
    assert_eq!(part_of(b"anything", 1), 0);
}

const EXPECTED: [usize; 5] = [2, 13, 12, 4, 13];

#[test]
fn cookies_encode_partition_and_keep_order() {
    for (part, cookie) in [(1, FIRST_PART_COOKIE), (1, FIRST_PART_COOKIE + 1), (2, FIRST_PART_COOKIE), (15, 1 << 47)] {
        assert_eq!(place_in_part(cookie_in_whole(part, cookie)), (part, cookie));
    }
    assert_eq!(cookie_in_whole(3, 17), 17, "what was moved keeps its place");
    assert_eq!(place_in_part(17), (0, 17));
    let last_of_first = cookie_in_whole(1, (1 << COOKIE_BITS) - 1);
    assert!(last_of_first < cookie_in_whole(2, FIRST_PART_COOKIE));
    assert!(cookie_in_whole(usize::from(PARTS_MAX) - 1, (1 << COOKIE_BITS) - 1) <= i64::MAX as u64, "seekdir takes it");
}

#[test]
fn name_routes_to_partition_once_moved() {
    let parts: Vec<InodeId> = (1..5).map(InodeId).collect();
    let mut layout = Layout { parts, until: Some("m".into()), moved_below: FIRST_PART_COOKIE };
    let moved = (0..100).map(|n| format!("a{n}")).find(|name| part_of(name.as_bytes(), 4) == 3).unwrap();
    let later = (0..100).map(|n| format!("z{n}")).find(|name| part_of(name.as_bytes(), 4) == 3).unwrap();
    assert_eq!((layout.part_of(moved.as_bytes()), layout.part_of(later.as_bytes())), (3, 0));
    layout.until = None;
    assert_eq!((layout.part_of(moved.as_bytes()), layout.part_of(later.as_bytes())), (3, 3));
}
