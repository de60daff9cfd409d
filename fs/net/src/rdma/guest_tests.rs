//! The link logic over real verbs, on the software device of the guest that `tests/guest/run` boots.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use forebay_direct::BufferPool;
use forebay_rdma::{Access, Counts};
use forebay_wire::frame::rdma::{Payload, Remote, Request};

use super::bed::{Bed, CHUNK, HostSide, ends, exchange, load, patient, pattern, until};
use super::proof::Nonces;
use super::transport::Enabled;
use super::{RdmaMode, envelope, verbs};
use crate::seal::Side;

/// Set for the copy of this test that runs in the guest.
const IN_GUEST: &str = "FOREBAY_TEST_IN_GUEST";

#[test]
fn long_links_work_on_a_software_device() {
    if std::env::var_os(IN_GUEST).is_some() {
        return tokio::runtime::Runtime::new().unwrap().block_on(in_guest());
    }
    let runner = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("../../tests/guest/run");
    // A program looks for the verbs library beside itself, and Cargo puts that beside the folder `build`.
    let test = std::env::current_exe().unwrap();
    let link = test.ancestors().find(|folder| folder.ends_with("build")).unwrap().with_file_name("rdma-guest-test");
    let _ = std::fs::remove_file(&link);
    std::fs::hard_link(test, &link).unwrap();
    let mut guest = Command::new(runner);
    guest.args(["--", "env", &format!("{IN_GUEST}=1")]).arg(&link);
    let output = guest.args(["--nocapture", "long_links_work_on_a_software_device"]).output().unwrap();
    std::fs::remove_file(link).unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
}

async fn in_guest() {
    let (serving, calling) = (Arc::new(Counts::default()), Arc::new(Counts::default()));
    let fabric = verbs::open(RdmaMode::Auto, Access::Private, serving.clone()).await;
    let host = HostSide { fabric, ip: [0, 0, 0, 0].into(), counts: serving, handler: None };
    let fabric = verbs::open(RdmaMode::Auto, Access::Exposed, calling.clone()).await.unwrap();
    let mut bed = Bed::start(host, Enabled { fabric, timing: patient() }).await;
    for is_trusted in [true, false] {
        bed.trust(is_trusted);
        bed.require().await.unwrap();
        let before = (calling.posts.load(Ordering::Relaxed), bed.port.served().rdma_requests);
        bed.check_every_size_travels_over_rdma().await;
        bed.check_more_callers_than_credits_wait_their_turn().await;
        let served = bed.port.served();
        let posts = calling.posts.load(Ordering::Relaxed) - before.0;
        assert_eq!(posts, served.rdma_requests - before.1, "one post per request by the caller");
        assert!(served.posts <= 2 * served.rdma_requests, "{served:?}");
        bed.check_only_a_fresh_offer_with_the_right_key_is_accepted().await;
        bed.check_a_bad_request_ends_only_its_own_link().await;
    }
    check_a_sealed_link_cannot_reach_the_pool(&bed).await;
    assert_eq!((calling.registrations.load(Ordering::Relaxed), bed.port.served().registrations), (2, 1));

    // Calls are abandoned while their writes are on the way.
    for round in 0..4 {
        let mut abandoned = load(&bed.peer, 5000..5024);
        abandoned.join_next().await;
        drop(abandoned);
        assert!(load(&bed.peer, round * 24..(round + 1) * 24).join_all().await.iter().all(Result::is_ok));
    }
    assert_eq!(bed.bytes().0, 0, "{}", bed.unused());

    remove_the_device_under_load(&bed).await;
    assert_eq!(bed.patterns.wrong.load(Ordering::SeqCst), 0);
    drop(bed);
    until("all buffers are back in the pool", || BufferPool::global().stats().used_bytes == 0).await;
}

/// A request that names the pool ends a sealed link, with the remote key of either kind of link.
async fn check_a_sealed_link_cannot_reach_the_pool(bed: &Bed) {
    let (sealed, seal) = envelope::seal(&pattern(1, CHUNK).into()).unwrap();
    let mut keys = Vec::new();
    for is_trusted in [true, false] {
        bed.patterns.is_trusted.store(is_trusted, Ordering::SeqCst);
        let (connection, at, nonce) = bed.offer().await;
        let pair = bed.dial(at, nonce, connection.link_key()).await.unwrap();
        let (source, remote) = pair.registered(sealed.clone()).unwrap();
        assert_eq!(BufferPool::global().contains(&source), is_trusted);
        keys.push(remote.key);
    }
    let handled = bed.patterns.handled.load(Ordering::SeqCst);
    for key in keys {
        let (connection, at, host) = bed.offer().await;
        let mut pair = bed.dial(at, host, connection.link_key()).await.unwrap();
        let payload = Payload::Remote(Remote { address: sealed.as_ptr().addr() as u64, len: CHUNK as u32, key });
        let body = forebay_wire::encode(&(1_u64, CHUNK, 0_usize)).into();
        let mut envelope = Nonces { host, caller: [1; 12] }.envelope(connection.link_key(), Side::Caller, true);
        let message = envelope.pack(&Request { id: 0, deadline_ms: 1, body, payload, target: None }, Some(&seal));
        pair.send(0, message.unwrap(), None).unwrap();
        ends(&mut *pair).await;
    }
    assert_eq!(bed.patterns.handled.load(Ordering::SeqCst), handled);
}

async fn remove_the_device_under_load(bed: &Bed) {
    // It does not end before this process has: rxe waits for its users, and librdmacm keeps devices open.
    #[allow(clippy::zombie_processes, reason = "the guest powers off")]
    let _removal = Command::new("rdma").args(["link", "delete", "rxe0"]).spawn().unwrap();
    while bed.bytes().0 == 0 {
        assert!(load(&bed.peer, 0..48).join_all().await.iter().all(Result::is_ok));
    }
    assert!(!bed.unused().is_empty());
    let before = bed.bytes();
    exchange(bed.peer.clone(), 1, CHUNK, 0).await.unwrap();
    assert_eq!(bed.bytes(), (before.0 + CHUNK, before.1));
}
