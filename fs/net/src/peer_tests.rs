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
