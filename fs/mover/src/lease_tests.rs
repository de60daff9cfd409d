use futures::FutureExt;

use super::*;

fn runs(lease: &Lease) -> bool {
    lease.allow(async {}).now_or_never().is_some()
}

#[tokio::test]
async fn only_a_poll_that_has_seen_this_run_since_the_lapse_grants_the_lease() {
    let task = Task::new(1000);
    let first = task.progress().version;
    let lease = Lease::new(first);
    for of_another_run in [0, first - 1, first + 1] {
        lease.polled(&task, of_another_run);
        assert!(!runs(&lease));
    }
    lease.polled(&task, first);
    assert!(runs(&lease));

    lock(&lease.state).until = Instant::now();
    assert!(!runs(&lease));
    for _ in 0..2 {
        lease.polled(&task, first);
        assert!(!runs(&lease), "that poll has waited in the socket");
    }
    lease.polled(&task, task.progress().version);
    assert!(runs(&lease));
}

#[tokio::test]
async fn a_task_that_requires_contact_gets_a_lease_again_only_if_it_has_kept_contact() {
    for has_kept_contact in [true, false] {
        let task = Task::new(0);
        let lease = Lease::new(task.progress().version);
        lease.polled(&task, task.progress().version);
        lease.require_contact();

        lock(&lease.state).until = Instant::now();
        if !has_kept_contact {
            lock(&lease.state).contact_until = Some(Instant::now());
        }
        for _ in 0..2 {
            lease.polled(&task, task.progress().version);
        }
        assert_eq!(runs(&lease), has_kept_contact);
    }
}
