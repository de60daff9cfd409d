use super::*;

#[test]
fn a_reservation_ends_at_its_time() {
    assert_eq!((parse(b"4096 100", 99), parse(b"4096 100", 100), parse(b"4096", 0)), (Some(4096), None, None));
}

#[test]
fn an_allowance_ends_with_its_bytes_or_its_time() {
    let (mut state, ino) = (State::default(), InodeId(4096));
    assert!(state.draw(ino, UNMEASURED_BYTES) && !state.draw(ino, 1));
    state.allowance = Some((Instant::now(), 10));
    assert!(state.draw(ino, 6) && !state.draw(ino, 6));
    state.entitled.insert(ino);
    assert!(state.draw(ino, 600));
    state.allowance = Some((Instant::now() - MEASUREMENT_TTL, 10));
    assert!(!state.draw(ino, 1));
}
