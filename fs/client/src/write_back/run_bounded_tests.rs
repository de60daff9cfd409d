use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use forebay_types::Errno;
use tokio::sync::Barrier;

use super::*;

/// Far longer than it takes a task to end.
const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn concurrency_is_bounded_and_results_are_ordered() {
    // No task proceeds until three are running.
    let (three, running) = (Arc::new(Barrier::new(3)), Arc::new(AtomicUsize::new(0)));
    let done = run_bounded(Vec::from_iter(0..9), 3, |part| {
        let (three, running) = (three.clone(), running.clone());
        async move {
            assert!(running.fetch_add(1, Ordering::SeqCst) < 3);
            three.wait().await;
            running.fetch_sub(1, Ordering::SeqCst);
            Ok(part)
        }
    });
    assert_eq!(done.await.unwrap(), Vec::from_iter(0..9));
}

#[tokio::test]
async fn failure_aborts_the_other_tasks() {
    let dropped = Arc::new(());
    let result = run_bounded(vec![false, true], 2, |fails| {
        let held = dropped.clone();
        async move {
            if fails {
                return Err(ClientError::Posix(Errno::NoSpace));
            }
            std::future::pending::<()>().await;
            drop(held);
            Ok(())
        }
    });
    assert!(matches!(result.await, Err(ClientError::Posix(Errno::NoSpace))));
    let ended = async {
        while Arc::strong_count(&dropped) > 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, ended).await.expect("parts in flight finish");
}
