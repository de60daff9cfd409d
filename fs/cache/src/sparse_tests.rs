use super::*;

#[test]
fn a_search_is_skipped_only_while_the_table_is_empty() {
    let table = SparseMutex::<Vec<u8>>::default();
    assert!(!table.if_used(|_| true));
    table.lock().push(7);
    assert_eq!(table.if_used(Vec::pop), Some(7));
    assert!(!table.if_used(|_| true));
}

#[test]
fn a_locked_table_counts_as_used_before_anything_is_added() {
    let table = SparseMutex::<Vec<u8>>::default();
    let held = table.lock();
    assert!(table.is_used.load(SeqCst) && table.try_lock().is_none());
    drop(held);
    assert!(!table.is_used.load(SeqCst));
}
