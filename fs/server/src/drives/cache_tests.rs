use forebay_types::{DriveId, StripeId};
use futures::FutureExt;

use super::*;

fn range(sequence: u64) -> RecordRange {
    RecordRange { drive: Uuid([1; 16]), chunk: (forebay_types::StripeId(1), 0), sequence, first_block: 0, blocks: 1 }
}

fn block() -> Blocks {
    let data = BufferPool::global().copy_in(&[7; limits::BLOCK_BYTES]);
    (crc::block_crcs(&data), data)
}

async fn vacancy(cache: &ChunkCache, sequence: u64) -> Vacancy {
    let Lookup::Miss(Some(vacancy)) = cache.find(range(sequence)).await else { panic!("{sequence} is taken") };
    vacancy
}

#[test]
fn a_range_is_shared_once_a_second_client_asks() {
    let readers = Readers::default();
    let get = GetChunk { drive: DriveId(1), stripe: StripeId(1), index: 0, first_block: 0, blocks: 1 };
    assert_eq!(["a", "a", "b", "a"].map(|client| readers.note(&get, client)), [false, false, true, true]);
    assert!(!readers.note(&GetChunk { first_block: 1, ..get }, "b"));
}

#[tokio::test]
async fn reads_are_joined_and_kept_outside_the_pool_within_the_limit() {
    let cache = ChunkCache::new(2 * range(0).memory_bytes());
    let (first, mut joined) = (vacancy(&cache, 0).await, cache.find(range(0)).boxed());
    assert!((&mut joined).now_or_never().is_none());
    first.fill(&block());
    let Lookup::Hit(blocks) = joined.await else { panic!("the read was not joined") };
    assert!(blocks == block() && !BufferPool::global().contains(&blocks.1));
    for sequence in [1, 2] {
        vacancy(&cache, sequence).await.fill(&block());
    }
    assert!(matches!(cache.find(range(1)).await, Lookup::Hit(_)));
    vacancy(&cache, 0).await;
}

#[tokio::test]
async fn a_corrupt_or_hung_read_leaves_the_others_to_read_for_themselves() {
    let cache = ChunkCache::new(1 << 20);
    let (first, mut joined) = (vacancy(&cache, 0).await, cache.find(range(0)).boxed());
    assert!((&mut joined).now_or_never().is_none());
    first.fill(&(vec![0], block().1));
    assert!(matches!(joined.now_or_never(), Some(Lookup::Miss(None))));
    let _hung = vacancy(&cache, 0).await;
    assert!(matches!(cache.find(range(0)).await, Lookup::Miss(None)));
}
