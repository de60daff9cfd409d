use super::*;

#[test]
fn a_call_waits_for_the_healer() {
    let node = Node {
        mount: "/mount".into(),
        id: "node".into(),
        busy: Mutex::default(),
        released: Condvar::new(),
        dead_volumes: 0.into(),
    };
    let target = Path::new("/target");
    let healer = node.claim_within(target, Duration::ZERO).ok().unwrap();
    std::thread::scope(|scope| {
        let call = scope.spawn(|| node.claim(target).is_ok());
        assert!(node.claim_within(target, Duration::from_millis(200)).is_err());
        drop(healer);
        assert!(call.join().unwrap());
    });
}
