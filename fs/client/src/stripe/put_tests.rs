use forebay_cache::{Run, build_stripe_pieces};
use forebay_types::{LifetimeClass, PgId, ShardId, StripeRef};

use super::*;
use crate::cluster::RetryBudget;
use crate::stripe::tests::{Bench, Fault, GEOMETRY};

/// Four stripes of different sizes in the bench's group, each from two buffers, and their data with its padding.
fn batch(bench: &Bench) -> (Vec<NewStripe>, Vec<Bytes>) {
    let stripe = |n: usize| {
        let id = StripeId::new(bench.at.stripe.pg(), ShardId(0), LifetimeClass::Job, 10 + n as u64);
        let pieces = vec![bench.data.slice(n..5000), bench.data.slice(..10_000 * n + 1)];
        let mut data = pieces.concat();
        let (built, _) = build_stripe_pieces(id, GEOMETRY, &[vec![Run { file_offset: 0, pieces }]], None).unwrap();
        data.resize(built.layout.data_bytes() as usize, 0);
        (NewStripe { id, data: built, crcs: None }, Bytes::from(data))
    };
    (0..CHUNKS_PER_BATCH).map(stripe).unzip()
}

#[tokio::test]
async fn batch_reads_back_zero_padded_from_data_and_parity() {
    let bench = Bench::with_timeout(Duration::from_secs(60)).await;
    drop(BufferPool::global().copy_in(&vec![0xee; 1 << 20]));
    let (stripes, contents) = batch(&bench);
    let results = bench.stripes.write_batch(stripes.clone()).await;
    assert_eq!(results.len(), CHUNKS_PER_BATCH);
    for ((NewStripe { id, data: built, .. }, content), result) in stripes.iter().zip(contents).zip(results) {
        let (receipts, chunk_bytes) = (result.unwrap(), built.layout.chunk_bytes);
        assert_eq!(receipts.len(), GEOMETRY.width());
        assert!(receipts.iter().all(|receipt| (receipt.stripe, receipt.chunk_bytes) == (*id, chunk_bytes)));
        for faults in [&[][..], &[(0, Fault::Broken), (3, Fault::Broken)]] {
            bench.break_drives(faults);
            let at = StripeRef { stripe: *id, geometry: GEOMETRY, chunk_bytes, offset: 0 };
            let read =
                bench.stripes.read(at, content.len() as u32, &mut RetryBudget::new(Duration::from_secs(60))).await;
            assert!(read.is_ok_and(|pieces| pieces.concat() == content), "{id} with {faults:?}");
        }
    }
}

#[tokio::test]
async fn stripes_of_a_batch_fail_one_by_one() {
    let bench = Bench::with_timeout(Duration::from_secs(60)).await;
    bench.break_drives(&[(1, Fault::FullForLarge), (4, Fault::FullForLarge)]);
    let (stripes, _) = batch(&bench);
    let blocks: Vec<u32> = stripes.iter().map(|stripe| stripe.data.layout.chunk_bytes / 4096).collect();
    assert_eq!(blocks, [1, 1, 2, 3]);
    let results = bench.stripes.write_batch(stripes).await;
    let is_full = |failure: &WriteFailure| failure.settled && failure.error.errno() == Errno::NoSpace;
    let found: Vec<_> = results.iter().map(|result| result.as_ref().map(Vec::len).map_err(is_full)).collect();
    assert_eq!(found, [Ok(6), Ok(6), Err(true), Err(true)]);
}

#[tokio::test]
async fn a_batch_with_a_quorum_does_not_wait_for_a_stalled_drive() {
    let bench = Bench::with_timeout(Duration::from_secs(60)).await;
    bench.break_drives(&[(2, Fault::Stalls)]);
    let results = bench.stripes.write_batch(batch(&bench).0).await;
    assert_eq!(results.into_iter().map(|result| result.unwrap().len()).collect::<Vec<_>>(), [5; CHUNKS_PER_BATCH]);
    // A call that timed out would have counted as a reply.
    let stalled = BTreeSet::from([bench.group[2]]);
    assert!(bench.stripes.stragglers().timeout(&stalled) < forebay_cache::Stragglers::default().timeout(&stalled));
}

#[tokio::test]
async fn batch_in_a_group_that_the_map_lacks_fails_stripe_by_stripe() {
    let bench = Bench::with_timeout(Duration::from_secs(60)).await;
    let newer = PgId(bench.at.stripe.pg().0 + 1000);
    let moved = |(n, stripe): (u64, NewStripe)| NewStripe {
        id: StripeId::new(newer, ShardId(0), LifetimeClass::Job, n),
        ..stripe
    };
    let results = bench.stripes.write_batch((10..).zip(batch(&bench).0).map(moved).collect()).await;
    assert_eq!(results.len(), CHUNKS_PER_BATCH);
    assert!(results.iter().all(|result| result.as_ref().is_err_and(|failure| failure.settled)));
}
