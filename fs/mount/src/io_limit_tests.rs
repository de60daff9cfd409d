use futures::FutureExt;

use super::*;

const LIMIT: IoLimit = IoLimit { job: 7, leader: 6, uid: 1000, bytes_per_sec: Some(1 << 20), operations_per_sec: None };

#[tokio::test]
async fn a_thread_pays_for_the_job_of_its_cgroup_or_else_of_its_user() {
    let (limits, ino) = (Limits::default(), InodeId(5));
    limits.set(LIMIT);
    for (pid, job) in [(1, Some(7)), (2, None), (3, Some(8))] {
        lock(&limits.threads).insert(pid, (job, Instant::now()));
    }
    let passes = |thread| !limits.may_apply(thread) || limits.wait(thread, ino).now_or_never().is_some();
    assert!(passes((1, 1000)));
    limits.charge((1, 1000), 100 << 20);
    assert_eq!([(1, 1000), (2, 1000), (3, 1000), (2, 1001), (0, 1000)].map(passes), [false, false, true, true, true]);

    let other = limits.invalidating(InodeId(6));
    assert!(!passes((1, 1000)));
    let own = limits.invalidating(ino);
    assert!(passes((1, 1000)));
    drop((own, other));
    assert!(!passes((1, 1000)));
    limits.remove(6);
    assert!(passes((1, 1000)));
}

#[tokio::test]
async fn a_job_waits_no_longer_than_its_bytes_and_requests_take_at_its_rates() {
    let limits = Limits::default();
    limits.set(IoLimit { operations_per_sec: Some(10), ..LIMIT });
    let (job, start) = (limits.job_of((1, 1000)).unwrap(), Instant::now() + Duration::from_secs(3600));
    *lock(&job.paid_at) = [start; 2];
    (0..20).for_each(|_| limits.charge((1, 1000), 3 << 20));
    assert_eq!(lock(&job.paid_at).map(|at| (at - start).as_millis()), [60_000, 2_000]);
}
