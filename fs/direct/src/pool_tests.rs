use forebay_types::limits::BLOCK_BYTES;

use super::*;

const MIB: usize = 1 << 20;

#[test]
fn a_buffer_is_aligned_and_returns_with_its_last_slice() {
    let pool = BufferPool::new(MIB);
    let data = pool.copy_in(&[7; 5000]);
    let address = data.as_ptr();
    assert!(pool.contains(&data) && address.addr().is_multiple_of(BLOCK_BYTES));
    let part = data.slice(10..20);
    drop(data);
    assert_eq!(pool.stats().used_bytes, 2 * BLOCK_BYTES as u64);
    assert_ne!(pool.copy_in(b"other").as_ptr(), address);
    drop(part);
    assert_eq!(pool.stats().used_bytes, 0);
    assert_eq!(pool.copy_in(&[8; 6000]).as_ptr(), address, "the range is used again");
}

#[test]
fn a_reused_buffer_shows_none_of_its_old_contents() {
    let pool = BufferPool::new(BLOCK_BYTES);
    drop(pool.copy_in(&[0xee; BLOCK_BYTES]));
    let mut buffer = pool.take(BLOCK_BYTES);
    assert!(buffer.as_ref().is_empty());
    buffer.extend_from_slice(b"ab");
    buffer.unfilled()[0] = b'c';
    buffer.advance(1);
    let data = buffer.freeze();
    assert!(pool.contains(&data));
    assert_eq!(data, &b"abc"[..]);
}

#[test]
fn a_full_pool_falls_back_to_the_heap_and_counts_it() {
    for bytes in [0, 2 * BLOCK_BYTES] {
        let pool = BufferPool::new(bytes);
        let data = pool.copy_in(&[3; 3 * BLOCK_BYTES]);
        assert!(!pool.contains(&data) && data.as_ptr().addr().is_multiple_of(BLOCK_BYTES));
        assert_eq!(data, vec![3; 3 * BLOCK_BYTES]);
        assert_eq!(
            pool.stats(),
            PoolStats {
                capacity_bytes: bytes as u64,
                used_bytes: 0,
                heap_fallbacks: 1,
                copied_bytes: data.len() as u64
            }
        );
    }
}

#[test]
fn data_that_is_copied_out_holds_no_buffer() {
    let pool = BufferPool::new(MIB);
    let kept = pool.copy_out(pool.copy_in(b"kept"));
    assert_eq!((&kept[..], pool.stats().used_bytes), (&b"kept"[..], 0));
    assert_eq!(pool.copy_out(kept.clone()).as_ptr(), kept.as_ptr(), "heap data is not copied again");
}

#[test]
fn buffers_never_overlap_and_free_ranges_merge() {
    let pool = BufferPool::new(MIB);
    let (mut held, mut seed) = (Vec::<(u8, Bytes)>::new(), 1_usize);
    for round in 0..2000_usize {
        seed = (seed * 1_103_515_245 + 12_345) % (1 << 31);
        if held.len() > 24 {
            let (mark, data) = held.swap_remove((seed >> 8) % held.len());
            assert_eq!(data, vec![mark; data.len()]);
        }
        held.push((round as u8, pool.copy_in(&vec![round as u8; (seed >> 4) % 60_000])));
    }
    drop(held);
    assert!(pool.contains(&pool.copy_in(&vec![0; MIB])), "all of it is one range again");
}

#[test]
fn trimming_spares_buffers_in_use_and_pinned_memory() {
    let pool = BufferPool::new(64 * MIB);
    let (low, in_use, high) = (pool.take(40 * MIB), pool.copy_in(&[9; BLOCK_BYTES]), pool.take(10 * MIB));
    drop((low, high));
    let (ended, running) = (pool.keep(), pool.keep());
    assert_eq!(pool.trim(), 0);
    drop(ended);
    // 32 to 40 MiB, and 42 to 52 MiB.
    assert_eq!(pool.trim(), 18 * MIB);
    drop(running);
    assert_eq!(in_use, vec![9; BLOCK_BYTES]);
    drop(in_use);
    let mut all = pool.take(64 * MIB);
    assert!(pool.contains(all.unfilled()), "trimmed ranges are free again");
    drop(all);
    assert_eq!(pool.pin(60 * MIB).1, 60 * MIB);
    assert_eq!(pool.trim(), 4 * MIB);
    assert_eq!(pool.trim(), 0);
}

#[test]
fn few_buffers_take_the_shared_lock_even_if_another_thread_frees_them() {
    let pool = BufferPool::new(512 * MIB);
    let (to_free, taken) = std::sync::mpsc::sync_channel::<PoolBuffer>(32);
    std::thread::scope(|scope| {
        scope.spawn(move || taken.into_iter().for_each(drop));
        for _ in 0..4 {
            let (pool, to_free) = (&pool, to_free.clone());
            let sizes = [4096, 8192, 4096, 256 << 10, 100 << 10].into_iter().cycle().take(5000);
            scope.spawn(move || sizes.for_each(|size| to_free.send(pool.take(size)).unwrap()));
        }
        drop(to_free);
    });
    assert!(pool.shared_allocations() < 20_000 / 20, "{}", pool.shared_allocations());
    assert_eq!(pool.stats().used_bytes, 0);
}
