use std::sync::atomic::{AtomicUsize, Ordering};

use forebay_types::limits;
use forebay_wire::VERSION;
use forebay_wire::frame::{HEADER_BYTES, Header};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::*;
use crate::frame_io::tests::encoded;
use crate::lib_tests::{accept, dial, listener, write_all};
use crate::{AuthFailure, Connector, NetError};

const LONG: Duration = Duration::from_secs(60);

/// Echoes each request. For the body "hang" it waits for [`Echo::release`], for "panic" it panics, and for "huge" it
/// returns an oversized reply.
struct Echo {
    running: AtomicUsize,
    most: AtomicUsize,
    release: Semaphore,
}

impl Echo {
    fn new() -> Arc<Self> {
        Arc::new(Self { running: AtomicUsize::new(0), most: AtomicUsize::new(0), release: Semaphore::new(0) })
    }

    async fn wait_for_running(&self, count: usize) {
        let reached = async {
            while self.running.load(Ordering::SeqCst) != count {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(LONG, reached).await.expect("requests reach the handler");
    }
}

#[async_trait::async_trait]
impl Handler for Echo {
    async fn handle(&self, _: &PeerInfo, _: Service, body: Bytes, payload: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        let running = self.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.most.fetch_max(running, Ordering::SeqCst);
        match &body[..] {
            b"hang" => self.release.acquire().await.unwrap().forget(),
            b"panic" => panic!("asked to"),
            _ => {}
        }
        self.running.fetch_sub(1, Ordering::SeqCst);
        match &body[..] {
            b"huge" => (Vec::new(), vec![0; limits::PAYLOAD_MAX_BYTES + 1].into()),
            _ => (body.to_vec(), payload),
        }
    }
}

fn key() -> ClusterKey {
    ClusterKey::from_bytes([3; 32])
}

fn client() -> Connector {
    Connector::new(key(), Role::Client, "node1")
}

async fn start(handler: Arc<Echo>, limits: ServerLimits) -> Server {
    Server::bind_with("127.0.0.1:0".parse().unwrap(), key(), "host1", handler, limits).await.unwrap()
}

async fn start_default(handler: Arc<Echo>) -> (Server, String) {
    let server = start(handler, ServerLimits::default()).await;
    let addr = server.local_addr().to_string();
    (server, addr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payloads_of_every_size_come_back() {
    let (_server, addr) = start_default(Echo::new()).await;
    let peer = client().peer(&addr, 2);
    for len in [0, 1, 4095, 4096, 16 * 1024, 256 * 1024, limits::PAYLOAD_MAX_BYTES] {
        for service in [Service::Meta, Service::Chunk] {
            let payload: Bytes = (0..len).map(|i| (i * 31 % 251) as u8).collect::<Vec<u8>>().into();
            let answer = peer.call(service, vec![5; 300], payload.clone(), LONG).await.unwrap();
            assert_eq!((&answer.body[..], answer.payload), (&[5; 300][..], payload));
        }
    }
    let body = vec![9; limits::BODY_MAX_BYTES];
    assert_eq!(peer.call(Service::Meta, body.clone(), Bytes::new(), LONG).await.unwrap().body, body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_callers_each_get_their_own_answer() {
    let (_server, addr) = start_default(Echo::new()).await;
    let peer = client().peer(&addr, 2);
    let mut calls = JoinSet::new();
    for i in 0..1000u32 {
        let peer = peer.clone();
        let service = if i % 2 == 0 { Service::Meta } else { Service::Chunk };
        let payload: Bytes = vec![i as u8; i as usize * 13].into();
        calls.spawn(async move {
            let answer = peer.call(service, i.to_le_bytes().to_vec(), payload.clone(), LONG).await.unwrap();
            assert_eq!((&answer.body[..], answer.payload), (&i.to_le_bytes()[..], payload));
        });
    }
    while let Some(done) = calls.join_next().await {
        done.unwrap();
    }
}

#[tokio::test]
async fn wrong_key_is_refused_and_garbage_gets_no_reply() {
    let echo = Echo::new();
    let (_server, addr) = start_default(echo.clone()).await;
    let stranger = Connector::new(ClusterKey::from_bytes([4; 32]), Role::Host, "host9").peer(&addr, 1);
    let error = stranger.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await.unwrap_err();
    assert_eq!(error, NetError::Auth { peer: addr.clone(), failure: AuthFailure::Refused });
    assert!(!error.may_have_happened());

    let mut garbage = TcpStream::connect(&addr).await.unwrap();
    garbage.write_all(&[0xff; 200]).await.unwrap();
    let mut told = Vec::new();
    // A reset is as good as a clean close, as long as nothing was sent before it.
    let _ = timeout(LONG, garbage.read_to_end(&mut told)).await.expect("closed");
    assert!(told.is_empty());
    assert_eq!(echo.most.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_silent_connector_is_closed() {
    let limits = ServerLimits { handshake_deadline: Duration::from_millis(20), ..ServerLimits::default() };
    let server = start(Echo::new(), limits).await;
    let mut silent = TcpStream::connect(server.local_addr()).await.unwrap();
    assert_eq!(timeout(LONG, silent.read(&mut [0; 1])).await.expect("closed").unwrap(), 0);
}

/// Releases 0.1.0 to 0.3.0 print that version with "upgrade the older one".
#[tokio::test]
async fn older_peer_receives_the_version() {
    let (_server, addr) = start_default(Echo::new()).await;
    for version in 18..forebay_wire::compat::OLDEST_VERSION {
        let mut older = TcpStream::connect(&addr).await.unwrap();
        older.write_all(&[&b"forebay\n"[..], &version.to_le_bytes(), &[1; 32]].concat()).await.unwrap();
        let mut told = Vec::new();
        timeout(LONG, older.read_to_end(&mut told)).await.expect("closed").unwrap();
        assert_eq!(told, [&b"forebay\n"[..], &VERSION.to_le_bytes()].concat());
    }
}

#[tokio::test]
async fn a_damaged_request_closes_the_connection() {
    let echo = Echo::new();
    let (_server, addr) = start_default(echo.clone()).await;
    for damage in [0, 10, 17, 29, HEADER_BYTES] {
        let (mut from, to) = dial(&addr, &key(), Purpose::General, VERSION).await.unwrap().halves;
        let header = Header {
            service: Service::Meta,
            kind: Kind::Request,
            request_id: 1,
            body_bytes: 4,
            payload_bytes: 0,
            deadline_ms: 1000,
        };
        let mut raw = [&header.encode(VERSION, b"body")[..], b"body"].concat();
        raw[damage] ^= 0x80;
        write_all(&to, &raw).await;
        // If the length is what is corrupt, the server notices only at the end of the stream.
        drop(to);
        let mut told = Vec::new();
        let _ = timeout(LONG, from.read_to_end(&mut told)).await.expect("closed");
        assert!(told.is_empty(), "byte {damage}");
    }
    assert_eq!(echo.most.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn corrupt_reply_fails_all_calls_as_unknown() {
    let (listener, addr) = listener().await;
    let liar = async {
        let (mut from, to) = accept(&listener, &key()).await;
        let mut request = [0; HEADER_BYTES + 1];
        from.read_exact(&mut request).await.unwrap();
        write_all(&to, &[0x55; HEADER_BYTES]).await;
        (from, to)
    };
    let peer = client().peer(&addr, 1);
    let call = || peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG);
    let (first, second, _stream) = tokio::join!(call(), call(), liar);
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(matches!(&error, NetError::Unknown { .. }), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_crash_gives_unknown_outcome_then_reconnects() {
    let echo = Echo::new();
    let (server, addr) = start_default(echo.clone()).await;
    let peer = client().peer(&addr, 1);
    let hanging = tokio::spawn({
        let peer = peer.clone();
        async move { peer.call(Service::Meta, b"hang".to_vec(), Bytes::new(), LONG).await }
    });
    echo.wait_for_running(1).await;
    let local = server.local_addr();
    drop(server);
    assert!(matches!(hanging.await.unwrap(), Err(NetError::Unknown { .. })));

    let error = peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await.unwrap_err();
    assert!(matches!(error, NetError::NotSent { .. }), "{error}");

    let _server = Server::bind(local, key(), "host1", Echo::new()).await.unwrap();
    let until = Instant::now() + LONG;
    loop {
        match peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await {
            Ok(answer) => break assert_eq!(answer.body, "x"),
            Err(error) => assert!(matches!(error, NetError::NotSent { .. }) && Instant::now() < until, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn deadlines_end_calls() {
    let echo = Echo::new();
    let (_server, addr) = start_default(echo.clone()).await;
    let peer = client().peer(&addr, 1);
    let error = peer.call(Service::Meta, b"hang".to_vec(), Bytes::new(), Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, NetError::Unknown { .. }), "{error}");
    // The connection still works, and the late reply is discarded.
    echo.release.add_permits(1);
    assert_eq!(peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await.unwrap().body, "x");
}

#[tokio::test]
async fn stalled_handshake_fails_at_the_call_deadline() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = client().peer(listener.local_addr().unwrap().to_string(), 1);
    let error = peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, NetError::NotSent { .. }), "{error}");
}

#[tokio::test]
async fn refused_connections_fail_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    drop(listener);
    let error = client().peer(addr.to_string(), 1).call(Service::Meta, vec![1], Bytes::new(), LONG).await.unwrap_err();
    assert!(matches!(&error, NetError::NotSent { reason, .. } if reason.contains("refused")), "{error}");
}

#[tokio::test]
async fn requests_over_the_limit_are_not_sent() {
    let (_server, addr) = start_default(Echo::new()).await;
    let peer = client().peer(&addr, 1);
    let error = peer.call(Service::Meta, vec![0; limits::BODY_MAX_BYTES + 1], Bytes::new(), LONG).await.unwrap_err();
    assert!(matches!(error, NetError::Frame { .. }), "{error}");
    let payload = vec![0; limits::PAYLOAD_MAX_BYTES + 1].into();
    let error = peer.call(Service::Meta, Vec::new(), payload, LONG).await.unwrap_err();
    assert!(error.to_string().contains("payload bytes 1048577"), "{error}");
}

#[tokio::test]
async fn handler_failure_closes_the_connection() {
    let (_server, addr) = start_default(Echo::new()).await;
    let peer = client().peer(&addr, 1);
    for (service, ask) in [Service::Meta, Service::Chunk].into_iter().flat_map(|it| [(it, "panic"), (it, "huge")]) {
        let error = peer.call(service, ask.into(), Bytes::new(), LONG).await.unwrap_err();
        assert!(matches!(error, NetError::Unknown { .. }), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_in_flight_are_limited_per_connection() {
    let echo = Echo::new();
    let limits = ServerLimits { requests_per_connection: 4, ..ServerLimits::default() };
    let server = start(echo.clone(), limits).await;
    let peer = client().peer(server.local_addr().to_string(), 1);
    let mut calls = JoinSet::new();
    for _ in 0..64 {
        let peer = peer.clone();
        calls.spawn(
            async move { peer.call(Service::Meta, b"hang".to_vec(), vec![0; 4096].into(), LONG).await.unwrap() },
        );
    }
    echo.wait_for_running(4).await;
    echo.release.add_permits(64);
    while let Some(done) = calls.join_next().await {
        done.unwrap();
    }
    assert_eq!(echo.most.load(Ordering::SeqCst), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_replies_stall_only_their_own_peer() {
    let echo = Echo::new();
    let limits = ServerLimits { requests_per_connection: 8, ..ServerLimits::default() };
    let server = start(echo.clone(), limits).await;
    let addr = server.local_addr().to_string();
    let (_unread, to) = dial(&addr, &key(), Purpose::General, VERSION).await.unwrap().halves;
    let payload = vec![0; limits::PAYLOAD_MAX_BYTES];
    let header = Header {
        service: Service::Chunk,
        kind: Kind::Request,
        request_id: 1,
        body_bytes: 0,
        payload_bytes: payload.len() as u32,
        deadline_ms: 1000,
    };
    let request = [&header.encode(VERSION, b"")[..], &payload].concat();
    // This is far more than the sockets can buffer, so the server must stop reading at some point.
    let sent = async {
        for _ in 0..1000 {
            write_all(&to, &request).await;
        }
    };
    assert!(timeout(Duration::from_secs(2), sent).await.is_err(), "everything was taken");
    // Other peers are unaffected.
    let peer = client().peer(&addr, 1);
    assert_eq!(peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await.unwrap().body, "x");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_finishes_requests_in_flight() {
    let echo = Echo::new();
    let (server, addr) = start_default(echo.clone()).await;
    let peer = client().peer(&addr, 1);
    let hanging = [Service::Meta, Service::Chunk].map(|service| {
        let peer = peer.clone();
        tokio::spawn(async move { peer.call(service, b"hang".to_vec(), Bytes::new(), LONG).await })
    });
    echo.wait_for_running(2).await;
    let stopping = tokio::spawn(server.shutdown(LONG));
    echo.release.add_permits(2);
    for call in hanging {
        assert_eq!(call.await.unwrap().unwrap().body, "hang");
    }
    assert!(stopping.await.unwrap(), "everything was answered in time");
    assert!(peer.call(Service::Meta, b"x".to_vec(), Bytes::new(), LONG).await.is_err());
}

#[tokio::test]
async fn gets_take_no_task_share_a_write_wait_for_no_other_and_outlive_their_connection() {
    let echo = Echo::new();
    let (_server, addr) = start_default(echo.clone()).await;
    let (mut from, to) = dial(&addr, &key(), Purpose::Chunks, VERSION).await.unwrap().halves;
    let send = async |bodies: &[&str]| {
        let get = |body: &&str| {
            Frame::new(VERSION, Service::Chunk, Kind::Request, 1, LONG, (*body).into(), Bytes::new()).unwrap()
        };
        write_all(&to, &encoded(&Vec::from_iter(bodies.iter().map(get)))).await;
    };
    // The connection is sealed, so each write is a record that begins with its length.
    let mut next_write = async || {
        let len = timeout(LONG, from.read_u32_le()).await.unwrap().unwrap() as usize;
        from.read_exact(&mut vec![0; crate::seal::TAG_BYTES + len]).await.unwrap();
        len
    };
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    send(&["first"]).await;
    assert_eq!(next_write().await, HEADER_BYTES + 5);
    let before = tasks();
    send(&["hang", "hang", "hang", "hang", "fast"]).await;
    assert_eq!(next_write().await, HEADER_BYTES + 4);
    assert_eq!((echo.running.load(Ordering::SeqCst), tasks()), (4, before));
    echo.release.add_permits(3);
    assert_eq!(next_write().await, 3 * (HEADER_BYTES + 4));
    send(&["panic"]).await;
    assert_eq!(timeout(LONG, from.read(&mut [0])).await.expect("closed").unwrap(), 0);
    echo.release.add_permits(1);
    // Only the request that has panicked stays counted.
    echo.wait_for_running(1).await;
}

#[tokio::test]
async fn ipv6_works_where_the_machine_has_it() {
    let Ok(server) = Server::bind("[::1]:0".parse().unwrap(), key(), "host1", Echo::new()).await else {
        forebay_skip::skip!("ipv6", "cannot listen on [::1]")
    };
    let connection = client().connect(&server.local_addr().to_string()).await.unwrap();
    assert_eq!(connection.them(), &Endpoint { role: Role::Host, name: "host1".into() });
    assert_eq!(connection.call(Service::Tier, b"x".to_vec(), Bytes::new(), LONG).await.unwrap().body, "x");
}

#[tokio::test]
async fn the_nodes_of_a_large_job_can_all_wait_to_be_accepted() {
    let listener = crate::socket::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let most: usize = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap().trim().parse().unwrap();
    let connect = |_| std::net::TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(10));
    assert_eq!((0..most.min(400)).map(connect).collect::<Result<Vec<_>, _>>().unwrap().len(), most.min(400));
}
