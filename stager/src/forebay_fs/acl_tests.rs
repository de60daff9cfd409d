use super::*;

#[test]
fn a_wider_mask_gives_earlier_entries_nothing() {
    let mut acl = Acl::of_mode(0o640);
    acl.0.extend([((USER, 7), 7), ((MASK, NO_ID), 4)]);
    acl.set(true, 9, 6);
    let bits: Vec<u16> = Acl::decode(&acl.encode()).0.into_values().collect();
    assert_eq!(bits, [6, 4, 4, 6, 6, 0]);
    acl.set(true, 9, 0);
    assert_eq!(acl.0.into_values().collect::<Vec<_>>(), [6, 4, 4, 4, 0]);
}
