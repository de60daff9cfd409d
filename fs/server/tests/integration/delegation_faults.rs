//! Directory delegation under faults: nothing is lost silently, and no client continues with stale state.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Filesystem};
use forebay_net::{Peer, call_lease, call_meta};
use forebay_testbed::directories::{directory, directory_of, leader, make, names, read};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, Errno, InodeId, OpId, ShardId};
use forebay_wire::lease::{LeaseRequest, ReleasedLease};
use forebay_wire::meta::{
    MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Mutation, NewNode, RenameHow, SetAttr,
};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);
/// Upper bound on the number of registrations with one leader in these tests.
const MAX_REGISTRATIONS: u64 = 64;

/// A connection to a leader, and every registration number that a session could have there.
type LeaderConnection = (Peer, Vec<u64>);

async fn leader_connection(fs: &Filesystem, shard: ShardId) -> LeaderConnection {
    let (place, term) = leader(fs, shard).await;
    let address = fs.cluster().map().await.unwrap().hosts[place].address.clone();
    (fs.cluster().peer(&address), (1..=MAX_REGISTRATIONS).map(|n| (term << 32) + n).collect())
}

/// Creates a file on the shard in a client's name, without the client's knowledge. This simulates a bug in either.
async fn make_behind_its_back(fs: &Filesystem, dir: InodeId, name: &'static str) {
    let (peer, numbers) = leader_connection(fs, dir.shard()).await;
    let op = MutateOp::Create {
        parent: dir,
        name: Bytes::from_static(name.as_bytes()),
        node: NewNode::File,
        mode: 0o600.into(),
        exclusive: true,
        open: false,
        content: None,
    };
    let id = OpId { session: fs.session(), sequence: 1 << 40 };
    let mutation = Mutation { fs: fs.id(), id, acknowledged_below: 0, cred: ROOT, op };
    let epoch = fs.cluster().map().await.unwrap().epoch;
    for number in numbers {
        let call = MetaCall::Mutate(Box::new(mutation.clone()));
        let request = MetaRequest { shard: dir.shard(), epoch, number, call };
        match call_meta(&peer, &request, TIMEOUT).await.unwrap().reply {
            MetaReply::Error(MetaError::NotIntroduced { .. }) => {}
            MetaReply::Entry { created: true, .. } => return,
            other => panic!("{other:?}"),
        }
    }
    panic!("no registration number is valid");
}

/// Creates and syncs the file `first` under a delegation. A client that is not granted one promptly goes on without it,
/// and asks again only later.
async fn make_first_delegated(fs: &Filesystem, dir: InodeId) {
    let is_delegated = async || {
        make(fs, dir, "first", "1".into()).await;
        let was_local = fs.operations_not_sent() > 0;
        if !was_local {
            fs.unlink(&ROOT, dir, b"first").await.unwrap();
        }
        fs.sync_names().await.unwrap();
        was_local
    };
    until("the directory is delegated", SOON, is_delegated).await;
}

/// Sends the leader a forged release of a client's delegation.
async fn forge_release(fs: &Filesystem, dir: InodeId, (peer, numbers): LeaderConnection) {
    for number in numbers {
        let leases = vec![ReleasedLease { fs: fs.id(), ino: dir, keep: None, number: 0 }];
        let request = LeaseRequest::Give { session: fs.session(), shard: dir.shard(), number, leases };
        call_lease(&peer, &request, TIMEOUT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_log_operation_fails_sync_and_the_shard_wins() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    make_first_delegated(&one, dir).await;
    make_behind_its_back(&one, dir, "f").await;
    let made = make(&one, dir, "f", "mine".into()).await;
    make(&one, dir, "g", "kept".into()).await;
    let refused = one.sync_names().await.expect_err("there is another file of that name");
    assert!(
        matches!(&refused, ClientError::LogRefused { reason: MetaError::Posix(Errno::Exists), failed, .. } if *failed > 0),
        "{refused:?}"
    );
    assert_eq!(refused.errno(), Errno::Io);
    one.sync_names().await.expect("it is reported once");
    // From here on both clients agree.
    let theirs = other.lookup(&ROOT, dir, b"f").await.unwrap();
    assert_ne!(theirs.ino, made);
    assert_eq!(one.lookup(&ROOT, dir, b"f").await.unwrap(), theirs);
    assert_eq!(names(&one, dir).await, names(&other, dir).await);
    assert_eq!(read(&other, dir, "g").await, "kept", "what was not refused is there");
    make(&one, dir, "h", "after".into()).await;
    one.sync_names().await.unwrap();
    assert_eq!(read(&other, dir, "h").await, "after");
}

/// The log is flushed in the background after a while, when there is no caller to return the error to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn background_log_rejection_fails_the_next_sync() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let one = world.mount_delegating("one").await;
    let dir = directory(&one, b"d").await;
    make_first_delegated(&one, dir).await;
    make_behind_its_back(&one, dir, "f").await;
    make(&one, dir, "f", "mine".into()).await;
    until("the log has gone", SOON, async || one.operations_not_sent() == 0).await;
    let refused = one.sync_names().await.expect_err("a local operation is missing");
    assert!(matches!(refused, ClientError::LogRefused { .. }), "{refused:?}");
    one.sync_names().await.expect("it is reported once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delegation_lost_in_the_background_is_replayed() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let mut tries = 0;
    let dir = loop {
        let dir = directory(&one, format!("d{tries}").as_bytes()).await;
        make(&one, dir, "first", "1".into()).await;
        one.sync_names().await.unwrap();
        let leader_connection = leader_connection(&one, dir.shard()).await;
        make(&one, dir, "f", "late".into()).await;
        forge_release(&one, dir, leader_connection).await;
        let there = names(&other, dir).await;
        if there == ["first"] {
            break dir;
        }
        // An idle client flushes its log in the background. That won the race, so nothing was lost.
        assert_eq!(there, ["first", "f"]);
        tries += 1;
        assert!(tries < 20, "it is never lost");
    };
    until("the log has gone", SOON, async || one.operations_not_sent() == 0).await;
    one.sync_names().await.unwrap();
    assert_eq!(read(&other, dir, "f").await, "late");
    make(&one, dir, "g", "after".into()).await;
    one.sync_names().await.unwrap();
    assert_eq!(names(&other, dir).await, ["first", "f", "g"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_delegation_cache_evicts_files_and_keeps_the_directory() {
    const FILES: usize = 200;
    const LIMIT: usize = 256 << 10;
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let options = ClientOptions { mirror_limit_bytes: LIMIT, ..ClientOptions::default() };
    let one = world.mount_delegating_with("one", options).await;
    let other = world.mount("other").await;
    let dir = directory(&one, b"d").await;
    let content = |n: usize| Bytes::from(vec![n as u8; 4000]);
    for n in 0..FILES {
        make(&one, dir, &format!("f{n}"), content(n)).await;
    }
    // One file stays open during the eviction, so the client must report the open to the shard.
    let open = one.create_open(&ROOT, dir, b"open", 0o600.into(), true).await.unwrap().attr.ino;
    one.write(open, 0, "still".into()).await.unwrap();
    until("there is capacity again", SOON, async || one.operations_not_sent() == 0 && one.mirror_bytes() < LIMIT).await;
    // The directory is still delegated: a create in it needs no RPC.
    make(&one, dir, "more", content(7)).await;
    assert!(one.operations_not_sent() > 0, "the directory is no longer delegated");
    for n in (0..FILES).step_by(17) {
        assert_eq!(read(&one, dir, &format!("f{n}")).await, content(n));
    }
    one.unlink(&ROOT, dir, b"f0").await.unwrap();
    assert_eq!(one.lookup(&ROOT, dir, b"f0").await.err().map(|error| error.errno()), Some(Errno::NoEntry));
    one.unlink(&ROOT, dir, b"open").await.unwrap();
    assert_eq!(one.read(open, 0, 100).await.unwrap(), "still");
    one.release(open).await.unwrap();
    assert_eq!(names(&other, dir).await.len(), FILES);
    for n in (1..FILES).step_by(17) {
        assert_eq!(read(&other, dir, &format!("f{n}")).await, content(n));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_beyond_the_lease_limit_leave_the_delegation_cache() {
    const FILES: usize = 120;
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::EIGHT_SHARDS }).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let content = |n: usize| Bytes::from(vec![n as u8; 2000]);
    let mut made = Vec::new();
    for n in 0..FILES {
        made.push(make(&one, dir, &format!("f{n}"), content(n)).await);
    }
    let full = one.mirror_bytes();
    one.sync_names().await.unwrap();
    until("most files have left", SOON, async || one.mirror_bytes() < full / 2).await;
    // The client sees another client's changes to them.
    for (n, ino) in made.iter().enumerate() {
        other.set(&ROOT, *ino, SetAttr { mode: Some(0o600 + n as u16 % 8), ..SetAttr::default() }).await.unwrap();
        assert_eq!(one.getattr(*ino).await.unwrap(), other.getattr(*ino).await.unwrap(), "f{n}");
        assert_eq!(read(&one, dir, &format!("f{n}")).await, content(n));
    }
    assert_eq!(names(&one, dir).await, names(&other, dir).await);
}

/// The shard has seen these directories but exceeds its lease limit, and the operations in them arrive afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_in_directories_beyond_the_lease_limit_are_kept() {
    const DIRECTORIES: usize = 60;
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::EIGHT_SHARDS }).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let top = directory(&one, b"d").await;
    for n in 0..DIRECTORIES {
        let dir = one.mkdir(&ROOT, top, format!("s{n}").as_bytes(), 0o755).await.unwrap().ino;
        let send = async { one.sync_names().await.unwrap() };
        // Create the file before the delegation is revoked, or concurrently.
        let (_, ino) = tokio::join!(send, make(&one, dir, "f", Bytes::from(format!("{n}"))));
        one.set(&ROOT, ino, SetAttr { mode: Some(0o640), ..SetAttr::default() }).await.unwrap();
        make(&one, dir, "g", Bytes::from(format!("{n}"))).await;
    }
    one.sync_names().await.unwrap();
    for n in 0..DIRECTORIES {
        let dir = other.lookup(&ROOT, top, format!("s{n}").as_bytes()).await.unwrap().ino;
        assert_eq!(names(&other, dir).await.len(), 2, "s{n}");
        assert_eq!(read(&other, dir, "f").await, format!("{n}"));
    }
}

/// The next client to get the directory finds these files with all the data written to them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_to_files_beyond_the_lease_limit_are_visible_at_once() {
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::EIGHT_SHARDS }).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let mut open = Vec::new();
    for n in 0..120_u8 {
        let name = format!("f{n}");
        let ino = one.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
        one.write(ino, 0, vec![n; 5000].into()).await.unwrap();
        open.push((name, ino));
    }
    one.sync_names().await.unwrap();
    for (n, (name, ino)) in open.iter().enumerate() {
        assert_eq!(other.lookup(&ROOT, dir, name.as_bytes()).await.unwrap().size, 5000, "{name}");
        one.write(*ino, 5000, vec![n as u8; 5000].into()).await.unwrap();
        assert_eq!(read(&other, dir, name).await, vec![n as u8; 10_000], "{name}");
        one.release(*ino).await.unwrap();
    }
}

/// A cancelled server fallback must not leave the directory frozen, or an entry that only the client or the shard has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_server_fallback_stays_consistent() {
    let world = Testbed::start(Plan::EIGHT_SHARDS).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let mut given_up = 0;
    let outside = open_outside(&one, &other).await;
    for n in 0..30_u64 {
        let name = format!("f{n}");
        // Unlinking or linking an open file falls back to the server.
        let ino = one.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
        one.write(ino, 0, name.clone().into()).await.unwrap();
        let link = format!("l{n}");
        let wait = Duration::from_micros(150 * n);
        let ended = match n % 3 {
            0 => tokio::time::timeout(wait, one.unlink(&ROOT, dir, name.as_bytes())).await.is_ok(),
            1 => tokio::time::timeout(wait, one.link(&ROOT, outside, dir, link.as_bytes())).await.is_ok(),
            _ => tokio::time::timeout(
                wait,
                one.rename(&ROOT, (dir, name.as_bytes()), (one.root(), link.as_bytes()), RenameHow::NoReplace),
            )
            .await
            .is_ok(),
        };
        given_up += u32::from(!ended);
        // The client can continue at once, whatever the shard is still processing.
        tokio::time::timeout(SOON, make(&one, dir, &format!("after{n}"), "x".into())).await.expect("nothing is sealed");
        one.release(ino).await.unwrap();
    }
    assert!(given_up > 3, "only {given_up} were given up");
    the_same(&one, &other, dir).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unanswered_server_fallback_stays_consistent() {
    let mut world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let ino = open_outside(&one, &other).await;
    make(&one, dir, "f", "content".into()).await;
    one.sync_names().await.unwrap();
    let (place, _) = leader(&one, dir.shard()).await;
    world.kill(place);
    let linked = tokio::time::timeout(Duration::from_millis(300), one.link(&ROOT, ino, dir, b"g")).await;
    assert!(linked.is_err(), "unexpected reply: {linked:?}");
    tokio::time::timeout(SOON, make(&one, dir, "after", "x".into())).await.expect("nothing is sealed");
    the_same(&one, &other, dir).await;
    assert_eq!(read(&other, dir, "f").await, "content");
    world.restart(place).await;
}

/// A file that only a shard can link for `one`, which cannot acquire it while it is open.
async fn open_outside(one: &Filesystem, other: &Filesystem) -> InodeId {
    make(other, other.root(), "outside", "x".into()).await;
    let ino = one.lookup(&ROOT, one.root(), b"outside").await.unwrap().ino;
    one.open(&ROOT, ino, true, false).await.unwrap();
    ino
}

/// Waits until both clients see the same entries and attributes, including a file that `one` creates and syncs now.
async fn the_same(one: &Filesystem, other: &Filesystem, dir: InodeId) {
    // A cancelled operation may still be in flight until a later one has completed.
    make(one, dir, "last", "x".into()).await;
    one.sync_names().await.unwrap();
    let end = Instant::now() + SOON;
    loop {
        let (here, there) = (names(one, dir).await, names(other, dir).await);
        let mut attrs = Vec::new();
        for name in &here {
            let both = (one.lookup(&ROOT, dir, name.as_bytes()).await, other.lookup(&ROOT, dir, name.as_bytes()).await);
            attrs.push((both.0.ok(), both.1.ok()));
        }
        if here == there && attrs.iter().all(|(here, there)| here.is_some() && here == there) {
            assert!(here.iter().any(|name| name == "last"));
            return;
        }
        assert!(Instant::now() < end, "{here:?}\n{there:?}\n{attrs:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_crash_between_two_shards_keeps_operation_order() {
    let world = Testbed::start_wired(Plan::SIX).await;
    let other = world.mount("other").await;
    let (markers, results) = (directory_of(&other, ShardId(1)).await, directory_of(&other, ShardId(2)).await);
    // Any other leader would hand over to the first replica a few seconds later, in the middle of the crash.
    let map = other.cluster().map().await.unwrap();
    for shard in [markers.shard(), results.shard()] {
        let first = map.shards[usize::from(shard.0)].replicas[0];
        until("the first replica leads", SOON, async || map.hosts[leader(&other, shard).await.0].id == first).await;
    }
    let apart = async || leader(&other, markers.shard()).await.0 != leader(&other, results.shard()).await.0;
    until("leaders are spread", SOON, apart).await;
    let unreached = leader(&other, results.shard()).await.0;
    let life = async {
        let one = world.mount_delegating("one").await;
        for dir in [markers, results] {
            make_first_delegated(&one, dir).await;
        }
        world.stall("one", unreached);
        for (dir, name) in [(results, "result"), (markers, "done")] {
            one.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
        }
        until("one shard has its part", SOON, async || one.operations_not_sent() == 1).await;
    };
    // Dropping the runtime kills all of the client's tasks without any cleanup.
    tokio::task::block_in_place(|| tokio::runtime::Runtime::new().unwrap().block_on(life));
    assert_eq!(names(&other, markers).await, ["first", "done"]);
    assert_eq!(names(&other, results).await, ["first", "result"]);
}
