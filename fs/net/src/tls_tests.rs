use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::frame::Service;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;
use crate::{Connector, PeerInfo, Server};

const LONG: Duration = Duration::from_secs(60);

fn key() -> ClusterKey {
    ClusterKey::from_bytes([7; 32])
}

/// Replies with the caller's identity and payload. It knows one credential.
struct Echo {
    known: PublicKey,
    verdict: Result<u32, Rejection>,
    requires_tls: bool,
}

#[async_trait::async_trait]
impl Handler for Echo {
    async fn handle(&self, peer: &PeerInfo, _: Service, _: Bytes, payload: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        (format!("{:?} {:?} {}", peer.role, peer.credential, peer.is_encrypted).into(), payload)
    }

    async fn find_credential(&self, key: PublicKey) -> Result<u32, Rejection> {
        if key == self.known { self.verdict } else { Err(Rejection::Unknown) }
    }

    fn requires_tls(&self) -> bool {
        self.requires_tls
    }
}

async fn serve(key: ClusterKey, known: &ClusterKey, verdict: Result<u32, Rejection>, requires_tls: bool) -> Server {
    let echo = Arc::new(Echo { known: known.public_key(), verdict, requires_tls });
    Server::bind("127.0.0.1:0".parse().unwrap(), key, "host", echo).await.unwrap()
}

async fn identity(server: &Server, key: &ClusterKey) -> Result<String, NetError> {
    let connection =
        Connector::new(key.clone(), Role::Host, "caller").connect(&server.local_addr().to_string()).await?;
    let answer = connection.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await?;
    Ok(String::from_utf8(answer.body.to_vec()).unwrap())
}

#[tokio::test]
async fn a_credential_is_never_a_host_and_the_cluster_key_uses_tls_when_it_must() {
    let credential = key().new_credential("node").unwrap();
    for requires_tls in [false, true] {
        let server = serve(key(), &credential, Ok(5), requires_tls).await;
        assert_eq!(identity(&server, &credential).await.unwrap(), "Client Some(5) true");
        assert_eq!(identity(&server, &key()).await.unwrap(), format!("Host None {requires_tls}"));
    }
}

#[tokio::test]
async fn each_wrong_key_gets_its_own_error() {
    let (credential, other_cluster) = (key().new_credential("node").unwrap(), ClusterKey::from_bytes([8; 32]));
    let server = serve(key(), &credential, Err(Rejection::Revoked), true).await;
    for (caller, expected) in [
        (credential.clone(), AuthFailure::Revoked),
        (key().new_credential("unknown").unwrap(), AuthFailure::UnknownCredential),
        (other_cluster.new_credential("node").unwrap(), AuthFailure::UnknownHost),
        (other_cluster, AuthFailure::Refused),
    ] {
        let error = identity(&server, &caller).await.unwrap_err();
        assert!(matches!(error, NetError::Auth { failure, .. } if failure == expected), "{error}");
    }
    let waiting = serve(key(), &credential, Err(Rejection::NotReady), true).await;
    assert!(identity(&waiting, &credential).await.unwrap_err().is_transient());
}

#[tokio::test]
async fn a_host_that_requires_tls_says_so_only_to_clients_that_it_supports() {
    let server = serve(key(), &key(), Ok(1), true).await;
    let oldest = compat::OLDEST_VERSION;
    for (offered, answered) in [(oldest - 1, VERSION), (oldest, handshake::TLS_REQUIRED)] {
        let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
        stream.write_all(&[&handshake::prefix(offered)[..], &[9; 32]].concat()).await.unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).await.unwrap();
        assert_eq!(reply, handshake::prefix(answered));
    }
}

#[tokio::test]
async fn tls_is_accepted_in_the_previous_version_and_refused_in_an_older_one() {
    let server = serve(key(), &key(), Ok(1), true).await;
    let (us, oldest) = (Endpoint { role: Role::Client, name: "old".into() }, compat::OLDEST_VERSION);
    let dial = async |version| {
        let stream = crate::socket::TcpStream::connect(server.local_addr().to_string().as_str()).await.unwrap();
        connect(stream, &key(), &us, "host", version).await.map(|connected| connected.version)
    };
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
    const MARKER: &[u8] = b"plain marker ";
    let credential = key().new_credential("node").unwrap();
    let (server, seen) = (serve(key(), &credential, Ok(1), false).await, Arc::new(Mutex::default()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let calls = async {
        let connection =
            Arc::new(Connector::new(credential, Role::Client, "plain marker ").connect(&address).await.unwrap());
        let mut calls = JoinSet::new();
        // Together they are more than the sockets hold, so writes stop in the middle of records.
        for len in [0, 1, 4096, 16_384, 16_385, 131_073].into_iter().chain([1 << 20; 24]) {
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
    assert!(seen.len() > 48 << 20 && !seen.windows(MARKER.len()).any(|window| window == MARKER));
}

#[tokio::test]
async fn a_credential_learns_the_next_host_key_and_forgets_the_retired_one() {
    let dir = tempfile::tempdir().unwrap();
    let (path, new) = (dir.path().join("node.key"), ClusterKey::from_bytes([8; 32]));
    key().new_credential("node").unwrap().save(&path).unwrap();
    let (credential, held) = (ClusterKey::load(&path).unwrap(), key());
    let server = serve(held.clone(), &credential, Ok(1), true).await;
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
    let impostor = serve(key(), &credential, Ok(1), true).await;
    let error = identity(&impostor, &credential).await.unwrap_err();
    assert!(matches!(error, NetError::Auth { failure: AuthFailure::UnknownHost, .. }), "{error}");
}

#[tokio::test]
async fn a_credential_that_has_not_connected_again_still_counts_as_using_the_old_key() {
    let (credential, held) = (key().new_credential("node").unwrap(), key());
    let server = serve(held.clone(), &credential, Ok(1), true).await;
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
    let server = serve(held.clone(), &credential, Ok(1), true).await;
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
