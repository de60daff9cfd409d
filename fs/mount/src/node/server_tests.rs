use super::*;
use forebay_control::node::NodeRequest;

#[test]
fn requests_are_parsed_or_refused_with_a_reason() {
    let call = parse_request(br#"{"version":1,"request":"status"}"#).unwrap();
    assert_eq!(call.request, NodeRequest::Status);
    let unmount = parse_request(br#"{"version":1,"request":{"unmount":{"force":true}}}"#).unwrap();
    assert_eq!(unmount.request, NodeRequest::Unmount { force: true });
    let newer = parse_request(br#"{"version":9,"request":{"dance":{}},"more":1}"#).unwrap_err();
    assert!(newer.contains("version 9") && newer.contains("client 1"), "{newer}");
    for wrong in [&b""[..], b"status\n", br#"{"version":1}"#, br#"{"version":1,"request":"dance"}"#] {
        assert!(parse_request(wrong).unwrap_err().contains("not one JSON object"));
    }
}

#[test]
fn only_a_stale_socket_is_taken_over() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("run/node.sock");
    let first = Listener::bind(&path).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(matches!(Listener::bind_now(&path), Err(MountError::SocketTaken { .. })));
    drop(first);
    assert!(!path.exists());
    // A listener that died left its file behind.
    drop(StdListener::bind(&path).unwrap());
    assert!(path.exists());
    Listener::bind(&path).unwrap();
}

/// A mount right after an `umount` can find the old daemon still writing back.
#[test]
fn bind_waits_for_exiting_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.sock");
    let first = Listener::bind(&path).unwrap();
    let waiting = {
        let path = path.clone();
        std::thread::spawn(move || Listener::bind(&path).map(drop))
    };
    // Its connection shows that it has tried at least once.
    first.socket.set_nonblocking(false).unwrap();
    first.socket.accept().unwrap();
    drop(first);
    waiting.join().unwrap().unwrap();
}
