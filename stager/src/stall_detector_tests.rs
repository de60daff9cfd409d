use forebay_wire::tier::TierError;

use super::*;

fn says(state: TaskState, done_bytes: u64) -> Progress {
    Progress {
        version: 1,
        state,
        files: 9,
        done_files: 0,
        bytes: 90,
        done_bytes,
        moved_bytes: done_bytes,
        saved_bytes: 0,
    }
}

fn retrying() -> TaskState {
    TaskState::Retrying(TierError::Unavailable { url: "s3://b/k".into(), reason: "refused".into() })
}

#[test]
fn retrying_without_progress_is_a_stall() {
    let (start, mut task) = (Instant::now(), StallDetector::default());
    assert!(!task.is_reached(start, &says(retrying(), 10)));
    assert!(!task.is_reached(start + STALL_MAX - Duration::from_millis(1), &says(retrying(), 10)));
    assert!(task.is_reached(start + STALL_MAX, &says(retrying(), 10)));
}

#[test]
fn progress_resets_the_stall_timer() {
    let (start, mut task) = (Instant::now(), StallDetector::default());
    assert!(!task.is_reached(start, &says(retrying(), 10)));
    assert!(!task.is_reached(start + STALL_MAX, &says(retrying(), 11)));
    assert!(!task.is_reached(start + STALL_MAX * 2, &says(TaskState::Running, 11)));
    assert!(!task.is_reached(start + STALL_MAX * 3, &says(retrying(), 11)));
    assert!(task.is_reached(start + STALL_MAX * 4, &says(retrying(), 11)));
}
