use super::*;

#[test]
fn connections_are_limited_in_total_and_for_each_address() {
    let (connections, address) = (Connections::new(20, 4), |n| IpAddr::from([10, 0, 0, n]));
    let mut open: Vec<_> = (0..20).filter_map(|_| connections.admit(address(0))).collect();
    assert_eq!(open.len(), 4);
    open.extend((1..=20).filter_map(|n| connections.admit(address(n))));
    assert_eq!(open.len(), 20);
    drop(open);
    assert!(connections.open.lock().unwrap().is_empty());
}
