//! Directory splits on a whole cluster: clients see a single directory throughout, even when hosts fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_testbed::directories::{directory, leader, names_by};
use forebay_testbed::{Plan, Testbed};
use forebay_types::{Cred, Errno, InodeId, Timestamp};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr, SetTime};
use tokio::task::JoinSet;
use tokio::time::Instant;

const ROOT: Cred = Cred::ROOT;
/// The split threshold in these tests.
const FEW: u64 = 64;
const SMALL: Plan = Plan { split_above: FEW, ..Plan::SIX };
/// Files created concurrently.
const AT_ONCE: usize = 64;

fn name(n: usize) -> String {
    format!("file-{n:07}")
}

/// Creates files concurrently.
async fn fill(fs: &Filesystem, dir: InodeId, numbers: std::ops::Range<usize>) {
    let mut makers = JoinSet::new();
    for n in numbers {
        if makers.len() >= AT_ONCE {
            makers.join_next().await.unwrap().unwrap();
        }
        let fs = fs.clone();
        makers.spawn(async move {
            let made = fs.create(&ROOT, dir, name(n).as_bytes(), NewNode::File, 0o644, true).await;
            made.unwrap_or_else(|error| panic!("{}: {error}", name(n)));
        });
    }
    while let Some(made) = makers.join_next().await {
        made.unwrap();
    }
}

fn assert_complete(found: &[String], count: usize) {
    let distinct: BTreeSet<&String> = found.iter().collect();
    assert_eq!(distinct.len(), found.len(), "entries listed twice");
    assert_eq!(found.len(), count);
}

/// Waits until a directory's split has finished, so that its first partition holds only its own share of the entries.
async fn split(fs: &Filesystem, dir: InodeId) {
    let until = Instant::now() + Duration::from_secs(60);
    while !fs.is_spread(dir).await.unwrap() {
        assert!(Instant::now() < until, "not split");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn assert_clean(fs: &Filesystem) {
    let summary = fs.checker().run(false, |_| {}).await.unwrap();
    assert_eq!(summary.findings, []);
    assert!(summary.complete);
}

fn errno<T>(result: Result<T, ClientError>) -> Option<Errno> {
    result.err().map(|error| error.errno())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_stay_coherent_during_a_split() {
    let world = Testbed::start(SMALL).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    // The other client sees every create and removal at once, before, during and after the split.
    for n in 0..400 {
        let (here, there) = if n % 2 == 0 { (&one, &other) } else { (&other, &one) };
        let text = name(n);
        assert_eq!(errno(there.lookup(&ROOT, dir, text.as_bytes()).await), Some(Errno::NoEntry), "{text}");
        let made = here.create(&ROOT, dir, text.as_bytes(), NewNode::File, 0o644, true).await.unwrap().attr;
        assert_eq!(there.lookup(&ROOT, dir, text.as_bytes()).await.unwrap().ino, made.ino, "{text}");
        let old = name(n / 2);
        there.lookup(&ROOT, dir, old.as_bytes()).await.unwrap_or_else(|error| panic!("{old}: {error}"));
        assert_eq!(there.getattr(dir).await.unwrap().ino, dir);
    }
    split(&one, dir).await;
    for fs in [&one, &other] {
        let attr = fs.getattr(dir).await.unwrap();
        assert!(attr.parts > 1);
        assert_eq!((attr.size, attr.nlink), (400, 2));
        assert_complete(&names_by(fs, dir, 37).await, 400);
    }
    for n in 0..400 {
        let (here, there) = if n % 3 == 0 { (&one, &other) } else { (&other, &one) };
        let text = name(n);
        if n % 4 == 0 {
            let new = format!("renamed-{n}");
            let (from, to) = ((dir, text.as_bytes()), (dir, new.as_bytes()));
            here.rename(&ROOT, from, to, RenameHow::NoReplace).await.unwrap();
            there.lookup(&ROOT, dir, new.as_bytes()).await.unwrap();
            there.unlink(&ROOT, dir, new.as_bytes()).await.unwrap();
            assert_eq!(errno(here.lookup(&ROOT, dir, new.as_bytes()).await), Some(Errno::NoEntry));
        } else {
            here.unlink(&ROOT, dir, text.as_bytes()).await.unwrap();
        }
        assert_eq!(errno(there.lookup(&ROOT, dir, text.as_bytes()).await), Some(Errno::NoEntry), "{text}");
    }
    assert_eq!(one.getattr(dir).await.unwrap().size, 0);
    let kept = one.create(&ROOT, dir, b"kept", NewNode::File, 0o644, true).await.unwrap().attr;
    assert_eq!(errno(other.rmdir(&ROOT, one.root(), b"d").await), Some(Errno::NotEmpty));
    assert_eq!(other.lookup(&ROOT, dir, b"kept").await.unwrap().ino, kept.ino);
    one.unlink(&ROOT, dir, b"kept").await.unwrap();
    other.rmdir(&ROOT, one.root(), b"d").await.unwrap();
    assert_eq!(errno(one.lookup(&ROOT, one.root(), b"d").await), Some(Errno::NoEntry));
    assert_eq!(errno(one.create(&ROOT, dir, b"late", NewNode::File, 0o644, true).await), Some(Errno::NoEntry));
    assert_clean(&one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn split_directory_attributes_are_coherent() {
    let world = Testbed::start(SMALL).await;
    let (one, other) = (world.mount("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    fill(&one, dir, 0..200).await;
    split(&one, dir).await;
    let user = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
    for round in 0..6 {
        let (here, there) = if round % 2 == 0 { (&one, &other) } else { (&other, &one) };
        let mode = if round % 2 == 0 { 0o755 } else { 0o777 };
        let set = here.set(&ROOT, dir, SetAttr { mode: Some(mode), ..SetAttr::default() }).await.unwrap();
        assert_eq!((set.mode, set.size), (mode, 200 + 20 * (round / 2)));
        assert_eq!(there.getattr(dir).await.unwrap(), set);
        for n in 0..20 {
            let text = format!("by-user-{round}-{n}");
            let made = there.create(&user, dir, text.as_bytes(), NewNode::File, 0o644, true).await;
            assert_eq!(errno(made), (mode == 0o755).then_some(Errno::Access));
        }
    }
    let old = Timestamp { secs: 1_000_000_000, nanos: 0 };
    let set = SetAttr { mtime: Some(SetTime::At(old)), ..SetAttr::default() };
    one.set(&ROOT, dir, set).await.unwrap();
    assert_eq!(one.getattr(dir).await.unwrap().mtime, old);
    assert_eq!(other.getattr(dir).await.unwrap().mtime, old);
    other.mkdir(&ROOT, dir, b"sub", 0o755).await.unwrap();
    let attr = one.getattr(dir).await.unwrap();
    assert_eq!(attr.nlink, 3);
    assert!(attr.mtime > old);
    assert_clean(&one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delegated_directory_is_released_and_split() {
    let world = Testbed::start(SMALL).await;
    let (one, other) = (world.mount_delegating("one").await, world.mount("other").await);
    let dir = directory(&one, b"d").await;
    for n in 0..600 {
        let made = one.create_open(&ROOT, dir, name(n).as_bytes(), 0o644.into(), true).await.unwrap().attr;
        one.write(made.ino, 0, name(n).into()).await.unwrap();
        one.release(made.ino).await.unwrap();
    }
    one.sync_names().await.unwrap();
    split(&one, dir).await;
    assert_complete(&names_by(&other, dir, 100).await, 600);
    for n in (0..600).step_by(7) {
        let ino = other.lookup(&ROOT, dir, name(n).as_bytes()).await.unwrap().ino;
        other.open(&ROOT, ino, true, false).await.unwrap();
        assert_eq!(other.read(ino, 0, 100).await.unwrap(), name(n).as_bytes());
        other.release(ino).await.unwrap();
    }
    // The client works locally again once the partitions are delegated.
    let mut count = 600;
    while one.operations_not_sent() == 0 {
        one.create(&ROOT, dir, name(count).as_bytes(), NewNode::File, 0o644, true).await.unwrap();
        count += 1;
        assert!(count < 20_000, "no part is delegated");
    }
    assert_complete(&names_by(&other, dir, 100).await, count);
    assert_clean(&other).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn split_survives_host_failures() {
    let mut world = Testbed::start(SMALL).await;
    let fs = world.mount("one").await;
    let dir = directory(&fs, b"d").await;
    fill(&fs, dir, 0..FEW as usize).await;
    let (stop, made) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let maker = tokio::spawn({
        let (fs, stop, made) = (fs.clone(), stop.clone(), made.clone());
        async move {
            let mut n = FEW as usize;
            while !stop.load(Ordering::Relaxed) {
                fill(&fs, dir, n..n + 50).await;
                n += 50;
                made.store(n as u64, Ordering::Relaxed);
            }
            n
        }
    });
    for _ in 0..2 {
        let (victim, _) = leader(&fs, dir.shard()).await;
        let before = made.load(Ordering::Relaxed);
        world.kill(victim);
        let until = Instant::now() + Duration::from_secs(60);
        while made.load(Ordering::Relaxed) < before + 100 {
            assert!(Instant::now() < until, "nothing is made any more");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        world.restart(victim).await;
    }
    stop.store(true, Ordering::Relaxed);
    let count = maker.await.unwrap();
    split(&fs, dir).await;
    assert_complete(&names_by(&fs, dir, 500).await, count);
    assert_eq!(fs.getattr(dir).await.unwrap().size, count as u64);
    assert_clean(&fs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn listing_during_a_split_returns_each_entry_once() {
    let world = Testbed::start(SMALL).await;
    let (fs, other) = (world.mount("one").await, world.mount("other").await);
    let dir = directory(&fs, b"d").await;
    fill(&fs, dir, 0..FEW as usize).await;
    let list = async || {
        let found = names_by(&fs, dir, 7).await;
        let distinct: BTreeSet<&String> = found.iter().collect();
        assert_eq!(distinct.len(), found.len(), "entries listed twice");
        assert!((0..FEW as usize).all(|n| distinct.contains(&name(n))), "a name is missing");
        found
    };
    let mut listings = 0;
    // A listing also returns new entries, so one can last as long as the creates do. Each batch starts another.
    for first in [1000, 1200, 1400] {
        let other = other.clone();
        let maker = tokio::spawn(async move { fill(&other, dir, first..first + 200).await });
        loop {
            list().await;
            listings += 1;
            if maker.is_finished() {
                break;
            }
        }
        maker.await.unwrap();
    }
    assert!(listings > 2);
    assert_complete(&list().await, FEW as usize + 600);
}
