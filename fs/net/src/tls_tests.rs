use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::frame::{HEADER_BYTES, Header, Kind, Service};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::*;
use crate::lib_tests::{dial, write_all};
use crate::{ClearChunks, Connector, PeerInfo, Server};

const LONG: Duration = Duration::from_secs(60);

fn key() -> ClusterKey {
    ClusterKey::from_bytes([7; 32])
}

/// Replies with the caller's identity and payload. It knows one credential.
struct Echo {
    known: PublicKey,
    verdict: Result<u32, Rejection>,
    clear: watch::Receiver<ClearChunks>,
}

#[async_trait::async_trait]
impl Handler for Echo {
    async fn handle(&self, peer: &PeerInfo, _: Service, _: Bytes, payload: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        (format!("{:?} {:?}", peer.role, peer.credential).into(), payload)
    }

    async fn find_credential(&self, key: PublicKey) -> Result<u32, Rejection> {
        if key == self.known { self.verdict } else { Err(Rejection::Unknown) }
    }

    fn clear_chunks(&self) -> watch::Receiver<ClearChunks> {
        self.clear.clone()
    }
}

fn trust(is_trusted: bool) -> ClearChunks {
    ClearChunks { over_tcp: is_trusted, over_rdma: is_trusted }
}

async fn serve(key: ClusterKey, known: &ClusterKey, verdict: Result<u32, Rejection>) -> Server {
    let echo = Arc::new(Echo { known: known.public_key(), verdict, clear: watch::channel(trust(false)).1 });
    Server::bind("127.0.0.1:0".parse().unwrap(), key, "host", echo).await.unwrap()
}

/// A host that knows `known`, and whose trust in the network the test changes.
async fn serve_trusting(known: &ClusterKey) -> (Server, String, watch::Sender<ClearChunks>) {
    let (trusted, clear) = watch::channel(trust(true));
    let echo = Arc::new(Echo { known: known.public_key(), verdict: Ok(1), clear });
    let server = Server::bind("127.0.0.1:0".parse().unwrap(), key(), "host", echo).await.unwrap();
    let address = server.local_addr().to_string();
    (server, address, trusted)
}

async fn identity(server: &Server, key: &ClusterKey) -> Result<String, NetError> {
    let connection =
        Connector::new(key.clone(), Role::Host, "caller").connect(&server.local_addr().to_string()).await?;
    let answer = connection.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await?;
    Ok(String::from_utf8(answer.body.to_vec()).unwrap())
}

#[tokio::test]
async fn a_credential_is_never_a_host() {
    let credential = key().new_credential("node").unwrap();
    let server = serve(key(), &credential, Ok(5)).await;
    assert_eq!(identity(&server, &credential).await.unwrap(), "Client Some(5)");
    assert_eq!(identity(&server, &key()).await.unwrap(), "Host None");
}

#[tokio::test]
async fn each_wrong_key_gets_its_own_error() {
    let (credential, other_cluster) = (key().new_credential("node").unwrap(), ClusterKey::from_bytes([8; 32]));
    let server = serve(key(), &credential, Err(Rejection::Revoked)).await;
    for (caller, expected) in [
        (credential.clone(), AuthFailure::Revoked),
        (key().new_credential("unknown").unwrap(), AuthFailure::UnknownCredential),
        (other_cluster.new_credential("node").unwrap(), AuthFailure::UnknownHost),
        (other_cluster, AuthFailure::Refused),
    ] {
        let error = identity(&server, &caller).await.unwrap_err();
        assert!(matches!(error, NetError::Auth { failure, .. } if failure == expected), "{error}");
    }
    let waiting = serve(key(), &credential, Err(Rejection::NotReady)).await;
    assert!(identity(&waiting, &credential).await.unwrap_err().is_transient());
}

#[tokio::test]
async fn tls_is_accepted_in_the_previous_version_and_refused_in_an_older_one() {
    let server = serve(key(), &key(), Ok(1)).await;
    let (address, oldest) = (server.local_addr().to_string(), compat::OLDEST_VERSION);
    let dial =
        async |version| dial(&address, &key(), Purpose::General, version).await.map(|connected| connected.version);
    assert_eq!(dial(oldest).await, Ok(oldest));
    assert!(matches!(dial(oldest - 1).await, Err(NetError::Version { theirs: VERSION, .. })));
}

/// Passes one connection on, and records both directions.
async fn relay(listener: TcpListener, to: std::net::SocketAddr, seen: Arc<Mutex<Vec<u8>>>) {
    let (near, far) =
        (listener.accept().await.unwrap().0.into_split(), TcpStream::connect(to).await.unwrap().into_split());
    let pass = async |mut from: tokio::net::tcp::OwnedReadHalf, mut to: tokio::net::tcp::OwnedWriteHalf| {
        let mut buffer = vec![0; 5000];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            seen.lock().unwrap().extend(&buffer[..len]);
            to.write_all(&buffer[..len]).await.unwrap();
        }
    };
    tokio::join!(pass(near.0, far.1), pass(far.0, near.1));
}

#[tokio::test]
async fn payloads_of_every_size_pass_a_relay_that_sees_none_of_them() {
    pass_a_relay(Purpose::General).await;
    pass_a_relay(Purpose::Chunks).await;
}

async fn pass_a_relay(purpose: Purpose) {
    const MARKER: &[u8] = b"plain marker ";
    let credential = key().new_credential("node").unwrap();
    let (server, seen) = (serve(key(), &credential, Ok(1)).await, Arc::new(Mutex::default()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let calls = async {
        let connection = Arc::new(
            Connector::new(credential, Role::Client, "plain marker ").connect_for(purpose, &address).await.unwrap(),
        );
        let mut calls = JoinSet::new();
        // Together they are more than the sockets hold, so writes stop in the middle of records.
        for len in [0, 1, 4096, 16_384, 16_385, 131_073].into_iter().chain([1 << 20; 12]) {
            let (connection, payload) =
                (connection.clone(), Bytes::from_iter(MARKER.iter().copied().cycle().take(len)));
            calls.spawn(async move {
                assert!(
                    connection.call(Service::Chunk, MARKER.into(), payload.clone(), LONG).await.unwrap().payload
                        == payload
                );
            });
        }
        calls.join_all().await;
    };
    tokio::select! {
        () = calls => {}
        () = relay(listener, server.local_addr(), seen.clone()) => panic!("the connection has ended"),
    }
    let seen = seen.lock().unwrap();
    assert!(seen.len() > 24 << 20 && !seen.windows(MARKER.len()).any(|window| window == MARKER));
}

/// Whether a relay sees the caller's name, and a request's body and payload, on a connection to `server`.
async fn seen_of(server: &Server, key: &ClusterKey, purpose: Purpose, service: Service) -> [bool; 3] {
    const WORDS: [&str; 3] = ["name of the caller", "body of the request", "payload of the request"];
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::default()));
    let address = listener.local_addr().unwrap().to_string();
    let call = async {
        let connector = Connector::new(key.clone(), Role::Client, WORDS[0]);
        let connection = connector.connect_for(purpose, &address).await.unwrap();
        assert_eq!(connection.call(service, WORDS[1].into(), WORDS[2].into(), LONG).await.unwrap().payload, WORDS[2]);
    };
    tokio::select! {
        () = call => {}
        () = relay(listener, server.local_addr(), seen.clone()) => panic!("the connection has ended"),
    }
    let seen = seen.lock().unwrap();
    WORDS.map(|word| seen.windows(word.len()).any(|window| window == word.as_bytes()))
}

#[tokio::test]
async fn only_chunks_on_a_trusted_network_are_clear() {
    let credential = key().new_credential("node").unwrap();
    let (server, _, trusted) = serve_trusting(&credential).await;
    for is_trusted in [true, false] {
        trusted.send_replace(trust(is_trusted));
        for key in [&key(), &credential] {
            assert_eq!(seen_of(&server, key, Purpose::Chunks, Service::Chunk).await, [false, is_trusted, is_trusted]);
            assert_eq!(seen_of(&server, key, Purpose::General, Service::Meta).await, [false; 3]);
        }
    }
}

fn empty_frame(service: Service, kind: Kind, version: u16) -> [u8; HEADER_BYTES] {
    Header { service, kind, request_id: 1, body_bytes: 0, payload_bytes: 0, deadline_ms: 9 }.encode(version, b"")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_large_payloads_cross_a_clear_connection_intact() {
    let (_server, address, _trusted) = serve_trusting(&key()).await;
    let connection = Connector::new(key(), Role::Host, "caller").connect_for(Purpose::Chunks, &address).await.unwrap();
    let echo = async |n: usize| {
        let payload: Bytes = (0..n << 15).map(|at| (at % 251 + n) as u8).collect();
        assert!(connection.call(Service::Chunk, Vec::new(), payload.clone(), LONG).await.unwrap().payload == payload);
    };
    futures::future::join_all((0..=32).rev().map(echo)).await;
}

#[tokio::test]
async fn neither_end_lets_a_clear_connection_carry_another_service() {
    let (_server, address, _trusted) = serve_trusting(&key()).await;
    let connector = Connector::new(key(), Role::Host, "caller");
    let connection = connector.connect_for(Purpose::Chunks, &address).await.unwrap();
    for service in Service::ALL.into_iter().filter(|service| *service != Service::Chunk) {
        let error = connection.call(service, Vec::new(), Bytes::new(), LONG).await.unwrap_err();
        assert!(matches!(error, NetError::Frame { .. }) && !connection.tell(service, Vec::new()), "{error}");

        let Connected { halves: (mut from, to), is_clear, .. } =
            dial(&address, &key(), Purpose::Chunks, VERSION).await.unwrap();
        write_all(&to, &empty_frame(service, Kind::Request, VERSION)).await;
        let mut told = Vec::new();
        let _ = tokio::time::timeout(LONG, from.read_to_end(&mut told)).await.expect("closed");
        assert!(is_clear && told.is_empty(), "{service:?}");
    }
}

#[tokio::test]
async fn a_change_of_trust_closes_only_the_connections_for_chunks_and_those_with_clear_links() {
    let (_server, address, trusted) = serve_trusting(&key()).await;
    let connector = Connector::new(key(), Role::Client, "caller");
    let (general, linked) = (connector.connect(&address).await.unwrap(), connector.connect(&address).await.unwrap());
    linked.request_offer(LONG).await.unwrap();
    for is_trusted in [true, false] {
        let chunks = connector.connect_for(Purpose::Chunks, &address).await.unwrap();
        assert_eq!(connector.is_plain_tcp(), is_trusted);
        trusted.send_replace(trust(!is_trusted));
        tokio::time::timeout(LONG, chunks.closed()).await.unwrap();
        tokio::time::timeout(LONG, linked.closed()).await.unwrap();
        if is_trusted {
            general.request_offer(LONG).await.unwrap();
        }
    }
    general.call(Service::Meta, Vec::new(), Bytes::new(), LONG).await.unwrap();
}

#[tokio::test]
async fn chunks_leave_tls_with_keys_of_their_own_connection() {
    let server = serve(key(), &key(), Ok(1)).await;
    let (address, mut replies) = (server.local_addr().to_string(), Vec::new());
    for _ in 0..2 {
        let (mut from, to) = dial(&address, &key(), Purpose::Chunks, VERSION).await.unwrap().halves;
        write_all(&to, &empty_frame(Service::Chunk, Kind::Request, VERSION)).await;
        let mut record = [0; 40];
        from.read_exact(&mut record).await.unwrap();
        assert!(from.plain_socket().is_some());
        replies.push(record[20..].to_vec());
    }
    assert_ne!(replies[0], replies[1]);
}

#[tokio::test]
async fn the_previous_release_gets_rdma_only_on_a_trusted_fabric() {
    let (_server, address, trusted) = serve_trusting(&key()).await;
    for is_trusted in [true, false] {
        trusted.send_replace(trust(is_trusted));
        let (from, to) = dial(&address, &key(), Purpose::General, 21).await.unwrap().halves;
        write_all(&to, &empty_frame(Service::Chunk, Kind::RdmaOffer, 21)).await;
        let mut from = from.into_frames(21);
        let pending = from.header().await.unwrap().unwrap();
        let offer = from.parts(&pending).await.unwrap().0;
        assert_eq!(
            String::from_utf8_lossy(&offer).contains("'forebay cluster auth enforce --rdma-plain'"),
            !is_trusted
        );
    }
}

#[tokio::test]
async fn a_credential_learns_the_next_host_key_and_forgets_the_retired_one() {
    let dir = tempfile::tempdir().unwrap();
    let (path, new) = (dir.path().join("node.key"), ClusterKey::from_bytes([8; 32]));
    key().new_credential("node").unwrap().save(&path).unwrap();
    let (credential, held) = (ClusterKey::load(&path).unwrap(), key());
    let server = serve(held.clone(), &credential, Ok(1)).await;
    for keys in [vec![[8; 32], [7; 32]], vec![[8; 32]]] {
        held.replace(keys);
        let connector = Connector::new(credential.clone(), Role::Client, "caller");
        let connection = connector.connect(&server.local_addr().to_string()).await.unwrap();
        connection.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await.unwrap();
        assert!(held.status().keys[0].connections > 0, "the connection uses the current key");
    }
    // Another thread saves the file.
    let saved = async {
        while ClusterKey::load(&path).unwrap().host_keys() != [new.public_key()] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, saved).await.unwrap();
    let impostor = serve(key(), &credential, Ok(1)).await;
    let error = identity(&impostor, &credential).await.unwrap_err();
    assert!(matches!(error, NetError::Auth { failure: AuthFailure::UnknownHost, .. }), "{error}");
}

#[tokio::test]
async fn a_credential_that_has_not_connected_again_still_counts_as_using_the_old_key() {
    let (credential, held) = (key().new_credential("node").unwrap(), key());
    let server = serve(held.clone(), &credential, Ok(1)).await;
    let connector = Connector::new(credential, Role::Client, "idle");
    let connection = connector.connect(&server.local_addr().to_string()).await.unwrap();
    connection.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await.unwrap();
    held.replace(vec![[8; 32], [7; 32]]);
    tokio::time::timeout(LONG, connection.closed()).await.unwrap();
    assert_eq!(held.status().keys[1].peers, ["idle"]);
}

#[tokio::test]
async fn a_credential_that_cannot_save_the_new_key_keeps_the_old_one_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gateway.key");
    key().new_credential("gateway").unwrap().save(&path).unwrap();
    let (credential, held) = (ClusterKey::load(&path).unwrap(), key());
    drop(dir);
    let server = serve(held.clone(), &credential, Ok(1)).await;
    held.replace(vec![[8; 32], [7; 32]]);
    let connector = Connector::new(credential.clone(), Role::Client, "gateway");
    let connection = connector.connect(&server.local_addr().to_string()).await.unwrap();
    connection.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await.unwrap();
    let keys = held.status().keys;
    assert_eq!((keys[0].connections, &keys[1].peers[..]), (0, &["gateway".to_owned()][..]));
    // A forced retirement does not stop the running program.
    held.replace(vec![[8; 32]]);
    identity(&server, &credential).await.unwrap();
}
