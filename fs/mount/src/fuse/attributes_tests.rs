use super::takes_privilege_off;

#[test]
fn only_clearing_set_id_bits_is_accepted() {
    assert!(takes_privilege_off(0o4755, 0o755));
    assert!(takes_privilege_off(0o6775, 0o775));
    assert!(takes_privilege_off(0o6775, 0o2775));
    assert!(!takes_privilege_off(0o755, 0o755));
    assert!(!takes_privilege_off(0o755, 0o4755));
    assert!(!takes_privilege_off(0o4755, 0o2755));
    assert!(!takes_privilege_off(0o4755, 0o777));
}
