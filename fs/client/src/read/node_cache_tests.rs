use std::time::{Duration, Instant};

use forebay_cache::LEAST_BYTES;
use forebay_types::{PgId, ShardId};

use super::*;

fn stripe(class: LifetimeClass, number: u64) -> StripeId {
    StripeId::new(PgId(1), ShardId(1), class, number)
}

fn bytes(len: usize) -> Bytes {
    (0..len).map(|n| (n / 3) as u8).collect()
}

fn cache() -> (ReadCache, File) {
    let file = tempfile::tempfile().unwrap();
    file.set_len(LEAST_BYTES).unwrap();
    let same = file.try_clone().unwrap();
    (ReadCache::start(file, LEAST_BYTES).unwrap(), same)
}

/// Offers data and waits until it is cached.
fn keep(cache: &ReadCache, stripe: StripeId, start: u32, bytes: &Bytes) {
    let used = cache.usage().used_bytes + bytes.len() as u64;
    cache.offer(stripe, start, bytes);
    let until = Instant::now() + Duration::from_secs(30);
    while cache.usage().used_bytes < used {
        assert!(Instant::now() < until, "{:?} after {} bytes were offered", cache.usage(), bytes.len());
        std::thread::yield_now();
    }
}

#[tokio::test]
async fn any_range_of_offered_data_can_be_read() {
    let (cache, _file) = cache();
    let (of, all) = (stripe(LifetimeClass::Dataset, 1), bytes(3_000_001));
    assert_eq!(cache.read(of, 0..10).await, None);
    keep(&cache, of, 1000, &all);
    for range in
        [1000..1001, 1000..3_001_001, 70_000..70_001, 65_536..131_072, 1_049_575..1_049_577, 3_001_000..3_001_001]
    {
        let expected = all.slice(range.start as usize - 1000..range.end as usize - 1000);
        assert_eq!(cache.read(of, range.clone()).await, Some(expected), "{range:?}");
    }
    assert_eq!(cache.read(of, 999..1001).await, None);
    // Job scratch is not cached.
    let scratch = stripe(LifetimeClass::Job, 2);
    cache.offer(scratch, 0, &all);
    keep(&cache, stripe(LifetimeClass::LongLived, 3), 0, &bytes(1));
    assert_eq!(cache.read(scratch, 0..1).await, None);
}

#[test]
fn hit_does_not_take_the_lock_of_the_index() {
    let cache = Arc::new(cache().0);
    let (of, all) = (stripe(LifetimeClass::Dataset, 1), bytes(1000));
    keep(&cache, of, 0, &all);
    let (_held, reader, (done, result)) = (cache.shared.index(), cache.clone(), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _ = done.send(runtime.block_on(reader.read(of, 0..1000)));
    });
    assert_eq!(result.recv_timeout(Duration::from_secs(20)).expect("the read has waited for the lock"), Some(all));
}

#[tokio::test]
async fn corrupt_data_is_dropped_and_io_error_disables_cache() {
    let (cache, file) = cache();
    let (of, all) = (stripe(LifetimeClass::Dataset, 1), bytes(200_000));
    keep(&cache, of, 0, &all);
    file.write_all_at(&[0xff; 3], 100_000).unwrap();
    assert_eq!(cache.read(of, 0..10).await, Some(all.slice(0..10)), "another checksum's bytes");
    assert_eq!(cache.read(of, 99_000..99_010).await, None);
    assert_eq!(cache.usage().used_bytes, 0);
    keep(&cache, of, 0, &all);
    assert_eq!(cache.read(of, 99_000..99_010).await, Some(all.slice(99_000..99_010)));
    file.set_len(0).unwrap();
    assert_eq!(cache.read(of, 0..10).await, None);
    cache.offer(of, 0, &all);
    assert_eq!(cache.read(of, 0..10).await, None);
}
