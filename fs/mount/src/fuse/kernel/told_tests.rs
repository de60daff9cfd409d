use super::*;

const TOP: InodeId = InodeId(1);
const DIR: InodeId = InodeId(2);
const OTHER: InodeId = InodeId(3);

fn seconds(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[test]
fn directory_waits_for_its_entries_and_its_own_dentry() {
    let (mut told, now) = (Told::default(), Instant::now());
    told.tell_briefly(DIR, None, now, seconds(2));
    told.tell_briefly(TOP, Some(DIR), now, seconds(3));
    told.tell_briefly(DIR, Some(OTHER), now, seconds(1));
    assert_eq!(told.take_brief(OTHER), Some(now + seconds(1)));
    assert_eq!(told.take_brief(DIR), Some(now + seconds(3)));
    // A concurrent invalidation waits too.
    assert_eq!([told.take_brief(DIR), told.ending(DIR)], [Some(now + seconds(3)); 2]);
    assert_eq!(told.ending(TOP), None);
    told.ended_briefly(DIR, now + seconds(3));
    assert_eq!(told.take_brief(DIR), None);
    assert_eq!(told.take_brief(TOP), Some(now + seconds(3)));
}

#[test]
fn dentries_with_long_timeouts_are_found_by_directory_and_inode() {
    let (mut told, now) = (Told::default(), Instant::now());
    let (a, b, gone) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"), Bytes::from_static(b"gone"));
    assert!(told.tell(DIR, &a, Some(OTHER), now, seconds(1)));
    assert!(told.tell(DIR, &b, Some(InodeId(4)), now, seconds(2)));
    assert!(told.tell(DIR, &gone, None, now, seconds(3)));
    // Sent again: the last expiry counts, and it is still one dentry.
    assert!(told.tell(DIR, &a, Some(OTHER), now + seconds(1), seconds(9)));
    assert_eq!(told.count, 3);
    assert_eq!((told.worth(TOP), told.worth(DIR)), (FIRST_LIFE, FIRST_LIFE + 3 * LIFE_PER_NAME));
    assert_eq!(told.take_name_of(OTHER), Some((DIR, vec![(a.clone(), now + seconds(10))])));
    assert_eq!(told.take_name_of(OTHER), None);
    let mut names = told.names_in(DIR);
    names.sort();
    assert_eq!(names, [(a, now + seconds(10)), (b, now + seconds(2)), (gone.clone(), now + seconds(3))]);
    // Sent again before the kernel has expired it.
    assert!(told.tell(DIR, &gone, None, now, seconds(4)));
    told.ended(DIR, &names);
    assert_eq!((told.names_in(DIR), told.count), (vec![(gone, now + seconds(4))], 1));
    // The kernel no longer caches a dentry for that inode.
    assert_eq!(told.take_name_of(InodeId(4)), None);
}

#[test]
fn full_table_refuses_dentries_until_some_expire() {
    let (mut told, now) = (Told::default(), Instant::now());
    for at in 0..MOST_NAMES as u64 {
        let life = if at % 2 == 0 { seconds(1) } else { seconds(60) };
        assert!(told.tell(InodeId(at % 7), &at.to_string().into(), Some(InodeId(at)), now, life));
    }
    let one_more = Bytes::from_static(b"one more");
    assert!(!told.tell(DIR, &one_more, None, now, seconds(1)));
    assert!(!told.tell(DIR, &one_more, None, now + seconds(2) - SWEEP_PAUSE - seconds(1), seconds(1)));
    assert!(told.tell(DIR, &one_more, None, now + seconds(2), seconds(1)));
    assert_eq!(told.count, MOST_NAMES / 2 + 1);
    assert_eq!(told.of_inode.len(), MOST_NAMES / 2);
    let left: usize = (0..7).map(|dir| told.names_in(InodeId(dir)).len()).sum();
    assert_eq!(left, told.count);
}

#[test]
fn renamed_dentry_keeps_its_expiry() {
    let (mut told, now) = (Told::default(), Instant::now());
    let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
    told.tell(TOP, &old, Some(OTHER), now, seconds(8));
    told.tell_briefly(TOP, None, now, seconds(2));
    told.tell(DIR, &new, None, now, seconds(1));
    assert!(told.carry(DIR, &new, told.carried(TOP, &old, now), now));
    assert_eq!(told.take_brief(DIR), Some(now + seconds(2)));
    assert_eq!(told.take_name_of(OTHER), Some((DIR, vec![(new, now + seconds(8))])));
    assert_eq!(told.carried(TOP, &old, now + seconds(8)), Carried { long: None, brief: None });
}
