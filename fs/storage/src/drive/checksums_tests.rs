use super::*;

#[test]
fn oldest_table_is_evicted_at_the_limit() {
    let mut cache = ChecksumCache::default();
    for sequence in 0..=TABLES_MAX as u64 {
        cache.keep(sequence, vec![7, sequence as u32]);
        cache.keep(sequence, vec![7, sequence as u32]);
    }
    assert_eq!((cache.tables.len(), cache.order.len()), (TABLES_MAX, TABLES_MAX));
    assert_eq!([0, 1].map(|sequence| cache.find(sequence, &(1..2))), [None, Some(vec![1])]);
    assert_eq!(cache.find(1, &(1..3)), None);
}
