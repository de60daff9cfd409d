use forebay_wire::tier::TierError;
use proptest::prelude::*;

use super::*;

fn error(text: &str) -> TierError {
    TierError::Unavailable { url: "s3://b".into(), reason: text.into() }
}

#[test]
fn state_is_retrying_until_the_last_retry_ends() {
    let mut account = Account::new(0);
    account.begin_retry(error("a"));
    account.begin_retry(error("b"));
    account.end_retry();
    assert_eq!(account.progress().state, TaskState::Retrying(error("b")));
    account.end_retry();
    assert_eq!(account.progress().state, TaskState::Running);
}

#[test]
fn finished_task_reports_its_first_file_error() {
    let mut account = Account::new(0);
    account.file_failed(error("first"));
    account.file_failed(error("second"));
    account.end(Outcome::Finished);
    assert_eq!(account.progress().state, TaskState::Failed(error("first")));
    let mut account = Account::new(0);
    account.end(Outcome::Finished);
    assert_eq!(account.progress().state, TaskState::Done);
    account.end(Outcome::Cancelled);
    assert_eq!(account.progress().state, TaskState::Done, "an ended task stays as it is");
}

#[test]
fn versions_continue_across_restarts() {
    let mut account = Account::new(41);
    assert_eq!(account.progress().version, 42);
    account.found(5);
    assert_eq!(account.progress().version, 43);
}

proptest! {
    #[test]
    fn changes_raise_the_version_until_the_task_ends(steps in prop::collection::vec(0u8..9, 1..60)) {
        let mut account = Account::new(0);
        for step in steps {
            let before = account.clone();
            match step {
                0 => account.found(10),
                1 if before.progress().done_files < before.progress().files => account.file_done(),
                2 if before.progress().done_bytes + 3 <= before.progress().bytes => account.file_at(0, 3),
                3 => account.moved(1),
                4 => account.begin_retry(error("x")),
                5 => account.end_retry(),
                6 => account.start_over(),
                7 => account.file_failed(error("y")),
                8 => account.end(Outcome::Cancelled),
                _ => {}
            }
            if before.has_ended() {
                prop_assert_eq!(&account, &before);
            } else if account != before {
                prop_assert!(account.progress().version > before.progress().version);
            }
        }
    }
}

#[test]
fn redone_share_counts_its_files_once_and_its_transfers_twice() {
    let (mut task, mut counted) = (Account::new(0), ShareCounts::default());
    let counters = |task: &Account| {
        let Progress { files, done_files, bytes, done_bytes, moved_bytes, .. } = *task.progress();
        (files, done_files, bytes, done_bytes, moved_bytes)
    };
    let report = |files, done_files, moved_bytes| Progress {
        files,
        done_files,
        bytes: 10 * files,
        done_bytes: 10 * done_files,
        moved_bytes,
        ..Account::new(0).progress().clone()
    };
    task.share_at(&mut counted, &report(3, 2, 20));
    counted.begin_attempt();
    task.share_at(&mut counted, &report(1, 0, 0));
    assert_eq!(counters(&task), (3, 2, 30, 20, 20));
    task.share_at(&mut counted, &report(4, 4, 30));
    assert_eq!(counters(&task), (4, 4, 40, 40, 50));
}
