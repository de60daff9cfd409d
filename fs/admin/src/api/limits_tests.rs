use super::*;

fn address(n: usize) -> IpAddr {
    IpAddr::from([127, 0, (n >> 8) as u8, n as u8])
}

#[test]
fn rate_is_counted_per_caller_and_per_minute() {
    let (limit, now) = (RateLimit::new(2), Instant::now());
    let admit = |name: &str, seconds| limit.admit(Caller::Token(name.into()), now + Duration::from_secs(seconds));
    assert_eq!([admit("a", 0), admit("a", 1), admit("b", 1)], [Ok(()); 3]);
    assert_eq!(admit("a", 45), Err(Duration::from_secs(15)));
    assert_eq!(admit("a", 60), Ok(()));
}

#[test]
fn many_addresses_use_bounded_memory_and_do_not_block_tokens() {
    let (limit, now) = (RateLimit::new(1), Instant::now());
    let admitted = (0..CALLERS + 50).filter(|n| limit.admit(Caller::Address(address(*n)), now).is_ok()).count();
    assert_eq!((admitted, limit.windows.lock().unwrap().len()), (CALLERS + 1, CALLERS + 1));
    assert_eq!(limit.admit(Caller::Token("a".into()), now), Ok(()));
}

#[test]
fn one_waiter_leaves_places_to_others() {
    let waiters = Waiters::default();
    let mut held: Vec<_> = std::iter::from_fn(|| waiters.admit("alice")).collect();
    assert_eq!(held.len(), COMMANDS);
    assert!(waiters.admit("bob").is_some());
    held.pop();
    assert!(waiters.admit("alice").is_some());
}
