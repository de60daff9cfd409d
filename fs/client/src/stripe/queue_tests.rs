use forebay_cache::HedgePolicy;

use super::*;
use crate::stripe::Stripes;
use crate::stripe::tests::{Bench, FAULTS, Fault};

const BLOCK: usize = limits::BLOCK_BYTES;
const NEVER: Duration = Duration::from_secs(3600);

/// Moves all drives to one host, and returns that.
fn on_one_host(bench: &Bench) -> HostId {
    let mut map = (*bench.stripes.cluster.known_map().unwrap()).clone();
    let host = map.hosts[0].id;
    map.drives.iter_mut().for_each(|drive| drive.host = host);
    map.epoch = map.epoch.next();
    bench.stripes.cluster.learn(map);
    host
}

#[tokio::test]
async fn concurrent_small_reads_take_one_request_per_host_and_survive_what_single_reads_do() {
    let mut bench = Bench::new().await;
    let patient = [NEVER.as_nanos() as u64; 2].map(HedgePolicy::with_patience).map(Mutex::new);
    bench.stripes = Stripes { hedge_policy: Arc::new(patient), ..bench.stripes.clone() };
    let requests = async |depth: usize| {
        let read = async |n: usize| {
            let at = n % 11 * BLOCK;
            assert!(bench.read(at, at + BLOCK).await.is_ok_and(|read| read == bench.data[at..at + BLOCK]));
        };
        join_all((0..depth).map(read)).await;
        bench.drives.reads.swap(0, Relaxed) as usize
    };
    // Reads are queued once their drives have a hedge delay.
    requests(128).await;
    assert_eq!(requests(32).await, 32, "hosts of the previous release get no batch");
    bench.stripes.cluster.learn_level(Level::FIVE);
    assert_eq!(requests(UNQUEUED).await, UNQUEUED);
    assert_eq!(requests(32).await, UNQUEUED + 4);
    on_one_host(&bench);
    assert_eq!(requests(32).await, UNQUEUED + 1);
    assert_eq!(requests(UNQUEUED + GETS_PER_BATCH + 1).await, UNQUEUED + 2);
    for fault in FAULTS {
        bench.break_drives(&[(0, fault), (2, fault)]);
        requests(32).await;
    }
}

#[tokio::test]
async fn a_stalled_drive_holds_back_no_other_drive_of_its_host() {
    let bench = Bench::with_timeout(NEVER).await;
    let (host, queues) = (on_one_host(&bench), bench.stripes.queues.clone().unwrap());
    bench.stripes.cluster.learn_level(Level::FIVE);
    queues.in_flight.store(UNQUEUED, Relaxed);
    // Returns the read of the first chunk, after the others have their blocks.
    let read_chunks = async |hedge_delay: Duration| {
        let offer = |index: u8| {
            let drive = bench.group[usize::from(index)];
            let get = GetChunk { drive, stripe: bench.at.stripe, index, first_block: 0, blocks: 1 };
            queues.offer(host, get, hedge_delay).1.unwrap()
        };
        let [first, others @ ..] = [0, 1, 2, 3].map(offer);
        for (index, (blocks, _)) in (1..).zip(others) {
            let found = tokio::time::timeout(Duration::from_secs(100), blocks).await.expect("held back");
            assert!(found.unwrap().unwrap() == bench.data[index * 3 * BLOCK..][..BLOCK]);
        }
        first
    };
    bench.break_drives(&[(0, Fault::Stalls)]);
    read_chunks(Duration::from_millis(1)).await.1.await.expect("its reader may hedge");
    read_chunks(NEVER).await;
    bench.break_drives(&[]);
    read_chunks(NEVER).await.0.await.unwrap().unwrap();
    bench.drives.reads.store(0, Relaxed);
    read_chunks(NEVER).await;
    assert_eq!(bench.drives.reads.load(Relaxed), 1, "a drive that is on time again shares batches");
}
