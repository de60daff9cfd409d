//! The link logic over the fake fabric.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use forebay_rdma::VerbsError;
use forebay_types::{DriveId, Epoch, Geometry, StripeId};
use forebay_wire::VERSION;
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, PutChunk};
use forebay_wire::frame::Service;
use forebay_wire::frame::rdma::CREDITS;

use super::bed::{Bed, CHUNK, HostSide, LONG, exchange, key, load, patient, pattern, until};
use super::fake::Fake;
use super::transport::Enabled;
use super::*;
use crate::{Connector, Handler, PeerInfo, Role, call_chunk};

fn host_on(fake: &Fake) -> HostSide {
    HostSide { fabric: Ok(Arc::new(fake.clone())), ip: [127, 0, 0, 1].into(), counts: Arc::default(), handler: None }
}

async fn start_with(fake: &Fake, host: HostSide, timing: Timing) -> Bed {
    Bed::start(host, Enabled { fabric: Arc::new(fake.clone()), timing }).await
}

async fn start(timing: Timing) -> (Fake, Bed) {
    let fake = Fake::new();
    let bed = start_with(&fake, host_on(&fake), timing).await;
    (fake, bed)
}

/// No wrong byte was seen, no rule of the fabric was broken, and all memory comes back.
async fn check_clean(fake: &Fake, bed: &Bed) {
    until("all memory is free", || lock(&fake.state).slots_in_use() == 0 && lock(&fake.state).transfers == 0).await;
    assert_eq!(lock(&fake.state).violations, Vec::<String>::new());
    assert_eq!(bed.patterns.wrong.load(Ordering::SeqCst), 0);
}

/// Starts so many calls, and returns when the host has posted a transfer for each, which the fabric holds back.
async fn stall(fake: &Fake, bed: &Bed, calls: usize) -> tokio::task::JoinSet<Result<bool, crate::NetError>> {
    fake.stalled.send_replace(true);
    // Of one kind, so that the host gets to post them all.
    let stalled = (0..calls as u64).map(|seed| exchange(bed.peer.clone(), 1000 + seed, 0, CHUNK)).collect();
    until("the transfers are posted", || lock(&fake.state).transfers == calls).await;
    stalled
}

#[test]
fn modes_are_parsed_and_printed() {
    for (text, mode) in [("auto", RdmaMode::Auto), ("off", RdmaMode::Off), ("require", RdmaMode::Require)] {
        assert_eq!((text.parse(), text.to_uppercase().parse(), mode.to_string()), (Ok(mode), Ok(mode), text.into()));
    }
    let error = "on".parse::<RdmaMode>().unwrap_err();
    assert!(["\"on\"", "auto", "off", "require"].iter().all(|word| error.contains(word)), "{error}");
}

#[tokio::test]
async fn the_checks_for_every_fabric_pass() {
    for is_trusted in [false, true] {
        let (fake, mut bed) = start(patient()).await;
        bed.trust(is_trusted);
        bed.check_every_size_travels_over_rdma().await;
        bed.check_more_callers_than_credits_wait_their_turn().await;
        assert_eq!((bed.port.served().tcp_bytes, bed.port.served().rdma_bytes), (0, bed.bytes().1 as u64));
        bed.check_only_a_fresh_offer_with_the_right_key_is_accepted().await;
        assert_eq!(lock(&fake.state).accepted, 2, "a rejected request gets no queue pair");
        bed.check_a_bad_request_ends_only_its_own_link().await;
        assert_eq!(bed.connector.chunk_traffic().rdma_unused, None);
        check_clean(&fake, &bed).await;
    }
}

#[tokio::test]
async fn only_a_trusted_fabric_sees_data_or_reaches_the_pool() {
    let (fake, mut bed) = start(patient()).await;
    for is_trusted in [false, true] {
        lock(&fake.state).seen = Some(Vec::new());
        // The same requests again, on two links.
        for _ in 0..2 {
            bed.trust(is_trusted);
            for len in [100, CHUNK, 100, CHUNK] {
                assert_eq!(exchange(bed.peer.clone(), 7, len, len).await, Ok(false));
            }
        }
        let seen = lock(&fake.state).seen.take().unwrap();
        let is_seen = |seed| {
            let data = pattern(seed, 16);
            seen.iter().any(|raw| raw.windows(16).any(|window| window == &data[..]))
        };
        let starts: std::collections::HashSet<&[u8]> = seen.iter().map(|raw| &raw[..8]).collect();
        assert_eq!([is_seen(7), is_seen(8), starts.len() < seen.len(), lock(&fake.state).exposed > 0], [is_trusted; 4]);
    }
    assert_eq!(bed.bytes().0, 0);
}

#[tokio::test]
async fn an_altered_message_or_payload_ends_its_link_and_the_call_takes_tcp() {
    // The request, its payload, the reply's payload and the reply.
    for (passed, handled) in [1, 1, 2, 2].into_iter().enumerate() {
        let (fake, bed) = start(patient()).await;
        bed.require().await.unwrap();
        lock(&fake.state).altered_after = Some(passed);
        assert_eq!(exchange(bed.peer.clone(), 1, CHUNK, CHUNK).await, Ok(true));
        assert_eq!((bed.bytes(), bed.patterns.handled.load(Ordering::SeqCst)), ((2 * CHUNK, 0), handled));
        assert!(passed < 2 || bed.unused().contains("was altered"), "{}", bed.unused());
        check_clean(&fake, &bed).await;
    }
}

#[tokio::test]
async fn an_abandoned_call_keeps_its_memory_until_the_late_write_has_landed() {
    let (fake, bed) = start(patient()).await;
    stall(&fake, &bed, 8).await.shutdown().await;
    let later = load(&bed.peer, 0..8);
    until("the later transfers are posted", || lock(&fake.state).transfers == 16).await;
    assert_eq!(lock(&fake.state).slots_in_use(), 16);
    fake.stalled.send_replace(false);
    assert!(later.join_all().await.iter().all(|result| *result == Ok(false)));
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn abandoned_credits_close_the_link_and_waiting_calls_move_to_tcp() {
    let (fake, bed) = start(Timing { abandoned: Duration::from_millis(50), ..patient() }).await;
    stall(&fake, &bed, CREDITS).await.shutdown().await;
    assert!(load(&bed.peer, 0..8).join_all().await.iter().all(|result| *result == Ok(false)));
    assert_eq!(bed.bytes(), (8 * CHUNK, 0));
    assert!(bed.unused().contains("got no reply"), "{}", bed.unused());
    fake.stalled.send_replace(false);
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn a_silent_link_is_closed_and_its_call_is_repeated_over_tcp() {
    let (fake, bed) = start(Timing { silent: Duration::from_millis(50), ..patient() }).await;
    fake.stalled.send_replace(true);
    assert_eq!(exchange(bed.peer.clone(), 1, CHUNK, 0).await, Ok(true));
    assert!(bed.unused().contains("stopped replying"), "{}", bed.unused());
    fake.stalled.send_replace(false);
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn a_call_ends_at_its_deadline() {
    let (fake, bed) = start(patient()).await;
    bed.require().await.unwrap();
    fake.stalled.send_replace(true);
    let body = forebay_wire::encode(&(1_u64, CHUNK, 0_usize));
    let error = bed.peer.transfer(VERSION, body, pattern(1, CHUNK), 0, Duration::from_millis(30)).await.unwrap_err();
    assert!(error.may_have_happened(), "{error}");
    fake.stalled.send_replace(false);
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn memory_is_never_reused_if_the_queue_pair_cannot_be_destroyed() {
    let (fake, bed) = start(patient()).await;
    let stalled = stall(&fake, &bed, 4).await;
    lock(&fake.state).undestroyable = true;
    lock(&fake.state).remove_device();
    assert!(stalled.join_all().await.iter().all(|result| *result == Ok(true)));
    fake.stalled.send_replace(false);
    until("the late writes have landed", || lock(&fake.state).transfers == 0).await;
    let state = lock(&fake.state);
    assert_eq!((state.slots_in_use(), state.violations.len()), (4, 0));
}

#[tokio::test]
async fn a_removed_device_means_tcp_until_it_is_back() {
    let (fake, bed) = start(Timing { retry: Duration::from_millis(20), ..patient() }).await;
    let stalled = stall(&fake, &bed, 8).await;
    lock(&fake.state).remove_device();
    assert!(stalled.join_all().await.iter().all(|result| *result == Ok(true)));
    assert_eq!(bed.bytes(), (8 * CHUNK, 0));
    assert!(!bed.unused().is_empty());
    fake.stalled.send_replace(false);
    lock(&fake.state).removed = false;
    let back = async {
        while bed.bytes().1 == 0 {
            exchange(bed.peer.clone(), 1, 0, CHUNK).await.unwrap();
        }
    };
    tokio::time::timeout(LONG, back).await.unwrap();
    assert_eq!(bed.unused(), "");
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn calls_to_a_killed_host_fail_as_unknown_and_their_memory_comes_back() {
    let (fake, mut bed) = start(patient()).await;
    let stalled = stall(&fake, &bed, 8).await;
    drop(bed.server.take());
    for result in stalled.join_all().await {
        assert!(result.unwrap_err().may_have_happened());
    }
    fake.stalled.send_replace(false);
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn an_idle_link_closes_and_the_next_call_opens_another() {
    let (fake, bed) = start(Timing { idle: Duration::from_millis(30), ..patient() }).await;
    for links in 1..=2 {
        exchange(bed.peer.clone(), 1, CHUNK, CHUNK).await.unwrap();
        until("the link is closed", || lock(&fake.state).live_ends() == 0).await;
        assert_eq!((lock(&fake.state).accepted, bed.unused()), (links, String::new()));
    }
}

#[tokio::test]
async fn an_offer_expires() {
    let (_fake, bed) = start(Timing { offer: Duration::from_millis(1), ..patient() }).await;
    let (connection, at, nonce) = bed.offer().await;
    // On this single thread, the host's earlier timer fires first.
    tokio::time::sleep(Duration::from_millis(20)).await;
    tokio::task::yield_now().await;
    assert!(matches!(bed.dial(at, nonce, connection.link_key()).await, Err(VerbsError::Rejected)));
}

#[tokio::test]
async fn a_listener_that_cannot_prove_the_key_gets_no_request() {
    let (fake, bed) = start(patient()).await;
    lock(&fake.state).impostor = true;
    assert!(bed.require().await.unwrap_err().contains("did not prove"));
    exchange(bed.peer.clone(), 1, CHUNK, 0).await.unwrap();
    assert_eq!((bed.bytes(), bed.port.served().rdma_requests), ((CHUNK, 0), 0));
}

#[tokio::test]
async fn a_host_without_rdma_means_tcp_under_auto_and_an_error_under_require() {
    let fake = Fake::new();
    let bed = start_with(&fake, HostSide { fabric: Err("no card".into()), ..host_on(&fake) }, patient()).await;
    exchange(bed.peer.clone(), 1, CHUNK, CHUNK).await.unwrap();
    assert_eq!((bed.bytes(), bed.port.served().tcp_bytes), ((2 * CHUNK, 0), 2 * CHUNK as u64));
    for told in [bed.unused(), bed.require().await.unwrap_err()] {
        assert!(told.contains(bed.peer.address()) && told.contains("no card"), "{told}");
    }
}

#[tokio::test]
async fn require_tolerates_hosts_that_are_down_unless_all_are() {
    let (_fake, bed) = start(patient()).await;
    // Bound and not listening: connections are refused, and no other test can get the port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let hosts = [bed.connector.peer(closed.local_addr().unwrap().to_string(), 1), bed.peer.clone()];
    assert!(bed.connector.use_rdma(RdmaMode::Require, &hosts[..1]).await.is_err());
    assert_eq!(bed.connector.use_rdma(RdmaMode::Require, &hosts).await, Ok(()));
}

#[tokio::test]
async fn off_and_a_machine_without_a_device_say_why() {
    let connector = Connector::new(key(), Role::Client, "node");
    connector.use_rdma(RdmaMode::Off, &[]).await.unwrap();
    assert_eq!(connector.chunk_traffic().rdma_unused.as_deref(), Some(TURNED_OFF));
    let Err(absent) = forebay_rdma::find_device() else {
        forebay_skip::skip!("no-rdma-device", "this machine has an RDMA device")
    };
    let connector = Connector::new(key(), Role::Client, "node");
    connector.use_rdma(RdmaMode::Auto, &[]).await.unwrap();
    assert_eq!(connector.chunk_traffic().rdma_unused, Some(absent.to_string()));
    assert_eq!(connector.use_rdma(RdmaMode::Require, &[]).await.unwrap_err().reason, absent.to_string());
    assert!(RdmaPort::open(RdmaMode::Require, [127, 0, 0, 1].into(), &[]).await.is_err());
    assert!(!std::fs::read_to_string("/proc/self/maps").unwrap().contains("libibverbs"));
}

#[tokio::test]
async fn a_reply_that_is_larger_than_announced_comes_over_tcp() {
    let (fake, bed) = start(patient()).await;
    for announced in [0, CHUNK / 2] {
        let body = forebay_wire::encode(&(1_u64, 0_usize, CHUNK));
        let (answer, repeated) = bed.peer.transfer(VERSION, body, Bytes::new(), announced, LONG).await.unwrap();
        assert!(repeated && answer.payload == pattern(2, CHUNK));
    }
    assert_eq!((bed.bytes(), bed.unused()), ((2 * CHUNK, 0), String::new()));
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn a_host_has_at_most_256_transfers_in_flight() {
    let (fake, bed) = start(patient()).await;
    fake.stalled.send_replace(true);
    let peers: Vec<_> = (0..10).map(|_| bed.connector.peer(bed.peer.address(), 1)).collect();
    let loads: Vec<_> = peers.iter().map(|peer| load(peer, 0..CREDITS as u64)).collect();
    until("every request has arrived", || bed.port.served().rdma_requests == 320).await;
    until("the limit is reached", || lock(&fake.state).transfers >= 256).await;
    fake.stalled.send_replace(false);
    for calls in loads {
        assert!(calls.join_all().await.iter().all(|result| *result == Ok(false)));
    }
    assert_eq!(lock(&fake.state).most_transfers, 256);
}

/// Never answers the first request, and refuses the others.
struct FillsUp(AtomicUsize);

#[async_trait::async_trait]
impl Handler for FillsUp {
    async fn handle(&self, _: &PeerInfo, _: Service, _: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        if self.0.fetch_add(1, Ordering::SeqCst) == 0 {
            std::future::pending::<()>().await;
        }
        (forebay_wire::encode(&ChunkReply::Error(ChunkError::NoSpace { drive: DriveId(1) })), Bytes::new())
    }
}

#[tokio::test]
async fn a_refusal_of_a_repeated_put_does_not_claim_that_nothing_was_stored() {
    let (fake, handler) = (Fake::new(), Arc::new(FillsUp(AtomicUsize::new(0))));
    let bed = start_with(&fake, HostSide { handler: Some(handler.clone()), ..host_on(&fake) }, patient()).await;
    let (stripe, geometry) = (StripeId(1), Geometry { data: 1, parity: 1 });
    let put = PutChunk { drive: DriveId(1), stripe, index: 0, geometry, epoch: Epoch(1), crcs: Vec::new() };
    let put = ChunkRequest::Put(put);
    let (first, ()) = tokio::join!(call_chunk(&bed.peer, &put, pattern(1, CHUNK), LONG), async {
        until("the host is storing", || handler.0.load(Ordering::SeqCst) == 1).await;
        lock(&fake.state).remove_device();
    });
    assert!(first.unwrap_err().may_have_happened());
    let (second, _) = call_chunk(&bed.peer, &put, pattern(1, CHUNK), LONG).await.unwrap();
    assert!(matches!(second, ChunkReply::Error(ChunkError::NoSpace { .. })));
}

#[tokio::test]
async fn delays_failures_full_pools_and_abandoned_calls_give_no_wrong_byte() {
    let mut repeated = 0;
    for seed in 1..=8 {
        let (fake, bed) = start(Timing { retry: Duration::ZERO, ..patient() }).await;
        {
            let mut state = lock(&fake.state);
            (state.seed, state.delays, state.failures, state.pool_full) = (seed, 100, 15, 50);
        }
        for round in 0..12 {
            // The probe of a link can fail too.
            while bed.require().await.is_err() {}
            let (abandoned, mut kept) = (load(&bed.peer, 5000..5012), load(&bed.peer, round * 24..(round + 1) * 24));
            let first = kept.join_next().await.unwrap().unwrap();
            drop(abandoned);
            let results = kept.join_all().await.into_iter().chain([first]);
            repeated += results.map(|result| usize::from(result.unwrap())).sum::<usize>();
        }
        assert!(bed.bytes().0 > 0 && bed.bytes().1 > 0, "seed {seed}: {:?}", bed.bytes());
        check_clean(&fake, &bed).await;
    }
    assert!(repeated > 0);
}

#[tokio::test]
async fn both_sides_use_a_fabric_that_appears_after_their_start() {
    let (fake, present) = (Fake::new(), Arc::new(std::sync::atomic::AtomicBool::new(false)));
    let (timing, ip) = (Timing { retry: Duration::from_millis(10), ..patient() }, [127, 0, 0, 1].into());
    let is_present = present.clone();
    let open = move || {
        let fabric: Arc<dyn fabric::Fabric> = Arc::new(fake.clone());
        std::future::ready(if is_present.load(Ordering::SeqCst) { Ok(fabric) } else { Err("no address".to_owned()) })
    };
    let mut port = RdmaPort::on(Err("no device".into()), ip, timing, Arc::default());
    port.keep_opening(open.clone(), ip);
    let (port, handler) = (Arc::new(port), Arc::new(super::bed::Patterns::default()));
    let (at, limits) = ("127.0.0.1:0".parse().unwrap(), crate::ServerLimits::default());
    let server = crate::Server::bind_with_rdma(at, key(), "host", handler, limits, port.clone()).await.unwrap();
    let connector = Connector::new(key(), Role::Client, "node");
    connector.transport().keep_opening(open, timing);
    let peer = connector.peer(server.local_addr().to_string(), 2);
    until("the reason is the latest", || port.listening() == Err("no address".into())).await;
    exchange(peer.clone(), 1, 0, CHUNK).await.unwrap();
    present.store(true, Ordering::SeqCst);
    until("both have the fabric", || port.listening().is_ok() && connector.transport().enabled().is_some()).await;
    exchange(peer, 2, 0, CHUNK).await.unwrap();
    assert!(port.served().tcp_bytes > 0 && port.served().rdma_bytes > 0, "{:?}", port.served());
}

fn adapter(number: u8) -> IpAddr {
    [127, 0, 1, number].into()
}

/// A host with so many adapters, and a caller with so many connections for chunks.
async fn start_with_adapters(adapters: u8, nconnect: usize, timing: Timing) -> (Fake, Bed) {
    let fake = Fake::new();
    lock(&fake.state).adapters = (0..adapters).map(adapter).collect();
    let mut bed = start_with(&fake, host_on(&fake), timing).await;
    bed.peer = bed.connector.peer(bed.peer.address(), 1 + nconnect);
    (fake, bed)
}

/// Makes calls, which set links up, until the route is as wanted.
async fn call_until(bed: &Bed, holds: impl Fn(&Route) -> bool) {
    let calls = async {
        while !holds(bed.peer.route()) {
            assert_eq!(exchange(bed.peer.clone(), 1, 0, 0).await, Ok(false));
        }
    };
    tokio::time::timeout(LONG, calls).await.unwrap();
}

/// The bytes that each of two adapters carries of 100 chunks, of which so many are in flight together.
async fn shares(fake: &Fake, bed: &Bed, together: u64) -> [usize; 2] {
    lock(&fake.state).carried.clear();
    for round in 0..100 / together {
        let results = load(&bed.peer, round * together..(round + 1) * together).join_all().await;
        assert!(results.iter().all(|result| *result == Ok(false)));
    }
    [0, 1].map(|number| lock(&fake.state).carried.get(&adapter(number)).copied().unwrap_or(0))
}

#[tokio::test]
async fn two_adapters_carry_at_least_40_percent_each() {
    let (fake, bed) = start_with_adapters(2, 2, patient()).await;
    call_until(&bed, |route| route.links() == 2).await;
    for together in [1, 5, 100] {
        let shares = shares(&fake, &bed, together).await;
        assert!(shares.iter().all(|bytes| *bytes >= 40 * CHUNK), "{together}: {shares:?}");
    }
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn links_are_limited_by_adapters_and_by_nconnect() {
    for (adapters, nconnect, links) in [(1, 8, 1), (2, 1, 1), (4, 3, 3)] {
        let (fake, bed) = start_with_adapters(adapters, nconnect, patient()).await;
        call_until(&bed, |route| route.links() == links).await;
        shares(&fake, &bed, 1).await;
        assert_eq!((lock(&fake.state).accepted, bed.peer.route().is_pausing()), (links, false));
    }
}

#[tokio::test]
async fn calls_avoid_a_failed_adapter_until_it_is_repaired() {
    for failed in [0, 1] {
        let (fake, bed) = start_with_adapters(2, 2, Timing { retry: Duration::from_millis(20), ..patient() }).await;
        call_until(&bed, |route| route.links() == 2).await;
        let stalled = stall(&fake, &bed, 8).await;
        lock(&fake.state).fail_adapter(adapter(failed));
        until("the link has ended", || bed.peer.route().links() == 1).await;
        fake.stalled.send_replace(false);
        assert_eq!(stalled.join_all().await.into_iter().map(Result::unwrap).filter(|repeated| *repeated).count(), 4);
        assert_eq!(shares(&fake, &bed, 5).await[usize::from(1 - failed)], 100 * CHUNK);
        assert_eq!(bed.unused(), "");
        lock(&fake.state).failed = None;
        call_until(&bed, |route| route.links() == 2).await;
        assert!(shares(&fake, &bed, 5).await.iter().all(|bytes| *bytes >= 40 * CHUNK));
        check_clean(&fake, &bed).await;
    }
}

#[tokio::test]
async fn a_path_that_loses_large_packets_gets_no_chunks_and_is_named() {
    for (adapters, direction) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
        let (fake, bed) = start_with_adapters(adapters, 2, patient()).await;
        lock(&fake.state).small_mtu = Some((adapter(0), direction));
        let refusal = bed.require().await.err().unwrap_or_default();
        assert_eq!(refusal.contains("the same MTU (at 127.0.1.0)"), adapters == 1, "{refusal}");
        assert_eq!(shares(&fake, &bed, 5).await, [0, usize::from(adapters - 1) * 100 * CHUNK]);
        check_clean(&fake, &bed).await;
    }
}

#[tokio::test]
async fn calls_avoid_a_link_that_does_not_reply() {
    let (fake, bed) = start_with_adapters(2, 2, patient()).await;
    call_until(&bed, |route| route.links() == 2).await;
    stall(&fake, &bed, 1).await.shutdown().await;
    for seed in 0..8 {
        // These need no transfer, so they would wait only behind the stalled one.
        assert_eq!(exchange(bed.peer.clone(), seed, 8, 8).await, Ok(false));
    }
    fake.stalled.send_replace(false);
    check_clean(&fake, &bed).await;
}

#[tokio::test]
async fn a_crowded_side_keeps_its_room_for_first_links() {
    for is_host in [true, false] {
        let (fake, bed) = start_with_adapters(2, 2, patient()).await;
        lock(&fake.state).is_host_crowded = is_host;
        lock(&fake.state).is_caller_crowded = !is_host;
        call_until(&bed, Route::is_pausing).await;
        assert_eq!((bed.peer.route().links(), bed.require().await), (1, Ok(())));
        let other = Connector::new(key(), Role::Client, "other");
        other.transport().enable(Ok(bed.calling.clone()));
        exchange(other.peer(bed.peer.address(), 3), 1, 0, CHUNK).await.unwrap();
        assert_eq!(other.chunk_traffic().rdma_bytes, CHUNK as u64);
    }
}
