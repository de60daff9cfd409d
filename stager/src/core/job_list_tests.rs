use super::*;

#[test]
fn array_task_lists_are_read_up_to_the_window() {
    assert_eq!(pending_tasks("0-3%2", 10), [0, 1, 2, 3]);
    assert_eq!(pending_tasks("0,2-5", 3), [0, 2, 3]);
    assert_eq!(pending_tasks("1-9:4,20", 10), [1, 5, 9, 20]);
    assert_eq!(pending_tasks("1,2,...", 10), [1, 2]);
    assert_eq!(pending_tasks("", 10), [0; 0]);
    assert_eq!(pending_tasks("0-4294967295", 2), [0, 1]);
}

#[test]
fn dependencies_are_fulfilled_by_the_parents_in_the_list() {
    use SlurmState::{Completed, Completing, Failed};
    let parent = |job, array_job, state| SlurmJob { job, array_job, state, ..SlurmJob::default() };
    for (dependency, waits) in [
        ("afterok:1(unfulfilled)", false),
        ("afterok:1(unfulfilled),afterany:2(unfulfilled)", false),
        ("afterok:1(unfulfilled),afterok:2(unfulfilled)", true),
        ("afterany:3(unfulfilled)", true),
        ("afterany:4_*(unfulfilled)", false),
        ("afterok:4_*(unfulfilled)", true),
        ("afterok:9(unfulfilled)", true),
    ] {
        let mut jobs = vec![
            SlurmJob { job: 10, dependency: dependency.into(), ..SlurmJob::default() },
            parent(1, None, Completed),
            parent(2, None, Failed),
            parent(3, None, Completing),
            parent(4, Some(4), Completed),
            parent(5, Some(4), Failed),
        ];
        fulfil_dependencies(&mut jobs);
        assert_eq!(jobs[0].awaits_dependency(), waits, "{dependency}");
        assert!(jobs[0].parents().next().is_some(), "{dependency}");
    }
}
