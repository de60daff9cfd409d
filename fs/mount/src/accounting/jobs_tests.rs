use super::*;

#[test]
fn jobs_are_found_in_cgroups_of_both_versions() {
    assert_eq!(job_in_cgroups("0::/system.slice/slurmstepd.scope/job_41/step_0/user/task_0\n"), Some(41));
    assert_eq!(job_in_cgroups("0::/system.slice/n1_slurmstepd.scope/job_41/step_0/user/job_9\n"), Some(41));
    assert_eq!(job_in_cgroups("5:pids:/system.slice\n4:freezer:/slurm_n1/uid_1000/job_42/step_batch\n"), Some(42));
    assert_eq!(job_in_cgroups("0::/user.slice/job_43\n"), None);
    assert_eq!(job_in_cgroups("0::/system.slice/slurmd.service\n"), None);
}

#[test]
fn only_the_exact_variable_names_a_job() {
    assert_eq!(job_in_environment(b"A=\xff\0SLURM_JOB_ID=7\0"), Some(7));
    assert_eq!(job_in_environment(b"OLD_SLURM_JOB_ID=7\0"), None);
    assert_eq!(job_in_environment(b"SLURM_JOB_ID=seven\0"), None);
}

#[test]
fn a_thread_leads_to_its_process_and_parent() {
    let thread = std::thread::spawn(|| {
        let id = nix::unistd::gettid().as_raw().cast_unsigned();
        (process_of(id), parent_of(id))
    });
    assert_eq!(thread.join().unwrap(), (std::process::id(), Some(std::os::unix::process::parent_id())));
}
