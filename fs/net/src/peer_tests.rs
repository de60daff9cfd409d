use super::*;
use crate::handshake::Role;
use crate::key::ClusterKey;
use crate::lib_tests::{accept, listener};

fn key() -> ClusterKey {
    ClusterKey::from_bytes([1; 32])
}

fn peer(address: &str, lanes: usize) -> Peer {
    Connector::new(key(), Role::Client, "node1").peer(address, lanes)
}

fn failed(since: Instant) -> State {
    State::Failed { since, error: NetError::NotSent { peer: "p".into(), reason: "refused a moment ago".into() } }
}

#[tokio::test]
async fn calls_fail_during_backoff_and_then_reconnect() {
    let ((listener, address), key) = (listener().await, key());
    let peer = peer(&address, 1);
    *peer.shared.lanes[0].lock() = failed(Instant::now() + Duration::from_secs(3600));
    let error = peer.call(Service::Meta, Vec::new(), Bytes::new(), Duration::from_secs(60)).await.unwrap_err();
    assert!(error.to_string().contains("a moment ago"), "{error}");

    *peer.shared.lanes[0].lock() = failed(Instant::now() - BACKOFF);
    let (connection, _stream) = tokio::join!(peer.connection(0), accept(&listener, &key));
    assert!(connection.unwrap().is_open());
}

#[tokio::test]
async fn callers_share_one_connection_attempt() {
    let ((listener, address), key) = (listener().await, key());
    let peer = peer(&address, 1);
    let impatient = peer.call(Service::Meta, Vec::new(), Bytes::new(), Duration::from_millis(1));
    assert!(matches!(impatient.await, Err(NetError::NotSent { .. })));
    let (first, second, _stream) = tokio::join!(peer.connection(0), peer.connection(0), accept(&listener, &key));
    assert!(Arc::ptr_eq(&first.unwrap(), &second.unwrap()), "the attempt outlived its caller");
}

#[test]
fn chunks_use_their_own_lanes() {
    let peer = peer("host:1", 3);
    let lanes: Vec<usize> = (0..4).map(|_| peer.lane(Service::Chunk)).collect();
    assert_eq!(lanes, [1, 2, 1, 2]);
    assert_eq!((peer.lane(Service::Meta), peer.lane(Service::Cluster)), (0, 0));
    assert_eq!((peer.relay_lane(Service::Chunk), peer.relay_lane(Service::Meta)), (3, 0));
    let single = self::peer("host:1", 1);
    assert_eq!((single.lane(Service::Chunk), single.relay_lane(Service::Chunk)), (0, 0));
}

#[test]
fn addresses_of_rails_are_normalised_and_checked() {
    assert_eq!(crate::host_address("a+fd00::1+b:9").unwrap(), "a:7440+[fd00::1]:7440+b:9");
    for wrong in ["a+", "+a", "a+a:7440", "a+b+c+d+e+f+g+h+i"] {
        assert_eq!(crate::host_address(wrong), None, "{wrong}");
    }
    assert_eq!(peer("a:1+b:1", 4).shared.chunk_lanes, 4, "each rail has as many lanes");
}

#[tokio::test]
async fn a_lane_leaves_a_rail_that_accepts_connections_and_then_breaks_them() {
    let ((broken, first), (working, second), key) = (listener().await, listener().await, key());
    let peer = peer(&format!("{first}+{second}"), 1);
    let breaking = async {
        loop {
            drop(broken.accept().await);
        }
    };
    let connecting = async {
        peer.connection(0).await.unwrap_err();
        *peer.shared.lanes[0].lock() = State::Idle;
        tokio::join!(peer.connection(0), accept(&working, &key)).0.unwrap();
    };
    tokio::select! {
        () = breaking => {}
        () = connecting => {}
    }
}
