use super::*;

#[test]
fn oldest_key_is_evicted_when_full() {
    let mut recent_map = RecentMap::new(3);
    for key in [1, 1, 2, 3] {
        recent_map.note(key, key * 10);
    }
    assert!(recent_map.note(3, 31) && recent_map.get(1) == Some(&10) && recent_map.get(3) == Some(&31));
    assert!(!recent_map.note(4, 40) && recent_map.get(1).is_none() && recent_map.get(2) == Some(&20));
    recent_map.forget(4);
    assert!(!recent_map.note(4, 41), "the key was removed");
    for key in 0..100 {
        recent_map.note(key, 0);
        recent_map.forget(key);
    }
    assert!(recent_map.items.len() <= 3 && recent_map.order.len() == 3);
}
