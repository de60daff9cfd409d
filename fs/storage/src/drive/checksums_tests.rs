use super::*;

#[test]
fn oldest_table_is_evicted_at_a_limit_that_grows_with_memory() {
    for (memory_bytes, most) in [(1 << 30, LEAST_TABLES), (4 << 30, 47_662)] {
        let mut cache =
            ChecksumCache { most: Some(tables_within(&Sizing::new(2, memory_bytes))), ..Default::default() };
        for sequence in 0..=most as u64 {
            cache.keep(sequence, vec![7, sequence as u32]);
            cache.keep(sequence, vec![7, sequence as u32]);
        }
        assert_eq!((cache.tables.len(), cache.order.len()), (most, most));
        assert_eq!([0, 1].map(|sequence| cache.find(sequence, &(1..2))), [None, Some(vec![1])]);
        assert_eq!(cache.find(1, &(1..3)), None);
    }
}
