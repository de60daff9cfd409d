use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_types::{LifetimeClass, ShardId, StripeId};

use super::*;
use crate::cluster::RetryBudget;
use crate::stripe::tests::{Bench, FAULTS, GEOMETRY};

#[tokio::test]
async fn a_batch_takes_one_request_per_drive_and_survives_what_single_reads_do() {
    let (bench, mut written) = (Bench::new().await, Vec::new());
    let layout = StripeLayout::new(GEOMETRY, bench.at.chunk_bytes).unwrap();
    for n in 2..6 {
        let stripe = StripeId::new(bench.at.stripe.pg(), ShardId(0), LifetimeClass::Job, n);
        let data: Bytes = (0..layout.data_bytes()).map(|at| (u64::from(at) % 251 + n) as u8).collect();
        bench.stripes.write(stripe, layout, data.clone()).await.unwrap();
        written.push((StripeRef { stripe, ..bench.at }, data));
    }
    let requests = async || {
        // A reader without latencies does not hedge.
        let ranges = written.iter().map(|(at, data)| (*at, data.len() as u32));
        let stripes = Stripes::new(bench.stripes.cluster.clone()).in_batches(ranges);
        for (at, data) in &written {
            let read = stripes.read(*at, data.len() as u32, &mut RetryBudget::once(Duration::from_secs(20))).await;
            assert!(read.is_ok_and(|pieces| pieces.concat() == *data));
        }
        bench.drives.reads.swap(0, Relaxed)
    };
    assert_eq!(requests().await, 16, "hosts of the previous release get no batch");
    bench.stripes.cluster.learn_level(Level::FIVE);
    assert_eq!(requests().await, 4);
    for fault in FAULTS {
        bench.break_drives(&[(0, fault), (2, fault)]);
        requests().await;
    }
    bench.break_drives(&[]);
    bench.drives.chunks.lock().unwrap().remove(&(bench.group[1], written[1].0.stripe, 1));
    // The missing chunk is requested again, and then rebuilt from the batches and one parity chunk.
    assert_eq!(requests().await, 4 + 2);
}
