//! Both ends of a connection against a scripted peer of release 0.4.0. The script has its own copy of that release's
//! constants and layouts, so a change to the real ones fails here.

use std::io::{ErrorKind, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::VERSION;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::frame::{HEADER_BYTES, Header, Kind, Service};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::handshake::{Connected, Purpose};
use crate::stream::{ReadHalf, WriteHalf};
use crate::{ClusterKey, Connector, Endpoint, Handler, NetError, PeerInfo, Role, Server, call_cluster, socket, tls};

type TlsStream = tokio_rustls::server::TlsStream<TcpStream>;

const LONG: Duration = Duration::from_secs(60);
const PREFIX: &[u8; 10] = b"forebay\n\x15\x00";
/// Role, name length and name.
const HOST: &[u8] = b"\x01\x03old";

fn key() -> ClusterKey {
    ClusterKey::from_bytes([7; 32])
}

fn connector() -> Connector {
    Connector::new(key(), Role::Client, "new")
}

/// A listener for [`accept`], and its address.
pub(crate) async fn listener() -> (socket::TcpListener, String) {
    let listener = socket::TcpListener::bind("127.0.0.1:0".parse::<std::net::SocketAddr>().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Does a host's handshake, and leaves the frames to the test.
pub(crate) async fn accept(listener: &socket::TcpListener, key: &ClusterKey) -> (ReadHalf, WriteHalf) {
    let us = Endpoint { role: Role::Host, name: "host1".into() };
    tls::accept(listener.accept().await.unwrap().0, key, &us, &TellsVersion).await.unwrap().halves
}

/// Does a client's handshake, and leaves the frames to the test.
pub(crate) async fn dial(
    address: &str,
    key: &ClusterKey,
    purpose: Purpose,
    version: u16,
) -> Result<Connected, NetError> {
    let us = Endpoint { role: Role::Client, name: "node1".into() };
    let stream = socket::TcpStream::connect(address).await.unwrap();
    let connected = tls::connect(stream, key, (&us, purpose), address, version).await;
    connected.map_err(|(tls::Failure::NoTls(error) | tls::Failure::Other(error))| error)
}

/// Writes bytes that need not be frames.
pub(crate) async fn write_all(to: &WriteHalf, mut bytes: &[u8]) {
    while !bytes.is_empty() || to.has_unsent() {
        to.writable().await.unwrap();
        match to.try_write(&[IoSlice::new(bytes)], std::iter::empty()) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
        }
    }
}

async fn read(stream: &mut (impl AsyncRead + Unpin), len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await.unwrap();
    bytes
}

async fn read_endpoint(stream: &mut TlsStream) -> Vec<u8> {
    let head = read(stream, 2).await;
    let name = read(stream, head[1].into()).await;
    [head, name].concat()
}

/// The release's accepting side. Returns `None` if it refuses the version.
async fn old_accept(listener: &TcpListener) -> Option<TlsStream> {
    let acceptor = TlsAcceptor::from(tls::keys::server_config(&key().private_key()).unwrap());
    let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
    let (prefix, theirs) = (read(&mut stream, 10).await, read_endpoint(&mut stream).await);
    let is_accepted = prefix == PREFIX;
    stream.write_all(PREFIX).await.unwrap();
    if is_accepted {
        assert_eq!(theirs, b"\x02\x03new");
        stream.write_all(&[&[1][..], HOST, &[1], &key().public_key()].concat()).await.unwrap();
    }
    stream.flush().await.unwrap();
    is_accepted.then_some(stream)
}

/// Refuses one connection for its version, and accepts the next.
async fn old_host(listener: &TcpListener) -> TlsStream {
    assert!(old_accept(listener).await.is_none(), "the newest version is tried first");
    old_accept(listener).await.expect("the second attempt has version 21")
}

fn frame(kind: Kind, request_id: u64, body: &[u8]) -> Vec<u8> {
    let body_bytes = body.len() as u32;
    let header = Header { service: Service::Cluster, kind, request_id, body_bytes, payload_bytes: 0, deadline_ms: 0 };
    [&header.encode(21, body)[..], body].concat()
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> (Header, Vec<u8>) {
    let raw: [u8; HEADER_BYTES] = read(stream, HEADER_BYTES).await.try_into().unwrap();
    assert_eq!(raw[..4], *b"fb\x15\x00");
    let header = Header::decode(21, &raw).unwrap();
    let body = read(stream, header.body_bytes as usize).await;
    Header::verify(&raw, &body).unwrap();
    (header, body)
}

/// Replies with the connection's version.
struct TellsVersion;

#[async_trait::async_trait]
impl Handler for TellsVersion {
    async fn handle(&self, peer: &PeerInfo, _: Service, _: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        (peer.version.to_le_bytes().to_vec(), Bytes::new())
    }
}

async fn new_host() -> Server {
    Server::bind("127.0.0.1:0".parse().unwrap(), key(), "new", Arc::new(TellsVersion)).await.unwrap()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn an_old_client_is_sent_to_tls_and_answered_in_its_version() {
    let server = new_host().await;
    let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
    stream.write_all(&[&PREFIX[..], &[9; 32]].concat()).await.unwrap();
    let mut told = Vec::new();
    stream.read_to_end(&mut told).await.unwrap();
    assert_eq!(told, b"forebay\n\xff\xff");

    let connected = dial(&server.local_addr().to_string(), &key(), Purpose::General, 21).await.unwrap();
    let (mut from, to) = connected.halves;
    write_all(&to, &frame(Kind::Request, 5, b"x")).await;
    let (header, body) = receive(&mut from).await;
    assert_eq!((header.kind, header.request_id, body), (Kind::Reply, 5, vec![21, 0]));

    // Another client of the same host has its own version.
    let peer = connector().peer(server.local_addr().to_string(), 1);
    let answer = peer.call(Service::Cluster, Vec::new(), Bytes::new(), LONG).await.unwrap();
    assert_eq!(answer.body[..], VERSION.to_le_bytes());
    assert_eq!(peer.version(LONG).await, Ok(VERSION));
}

#[tokio::test]
async fn an_old_host_gets_only_requests_that_it_knows() {
    let (listener, address) = listen().await;
    let peer = connector().peer(&address, 1);
    let (version, mut stream) = tokio::join!(peer.version(LONG), old_host(&listener));
    assert_eq!(version, Ok(21));

    let error = peer.call_since(VERSION, Service::Cluster, vec![0xff], Bytes::new().into(), LONG).await.unwrap_err();
    assert_eq!(error, NetError::Unsupported { peer: address.clone(), theirs: 21, needs: VERSION });
    assert!(!error.is_transient() && !error.may_have_happened());
    assert!(error.to_string().contains(&address) && error.to_string().contains("upgrade that host"), "{error}");

    // The first frame that arrives is that of the next request.
    let host = async {
        let (header, body) = receive(&mut stream).await;
        assert_eq!(body, forebay_wire::encode(&ClusterRequest::CurrentMap));
        let reply = frame(Kind::Reply, header.request_id, &forebay_wire::encode(&ClusterReply::Map(None)));
        stream.write_all(&reply).await.unwrap();
        stream.flush().await.unwrap();
    };
    let (reply, ()) = tokio::join!(call_cluster(&peer, &ClusterRequest::CurrentMap, LONG), host);
    assert_eq!(reply, Ok(ClusterReply::Map(None)));
}

#[tokio::test]
async fn an_old_host_is_not_asked_for_a_connection_for_chunks() {
    let ((listener, address), connector) = (listen().await, connector());
    let (connected, _stream) = tokio::join!(connector.connect_for(Purpose::Chunks, &address), old_host(&listener));
    assert_eq!(connected.unwrap().version(), 21);
    assert!(!connector.is_plain_tcp());
}

#[tokio::test]
async fn a_peer_finds_the_new_version_after_its_host_is_upgraded() {
    let (listener, address) = listen().await;
    let peer = connector().peer(&address, 1);
    let (version, stream) = tokio::join!(peer.version(LONG), old_host(&listener));
    assert_eq!(version, Ok(21));
    drop(stream);
    // This returns once the peer has seen the connection close.
    assert!(call_cluster(&peer, &ClusterRequest::Identify, LONG).await.is_err_and(|error| error.is_transient()));

    let server = new_host().await;
    let upgraded = tokio::spawn(relay(listener, server));
    assert_eq!(peer.version(LONG).await, Ok(VERSION));
    upgraded.abort();
}

/// Passes one connection on to `server`.
async fn relay(listener: TcpListener, server: Server) {
    let (mut near, _) = listener.accept().await.unwrap();
    let mut far = TcpStream::connect(server.local_addr()).await.unwrap();
    let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
}

#[tokio::test]
async fn hosts_outside_the_range_are_refused_with_both_versions_and_the_remedy() {
    for theirs in [18, 19, 20, VERSION + 1] {
        let ((listener, address), connector) = (listen().await, connector());
        let host = async {
            // A host without TLS takes it for another protocol.
            drop(listener.accept().await.unwrap());
            let (mut stream, _) = listener.accept().await.unwrap();
            read(&mut stream, 42).await;
            stream.write_all(&[&PREFIX[..8], &theirs.to_le_bytes()].concat()).await.unwrap();
        };
        let (connected, ()) = tokio::join!(connector.connect(&address), host);
        let error = connected.unwrap_err();
        assert_eq!(error, NetError::Version { peer: address, theirs, ours: VERSION });
        assert!(error.to_string().contains("upgrade the older one"), "{error}");
        assert_eq!(error.to_string().contains("stop all hosts"), theirs < VERSION, "{error}");
    }
}
