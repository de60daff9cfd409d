use super::*;

#[test]
fn oldest_key_is_evicted_when_full() {
    let mut latest = Latest::new(3);
    for key in [1, 1, 2, 3] {
        latest.note(key, key * 10);
    }
    assert!(latest.note(3, 31) && latest.get(1) == Some(&10) && latest.get(3) == Some(&31));
    assert!(!latest.note(4, 40) && latest.get(1).is_none() && latest.get(2) == Some(&20));
    latest.forget(4);
    assert!(!latest.note(4, 41), "it was forgotten");
    for key in 0..100 {
        latest.note(key, 0);
        latest.forget(key);
    }
    assert!(latest.things.len() <= 3 && latest.order.len() == 3);
}
