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
