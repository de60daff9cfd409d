use super::*;

const DIR: InodeId = InodeId(2);
const LIFE: Duration = Duration::from_secs(1);

#[test]
fn one_task_reviews_directories_until_their_dentries_have_timed_out() {
    let (mut quiet, now) = (QuietDirs::default(), Instant::now());
    assert!(quiet.tell(DIR, now, LIFE));
    assert_eq!(quiet.review(now), Some([vec![], vec![DIR]]));
    assert_eq!(quiet.disturb(DIR), Some(now + LIFE));
    assert_eq!(quiet.review(now), Some([vec![], vec![]]));
    assert!(!quiet.tell(DIR, now + LIFE / 2, LIFE));
    assert_eq!(quiet.review(now + LIFE), Some([vec![], vec![DIR]]));
    assert_eq!(quiet.review(now + LIFE * 2), Some([vec![DIR], vec![]]));
    assert_eq!(quiet.review(now + LIFE * 2), None);
    assert!(quiet.tell(DIR, now + LIFE * 2, LIFE));
}

#[test]
fn an_invalidation_does_not_end_a_later_one() {
    let (mut quiet, now) = (QuietDirs::default(), Instant::now());
    assert_eq!(quiet.begin_ending(DIR), None);
    quiet.tell(DIR, now, LIFE);
    assert_eq!(quiet.ending(DIR), None);
    let first = quiet.begin_ending(DIR).unwrap();
    quiet.tell(DIR, now + LIFE / 2, LIFE);
    let second = quiet.begin_ending(DIR).unwrap();
    quiet.ended(DIR, first);
    assert_eq!(quiet.ending(DIR), Some(now + LIFE / 2 + LIFE));
    quiet.ended(DIR, second);
    assert_eq!(quiet.ending(DIR), None);
}
