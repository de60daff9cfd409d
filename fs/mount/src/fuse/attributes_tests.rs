use super::only_clears_setid;

#[test]
fn only_clearing_set_id_bits_is_accepted() {
    assert!(only_clears_setid(0o4755, 0o755));
    assert!(only_clears_setid(0o6775, 0o775));
    assert!(only_clears_setid(0o6775, 0o2775));
    assert!(!only_clears_setid(0o755, 0o755));
    assert!(!only_clears_setid(0o755, 0o4755));
    assert!(!only_clears_setid(0o4755, 0o2755));
    assert!(!only_clears_setid(0o4755, 0o777));
}
