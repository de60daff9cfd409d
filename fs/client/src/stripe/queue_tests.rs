use futures::future::join_all;

use super::*;
use crate::stripe::Stripes;
use crate::stripe::tests::{Bench, FAULTS, Fault};

const BLOCK: usize = limits::BLOCK_BYTES;
const NEVER: Duration = Duration::from_secs(3600);

/// Moves all drives to one host.
fn on_one_host(bench: &Bench) {
    let mut map = (*bench.stripes.cluster.known_map().unwrap()).clone();
    let host = map.hosts[0].id;
    map.drives.iter_mut().for_each(|drive| drive.host = host);
    map.epoch = map.epoch.next();
    bench.stripes.cluster.learn(map);
}

/// Gives all drives this hedge delay, and no late read.
fn set_hedge_delay(bench: &Bench, delay: Duration) {
    let mut policy = HedgePolicy::with_patience(delay.as_nanos() as u64);
    (0..32).flat_map(|_| &bench.group).for_each(|drive| policy.took(*drive, 1, 0));
    *of_hot_drives(&bench.stripes.hedge_policy) = policy;
}

/// Reads one block of each of these chunks at once, and returns the number of requests.
async fn requests(bench: &Bench, chunks: impl Iterator<Item = usize>) -> usize {
    let read = async |(n, chunk): (usize, usize)| {
        let at = (chunk * 3 + n % 2) * BLOCK;
        assert!(bench.read(at, at + BLOCK).await.is_ok_and(|read| read == bench.data[at..at + BLOCK]));
    };
    join_all(chunks.enumerate().map(read)).await;
    bench.drives.reads.swap(0, Relaxed) as usize
}

/// Makes it seem that other reads are in flight, so that all are queued.
fn queue_all(stripes: &Stripes) -> &GetQueues {
    stripes.cluster.learn_level(Level::FIVE);
    let queues = stripes.queues.as_ref().unwrap();
    queues.entrances[0].in_flight.store(UNQUEUED, Relaxed);
    queues
}

fn offer(bench: &Bench, index: u8) -> oneshot::Receiver<Outcome> {
    let piece = Piece { index, bytes: 0..1, blocks: 0..1, stripe_offset: 0 };
    queue_all(&bench.stripes).offer(bench.at.stripe, &piece).unwrap().1.unwrap()
}

#[tokio::test]
async fn concurrent_small_reads_take_one_request_per_host_and_survive_what_single_reads_do() {
    let bench = Bench::with_timeout(NEVER).await;
    set_hedge_delay(&bench, NEVER);
    let at_depth = async |depth: usize| requests(&bench, (0..depth).map(|n| n % 4)).await;
    assert_eq!(at_depth(32).await, 32, "hosts of the previous release get no batch");
    bench.stripes.cluster.learn_level(Level::FIVE);
    assert_eq!(at_depth(UNQUEUED).await, UNQUEUED);
    assert_eq!(at_depth(32).await, UNQUEUED + 4);
    on_one_host(&bench);
    assert_eq!([at_depth(32).await, at_depth(GETS_PER_BATCH + 1).await], [1, 2]);
    assert_eq!([at_depth(UNQUEUED).await, at_depth(UNQUEUED).await], [1, UNQUEUED], "lone reads skip the loop again");
    let loops = || bench.stripes.queues.iter().flat_map(|it| &it.entrances).filter_map(|it| it.inbox.get()).count();
    assert_eq!(loops(), 1);
    at_depth(2 * READS_PER_LOOP + 1).await;
    assert_eq!(loops(), 3);
    for fault in FAULTS {
        bench.break_drives(&[(0, fault), (2, fault)]);
        at_depth(32).await;
    }
    bench.break_drives(&[]);
    bench.give(&[1]);
    bench.down(&[]);
    assert!(offer(&bench, 1).await.is_err(), "a slot that moves is not for the short path");
}

#[tokio::test]
async fn a_stalled_drive_holds_back_no_other_drive_of_its_host() {
    let bench = Bench::with_timeout(NEVER).await;
    on_one_host(&bench);
    queue_all(&bench.stripes);
    set_hedge_delay(&bench, Duration::from_millis(1));
    bench.break_drives(&[(0, Fault::Stalls)]);
    let stalled = tokio::time::timeout(Duration::from_secs(100), requests(&bench, 0..4));
    stalled.await.expect("held back");
    assert!(offer(&bench, 0).await.is_err(), "a late drive is not for the short path");
    let bench = Bench::with_timeout(NEVER).await;
    on_one_host(&bench);
    queue_all(&bench.stripes);
    set_hedge_delay(&bench, NEVER);
    of_hot_drives(&bench.stripes.hedge_policy).took(bench.group[0], 1, u64::MAX);
    assert_eq!(requests(&bench, 0..4).await, 2);
    assert_eq!(requests(&bench, 0..4).await, 1, "a drive that is on time again shares batches");
}

#[tokio::test]
async fn reads_that_trickle_in_under_the_plug_share_a_request_and_outlast_a_lost_release() {
    let bench = Bench::with_timeout(NEVER).await;
    on_one_host(&bench);
    set_hedge_delay(&bench, NEVER);
    let plug = bench.stripes.plug.clone();
    let trickle = async || {
        let mut outcomes = Vec::new();
        for index in 0..4 {
            outcomes.push(plug.around(|| offer(&bench, index), |_| index < 3));
            for _ in 0..8 {
                tokio::task::yield_now().await;
            }
        }
        assert!(join_all(outcomes).await.iter().all(|outcome| matches!(outcome, Ok(Ok(_)))));
        bench.drives.reads.swap(0, Relaxed)
    };
    // A pause of this process can outlast the wait for the plug.
    let mut attempts = 0;
    while trickle().await != 1 {
        attempts += 1;
        assert!(attempts < 100, "the reads never share a request");
    }
    assert!(matches!(plug.around(|| offer(&bench, 0), |_| true).await, Ok(Ok(_))));
    assert_eq!(plug.add_read(), None, "later reads do not wait");
}
