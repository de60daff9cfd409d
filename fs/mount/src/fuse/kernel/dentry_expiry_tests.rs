use super::*;

const TOP: InodeId = InodeId(1);
const DIR: InodeId = InodeId(2);
const OTHER: InodeId = InodeId(3);

fn seconds(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[test]
fn directory_waits_for_its_entries_and_its_own_dentry() {
    let (mut dentry_expiry, now) = (DentryExpiry::default(), Instant::now());
    dentry_expiry.record_short_lived(DIR, None, now, seconds(2));
    dentry_expiry.record_short_lived(TOP, Some(DIR), now, seconds(3));
    dentry_expiry.record_short_lived(DIR, Some(OTHER), now, seconds(1));
    assert_eq!(dentry_expiry.take_short_lived(OTHER), Some(now + seconds(1)));
    assert_eq!(dentry_expiry.take_short_lived(DIR), Some(now + seconds(3)));
    // A concurrent invalidation waits too.
    assert_eq!([dentry_expiry.take_short_lived(DIR), dentry_expiry.ending(DIR)], [Some(now + seconds(3)); 2]);
    assert_eq!(dentry_expiry.ending(TOP), None);
    dentry_expiry.short_lived_expired(DIR, now + seconds(3));
    assert_eq!(dentry_expiry.take_short_lived(DIR), None);
    assert_eq!(dentry_expiry.take_short_lived(TOP), Some(now + seconds(3)));
}

#[test]
fn dentries_with_long_timeouts_are_found_by_directory_and_inode() {
    let (mut dentry_expiry, now) = (DentryExpiry::default(), Instant::now());
    let (a, b, gone) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"), Bytes::from_static(b"gone"));
    assert!(dentry_expiry.tell(DIR, &a, Some(OTHER), now, seconds(1)));
    assert!(dentry_expiry.tell(DIR, &b, Some(InodeId(4)), now, seconds(2)));
    assert!(dentry_expiry.tell(DIR, &gone, None, now, seconds(3)));
    // Sent again: the last expiry counts, and it is still one dentry.
    assert!(dentry_expiry.tell(DIR, &a, Some(OTHER), now + seconds(1), seconds(9)));
    assert_eq!(dentry_expiry.count, 3);
    assert_eq!(
        (dentry_expiry.next_timeout(TOP), dentry_expiry.next_timeout(DIR)),
        (FIRST_TIMEOUT, FIRST_TIMEOUT + 3 * TIMEOUT_PER_ENTRY)
    );
    assert_eq!(dentry_expiry.take_name_of(OTHER), Some((DIR, vec![(a.clone(), now + seconds(10))])));
    assert_eq!(dentry_expiry.take_name_of(OTHER), None);
    let mut names = dentry_expiry.names_in(DIR);
    names.sort();
    assert_eq!(names, [(a, now + seconds(10)), (b, now + seconds(2)), (gone.clone(), now + seconds(3))]);
    // Sent again before the kernel has expired it.
    assert!(dentry_expiry.tell(DIR, &gone, None, now, seconds(4)));
    dentry_expiry.ended(DIR, &names);
    assert_eq!((dentry_expiry.names_in(DIR), dentry_expiry.count), (vec![(gone, now + seconds(4))], 1));
    // The kernel no longer caches a dentry for that inode.
    assert_eq!(dentry_expiry.take_name_of(InodeId(4)), None);
}

#[test]
fn full_table_refuses_dentries_until_some_expire() {
    let (mut dentry_expiry, now) = (DentryExpiry::default(), Instant::now());
    for at in 0..MAX_DENTRIES as u64 {
        let life = if at % 2 == 0 { seconds(1) } else { seconds(60) };
        assert!(dentry_expiry.tell(InodeId(at % 7), &at.to_string().into(), Some(InodeId(at)), now, life));
    }
    let one_more = Bytes::from_static(b"one more");
    assert!(!dentry_expiry.tell(DIR, &one_more, None, now, seconds(1)));
    assert!(!dentry_expiry.tell(DIR, &one_more, None, now + seconds(2) - SWEEP_PAUSE - seconds(1), seconds(1)));
    assert!(dentry_expiry.tell(DIR, &one_more, None, now + seconds(2), seconds(1)));
    assert_eq!(dentry_expiry.count, MAX_DENTRIES / 2 + 1);
    assert_eq!(dentry_expiry.of_inode.len(), MAX_DENTRIES / 2);
    let left: usize = (0..7).map(|dir| dentry_expiry.names_in(InodeId(dir)).len()).sum();
    assert_eq!(left, dentry_expiry.count);
}

#[test]
fn renamed_dentry_keeps_its_expiry() {
    let (mut dentry_expiry, now) = (DentryExpiry::default(), Instant::now());
    let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
    dentry_expiry.tell(TOP, &old, Some(OTHER), now, seconds(8));
    dentry_expiry.record_short_lived(TOP, None, now, seconds(2));
    dentry_expiry.tell(DIR, &new, None, now, seconds(1));
    assert!(dentry_expiry.carry(DIR, &new, dentry_expiry.carried(TOP, &old, now), now));
    assert_eq!(dentry_expiry.take_short_lived(DIR), Some(now + seconds(2)));
    assert_eq!(dentry_expiry.take_name_of(OTHER), Some((DIR, vec![(new, now + seconds(8))])));
    assert_eq!(dentry_expiry.carried(TOP, &old, now + seconds(8)), CarriedExpiry { long: None, brief: None });
}
