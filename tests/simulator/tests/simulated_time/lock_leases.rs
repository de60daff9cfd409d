//! A node that is alone with a file grants its locks itself.

use std::time::{Duration, Instant};

use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{leader, make};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Errno, FileLock, InodeId, LockKind, LockMode, SessionId};
use forebay_wire::frame::Service;
use forebay_wire::stats;

use crate::late_commits::PausedNode;
use crate::requests::costs;

const RPCS: &str = stats::requests(Service::Lock)[0];

/// Each record has its own handle.
fn record(n: u64) -> FileLock {
    let (session, kind, mode) = (SessionId(0), LockKind::Posix, LockMode::Exclusive);
    FileLock { session, kind, owner: 1, handle: n, first: n, last: n, mode, pid: 1 }
}

async fn is_free(fs: &Filesystem, ino: InodeId, lock: FileLock) -> bool {
    match fs.lock(ino, lock, false).await {
        Err(ClientError::Posix(Errno::Again)) => false,
        locked => locked.and(fs.unlock(ino, lock.span()).await).map(|()| true).unwrap(),
    }
}

/// Takes the lease of a new file, and then locks records 1 and 2 under it.
async fn leased_file(world: &Testbed, fs: &Filesystem, name: &str) -> InodeId {
    let ino = make(fs, fs.root(), name, pattern(1, 1)).await;
    costs(world, (RPCS, 0.05, 400), async {
        for n in 100..300 {
            assert!(is_free(fs, ino, record(n)).await);
        }
    })
    .await;
    costs(world, (RPCS, 0.0, 3), async {
        for n in [1, 2] {
            fs.lock(ino, record(n), true).await.unwrap();
        }
        assert_eq!(fs.conflicting_lock(ino, record(1)).await.unwrap(), None);
    })
    .await;
    ino
}

#[test]
fn others_see_exactly_the_locks_that_a_node_has_granted_itself() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan::THREE).await;
        let (one, other) = (world.mount("one").await, world.mount("other").await);
        for how in ["try", "test", "wait", "own", "idle", "failover"] {
            let ino = leased_file(&world, &one, how).await;
            match how {
                "test" => assert_eq!(other.conflicting_lock(ino, record(1)).await.unwrap().unwrap().first, 1),
                "wait" => other.lock(ino, record(3), true).await.unwrap(),
                "own" => assert!(!is_free(&one, ino, FileLock { owner: 2, ..record(1) }).await),
                "idle" => costs(&world, (RPCS, 1.0, 1), tokio::time::sleep(Duration::from_secs(5))).await,
                "failover" => world.kill(leader(&one, ino.shard()).await.0),
                _ => {}
            }
            assert!(!is_free(&other, ino, record(1)).await && !is_free(&other, ino, record(2)).await, "{how}");
            assert!(is_free(&other, ino, record(100)).await, "{how}");
            one.unlock(ino, record(1).span()).await.unwrap();
            assert!(is_free(&other, ino, record(1)).await, "{how}");
        }
    });
}

#[test]
fn only_a_gateway_gets_the_locks_of_a_dead_gateway_until_the_time_to_reclaim_is_over() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let of_gateway = |n| FileLock { pid: 1 | FileLock::OF_GATEWAY, ..record(n) };
        let (node, standby) = (world.mount("node").await, world.mount("standby").await);
        let (ino, dead) = (make(&node, node.root(), "f", pattern(1, 1)).await, PausedNode::mount(&world));
        dead.run(async {
            dead.fs.reopen_ended_sessions("writer").await.unwrap();
            for n in [1, 2] {
                dead.fs.lock(ino, of_gateway(n), true).await.unwrap();
            }
        });
        dead.crash();
        let (began, waiter) = (Instant::now(), node.clone());
        let waiting = tokio::spawn(async move { waiter.lock(ino, FileLock { owner: 2, ..record(2) }, true).await });
        // Most of nfsd's grace period passes.
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert!(!is_free(&node, ino, record(1)).await && !waiting.is_finished());
        standby.lock(ino, of_gateway(1), false).await.unwrap();
        waiting.await.unwrap().unwrap();
        assert!(began.elapsed() < Duration::from_secs(140));
        assert!(!is_free(&node, ino, record(1)).await);
    });
}

#[test]
fn nodes_that_alternate_send_hardly_more_than_a_request_for_each_call() {
    crate::simulate(async || {
        let world = Testbed::start(Plan::THREE).await;
        let (one, other) = (world.mount("one").await, world.mount("other").await);
        let ino = make(&one, one.root(), "file", pattern(1, 1)).await;
        costs(&world, (RPCS, 1.03, 2000), async {
            for fs in [&one, &other].repeat(500) {
                assert!(is_free(fs, ino, record(1)).await);
            }
        })
        .await;
    });
}
