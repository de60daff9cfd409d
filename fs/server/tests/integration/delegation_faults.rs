//! Clients that have directories delegated to them, where something goes wrong: nothing is lost in silence, and nobody goes
//! on with what is not so.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Filesystem};
use forebay_net::{Peer, call_lease, call_meta};
use forebay_testbed::directories::{directory, directory_of, leader, make, names, read};
use forebay_testbed::{Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, Errno, InodeId, OpId, ShardId};
use forebay_wire::lease::{Given, LeaseRequest};
use forebay_wire::meta::{
    MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Mutation, NewNode, RenameHow, SetAttr,
};
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
const SOON: Duration = Duration::from_secs(60);
/// Introductions to a leader that there may have been in these tests.
const INTRODUCTIONS: u64 = 64;

/// A leader, and all numbers that a session's introduction to it may have.
type Desk = (Peer, Vec<u64>);

async fn desk(fs: &Filesystem, shard: ShardId) -> Desk {
    let (place, term) = leader(fs, shard).await;
    let address = fs.cluster().map().await.unwrap().hosts[place].address.clone();
    (fs.cluster().peer(&address), (1..=INTRODUCTIONS).map(|n| (term << 32) + n).collect())
}

/// Has the shard make a file in a directory in the name of a client that does not know of it: what a defect of either
/// would come to.
async fn make_behind_its_back(fs: &Filesystem, dir: InodeId, name: &'static str) {
    let (peer, numbers) = desk(fs, dir.shard()).await;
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
    panic!("no number of an introduction is right");
}

/// Has the leader believe that a client gave a directory back.
async fn give_back_behind_its_back(fs: &Filesystem, dir: InodeId, (peer, numbers): Desk) {
    for number in numbers {
        let leases = vec![Given { fs: fs.id(), ino: dir, keep: None, number: 0 }];
        let request = LeaseRequest::Give { session: fs.session(), shard: dir.shard(), number, leases };
        call_lease(&peer, &request, TIMEOUT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_shard_refuses_of_a_log_fails_the_sync_and_the_shards_word_counts() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    make(&one, dir, "first", "1".into()).await;
    one.sync_names().await.unwrap();
    make_behind_its_back(&one, dir, "f").await;
    let made = make(&one, dir, "f", "mine".into()).await;
    make(&one, dir, "g", "kept".into()).await;
    let refused = one.sync_names().await.expect_err("there is another file of that name");
    assert!(
        matches!(&refused, ClientError::LogRefused { reason: MetaError::Posix(Errno::Exists), failed, .. } if *failed > 0),
        "{refused:?}"
    );
    assert_eq!(refused.errno(), Errno::Io);
    one.sync_names().await.expect("it is told once");
    // From here on there is one truth.
    let theirs = other.lookup(&ROOT, dir, b"f").await.unwrap();
    assert_ne!(theirs.ino, made);
    assert_eq!(one.lookup(&ROOT, dir, b"f").await.unwrap(), theirs);
    assert_eq!(names(&one, dir).await, names(&other, dir).await);
    assert_eq!(read(&other, dir, "g").await, "kept", "what was not refused is there");
    make(&one, dir, "h", "after".into()).await;
    one.sync_names().await.unwrap();
    assert_eq!(read(&other, dir, "h").await, "after");
}

/// A log goes by itself after a while, when nobody waits who could be told.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_refused_when_nobody_waited_fails_the_next_sync() {
    let world = Testbed::start(Plan::SIX).await;
    let one = world.mount_delegating("one").await;
    let dir = directory(&one, b"d").await;
    make(&one, dir, "first", "1".into()).await;
    one.sync_names().await.unwrap();
    make_behind_its_back(&one, dir, "f").await;
    make(&one, dir, "f", "mine".into()).await;
    until("the log has gone", SOON, async || one.operations_not_sent() == 0).await;
    let refused = one.sync_names().await.expect_err("something done here is not there");
    assert!(matches!(refused, ClientError::LogRefused { .. }), "{refused:?}");
    one.sync_names().await.expect("it is told once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delegation_lost_when_nobody_waited_fails_the_next_sync() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let mut tries = 0;
    let dir = loop {
        let dir = directory(&one, format!("d{tries}").as_bytes()).await;
        make(&one, dir, "first", "1".into()).await;
        one.sync_names().await.unwrap();
        let desk = desk(&one, dir.shard()).await;
        make(&one, dir, "f", "lost".into()).await;
        give_back_behind_its_back(&one, dir, desk).await;
        let there = names(&other, dir).await;
        if there == ["first"] {
            break dir;
        }
        // A log goes by itself when nothing is done for a moment. It was quicker than this, so nothing is lost.
        assert_eq!(there, ["first", "f"]);
        tries += 1;
        assert!(tries < 20, "it is never lost");
    };
    until("the log has gone", SOON, async || one.operations_not_sent() == 0).await;
    let lost = one.sync_names().await.expect_err("what was done here is lost");
    assert!(matches!(lost, ClientError::DelegationLost { .. }), "{lost:?}");
    one.sync_names().await.expect("it is told once");
    make(&one, dir, "g", "after".into()).await;
    one.sync_names().await.unwrap();
    assert_eq!(names(&other, dir).await, ["first", "g"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_that_takes_too_much_lets_go_of_files_and_keeps_the_directory() {
    const FILES: usize = 200;
    const LIMIT: usize = 256 << 10;
    let world = Testbed::start(Plan::SIX).await;
    let options = ClientOptions { mirror_limit_bytes: LIMIT, ..ClientOptions::default() };
    let one = world.mount_delegating_with("one", options).await;
    let other = world.mount("other").await;
    let dir = directory(&one, b"d").await;
    let content = |n: usize| Bytes::from(vec![n as u8; 4000]);
    for n in 0..FILES {
        make(&one, dir, &format!("f{n}"), content(n)).await;
    }
    // One is open meanwhile: the shard has to hear of that.
    let open = one.create_open(&ROOT, dir, b"open", 0o600.into(), true).await.unwrap().attr.ino;
    one.write(open, 0, "still".into()).await.unwrap();
    until("there is room again", SOON, async || one.operations_not_sent() == 0 && one.mirror_bytes() < LIMIT).await;
    // The directory is here still: what is made in it asks nobody.
    make(&one, dir, "more", content(7)).await;
    assert!(one.operations_not_sent() > 0, "the directory is delegated no more");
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
async fn files_that_their_shard_gives_no_lease_of_leave_the_mirror() {
    const FILES: usize = 120;
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::SIX }).await;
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
    // What others do with them is seen here.
    for (n, ino) in made.iter().enumerate() {
        other.set(&ROOT, *ino, SetAttr { mode: Some(0o600 + n as u16 % 8), ..SetAttr::default() }).await.unwrap();
        assert_eq!(one.getattr(*ino).await.unwrap(), other.getattr(*ino).await.unwrap(), "f{n}");
        assert_eq!(read(&one, dir, &format!("f{n}")).await, content(n));
    }
    assert_eq!(names(&one, dir).await, names(&other, dir).await);
}

/// Their shard has heard of them, and what is done in them comes after that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_done_in_directories_that_are_one_too_many_is_kept() {
    const DIRECTORIES: usize = 60;
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::SIX }).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let top = directory(&one, b"d").await;
    for n in 0..DIRECTORIES {
        let dir = one.mkdir(&ROOT, top, format!("s{n}").as_bytes(), 0o755).await.unwrap().ino;
        let send = async { one.sync_names().await.unwrap() };
        // Before it is asked for, or at the same time.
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

/// They are found by who gets their directory, with all that was written to them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_written_to_files_that_their_shard_gives_no_lease_of_others_see_at_once() {
    let world = Testbed::start(Plan { most_leases: 30, ..Plan::SIX }).await;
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

/// Whoever gives up waiting leaves no seal behind, and no name that only one of both has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_detour_that_is_given_up_midway_leaves_both_with_the_same() {
    let world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let mut given_up = 0;
    for n in 0..30_u64 {
        let name = format!("f{n}");
        // A file that is open: removing or naming it makes a detour.
        let ino = one.create_open(&ROOT, dir, name.as_bytes(), 0o644.into(), true).await.unwrap().attr.ino;
        one.write(ino, 0, name.clone().into()).await.unwrap();
        let link = format!("l{n}");
        let wait = Duration::from_micros(150 * n);
        let ended = match n % 3 {
            0 => tokio::time::timeout(wait, one.unlink(&ROOT, dir, name.as_bytes())).await.is_ok(),
            1 => tokio::time::timeout(wait, one.link(&ROOT, ino, dir, link.as_bytes())).await.is_ok(),
            _ => tokio::time::timeout(
                wait,
                one.rename(&ROOT, (dir, name.as_bytes()), (one.root(), link.as_bytes()), RenameHow::NoReplace),
            )
            .await
            .is_ok(),
        };
        given_up += u32::from(!ended);
        // Goes on at once, whatever the shard is still about to do.
        tokio::time::timeout(SOON, make(&one, dir, &format!("after{n}"), "x".into())).await.expect("nothing is sealed");
        one.release(ino).await.unwrap();
    }
    assert!(given_up > 3, "only {given_up} were given up");
    the_same(&one, &other, dir).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_detour_whose_shard_does_not_answer_leaves_both_with_the_same() {
    let mut world = Testbed::start(Plan::SIX).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount_delegating("other").await);
    let dir = directory(&one, b"d").await;
    let ino = make(&one, dir, "f", "content".into()).await;
    one.sync_names().await.unwrap();
    let (place, _) = leader(&one, dir.shard()).await;
    world.kill(place);
    let linked = tokio::time::timeout(Duration::from_millis(300), one.link(&ROOT, ino, dir, b"g")).await;
    assert!(linked.is_err(), "there was somebody to answer: {linked:?}");
    tokio::time::timeout(SOON, make(&one, dir, "after", "x".into())).await.expect("nothing is sealed");
    the_same(&one, &other, dir).await;
    assert_eq!(read(&other, dir, "f").await, "content");
    world.restart(place).await;
}

/// Both come to the same names, with the same attributes; what one did and synced is among them.
async fn the_same(one: &Filesystem, other: &Filesystem, dir: InodeId) {
    // What was given up may still be on its way, until something later has been done.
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
async fn a_node_that_dies_between_two_shards_leaves_nothing_without_what_it_did_before() {
    let world = Testbed::start_wired(Plan::SIX).await;
    let other = world.mount("other").await;
    let (markers, results) = (directory_of(&other, ShardId(1)).await, directory_of(&other, ShardId(2)).await);
    let apart = async || leader(&other, markers.shard()).await.0 != leader(&other, results.shard()).await.0;
    until("leaders are spread", SOON, apart).await;
    let unreached = leader(&other, results.shard()).await.0;
    let life = async {
        let one = world.mount_delegating("one").await;
        for dir in [markers, results] {
            make(&one, dir, "first", "1".into()).await;
        }
        one.sync_names().await.unwrap();
        world.stall("one", unreached);
        for (dir, name) in [(results, "result"), (markers, "done")] {
            one.create(&ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
        }
        until("one shard has its part", SOON, async || one.operations_not_sent() == 1).await;
    };
    // All its tasks end with its runtime, and tell nobody.
    tokio::task::block_in_place(|| tokio::runtime::Runtime::new().unwrap().block_on(life));
    assert_eq!(names(&other, markers).await, ["first", "done"]);
    assert_eq!(names(&other, results).await, ["first", "result"]);
}
