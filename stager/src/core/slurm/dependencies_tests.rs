use super::*;

/// Job 1 has completed, 2 has failed and 3 runs. Of array 4, task 0 has completed and task 1 is completing. Array 6 has
/// ended with one failure.
fn awaits(dependency: &str, array_task: Option<u32>) -> bool {
    let job = |job, state| SlurmJob { job, state, ..SlurmJob::default() };
    let task = |id, task, state| SlurmJob { array_job: Some(4), array_task: Some(task), ..job(id, state) };
    let dependency = dependency.replace('!', OPEN);
    let mut jobs = [
        SlurmJob { dependency, array_task, ..job(9, SlurmState::Pending) },
        job(1, SlurmState::Completed),
        job(2, SlurmState::Failed),
        job(3, SlurmState::Running),
        task(5, 0, SlurmState::Completed),
        task(4, 1, SlurmState::Completing),
        SlurmJob { array_job: Some(6), ..task(6, 0, SlurmState::Completed) },
        SlurmJob { array_job: Some(6), ..task(8, 1, SlurmState::Failed) },
    ];
    let parents: Vec<u32> = jobs[0].parents().collect();
    settle(&mut jobs);
    assert!(jobs[0].parents().eq(parents));
    jobs[0].awaits_dependency()
}

#[test]
fn only_what_the_parents_states_fulfil_is_settled() {
    for met in ["afterok:1!", "afternotok:2!,afterany:2!", "afterok:3!?afterok:1!", "afterok:4_0!", "afterany:6_*!"] {
        assert!(!awaits(met, None), "{met}");
    }
    for open in ["afterok:2!", "afterok:1!,afterany:3!", "afterok:4_*!", "afterok:7!", "singleton!", "after:1+5!"] {
        assert!(awaits(open, None), "{open}");
    }
    assert!(awaits("afterok:6_*!", None));
    assert!(!awaits("aftercorr:4_*!", Some(0)) && awaits("aftercorr:4_*!", Some(1)));
}
