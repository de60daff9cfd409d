use super::*;
use crate::limits::GROUPS_MAX;

#[test]
fn outside_groups_cannot_turn_permission_checks_off() {
    for groups in [[4, 100, u32::MAX], [4, u32::MAX, 100], [u32::MAX, 4, u32::MAX]] {
        let cred = Cred::of_user(1000, 100, groups);
        assert_eq!(cred, Cred { uid: 1000, gid: 100, groups: vec![4] });
        assert!(!cred.is_checked_by_kernel());
        assert!(cred.checked_by_kernel().is_checked_by_kernel());
    }
    assert!(!Cred::of_user(1000, u32::MAX, [u32::MAX]).is_checked_by_kernel());
}

#[test]
fn dropped_groups_do_not_count_towards_the_limit() {
    let cred = Cred::of_user(1000, 0, [u32::MAX].into_iter().chain(0..100_000));
    assert!(cred.groups.into_iter().eq((1..).take(GROUPS_MAX)));
}
